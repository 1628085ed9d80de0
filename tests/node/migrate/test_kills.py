"""A loaded three-node nats-server migrates with an identical ledger, while both sides and the command are killed."""

import itertools
import os
import random
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from lib.processes import run
from lib.routes import flush_cluster
from lib.waiting import eventually
from proxy import proxy
from streams import Record, Streams, assert_same, cluster, command, headers, migrate

ORDERS = 100_000 if os.environ.get("HEADWATER_LONG") else 5000
STREAMS = ["ORDERS", "JOBS", "LIVE", "KV_settings", "OBJ_files"]


def anew(nodes, act, timeout=15):
    """Repeats `act` on new connections until it passes: a restarted cluster drops requests."""

    def attempt():
        with Streams(random.choice(nodes.client_ports)) as client:
            client.set_timeout(timeout)
            return [act(client)]

    return eventually(attempt, 120)[0]


def publish_until(stop, nodes):
    ledger = {}
    for n in itertools.count():
        record = Record("live.x", b"%d" % n, headers(b"Nats-Msg-Id: %d" % n))
        ledger |= anew(nodes, lambda client, record=record: client.store([record]), timeout=2)
        # LIVE stays below the sequences that trigger faults.
        if stop.wait(0.05 if n < 390 else None):
            break
    return ledger


class Kills(unittest.TestCase):
    def test_identical_ledger_with_either_side_killed(self):
        source, target = self.enterContext(cluster("nats-server", 3)), self.enterContext(cluster("headwater", 3))
        data = random.Random(1)
        file = source.directory / "file"
        file.write_bytes(data.randbytes(1_500_000))
        with Streams(source.client_ports[0]) as old:
            old.create("ORDERS", num_replicas=3)
            old.create("JOBS", num_replicas=3, retention="workqueue")
            old.create("LIVE", num_replicas=3, duplicate_window=3600 * 10**9)
            old.durable("ORDERS", "billing")
            old.durable("JOBS", "worker")
            run(source.cli("", "kv", "add", "settings", "--history=3", "--replicas=3"))
            run(source.cli("", "object", "add", "files", "--replicas=3"))
            flush_cluster(source)
            run(source.cli("", "object", "put", "files", str(file), "--name=a", "--no-progress"))
            trace = headers(b"Trace: 1", b"Region: eu")
            orders = old.store(
                Record(f"orders.{n % 50}", data.randbytes(2000), b"" if n % 9 else trace) for n in range(ORDERS)
            )
            jobs = old.store(Record("jobs.x", b"%d" % n) for n in range(300))
            settings = old.store(Record(f"$KV.settings.k{n % 20}", b"%d" % n) for n in range(100))
            deleted = [*range(200, 900, 7), *range(1000, 1200), ORDERS]
            old.delete("ORDERS", deleted)
            old.ack(old.fetch("ORDERS", "billing", 40).values())
            old.durable("KV_settings", "recent", deliver_policy="last")
            flush_cluster(source)
            pending = old.fetch("KV_settings", "recent", 1)
            report = migrate(source.urls, target.urls, "--cut-over", code=1)
            self.assertIn("shows no start position", report["KV_settings"]["blockers"][0])
            old.ack(pending.values())

        stop, pool = threading.Event(), self.enterContext(ThreadPoolExecutor())
        self.addCleanup(stop.set)
        load = pool.submit(publish_until, stop, source)

        def restart_leader(nodes):
            leader = eventually(lambda: anew(nodes, lambda client: client.stream("ORDERS"))["cluster"].get("leader"))
            node = int(leader[1:]) - 1
            nodes.kill(node)
            nodes.start(node)

        # Each fault strikes when the target confirms a batch of ORDERS beyond that sequence.
        faults = [
            (400, lambda: first.kill()),
            (1300, lambda: restart_leader(source)),
            (3000, lambda: restart_leader(target)),
        ]

        def strike(message):
            _, is_import, through = message.partition(b'"through":')
            if is_import and faults and int(through.split(b"}")[0]) >= faults[0][0]:
                faults[0][1]()
                del faults[0]
            return True

        with proxy(target.client_ports[0], strike) as url:
            first = self.enterContext(subprocess.Popen(command(source.urls, url), stderr=subprocess.DEVNULL))
            self.addCleanup(first.kill)
            self.assertEqual(first.wait(120), -9)
            report = migrate(source.urls, url)
        self.assertEqual(faults, [])
        self.assertLess(report["ORDERS"]["copied"], ORDERS - len(deleted), "it resumed")
        stop.set()
        live = load.result()
        source.until_healthy()
        target.until_healthy()

        # Messages that were copied now leave the source.
        for consumer in ("JOBS.worker", "ORDERS.billing"):
            api = f"CONSUMER.INFO.{consumer}"
            eventually(lambda api=api: anew(source, lambda c: c.api(api), 2).get("cluster", {}).get("leader"), 60)
        flush_cluster(source)
        old = self.enterContext(Streams(source.client_ports[0]))
        old.delete("ORDERS", [3, 2000, 2001])
        done = {seq: message for seq, message in old.fetch("JOBS", "worker", 50).items() if seq not in (10, 30)}
        old.ack(done.values())
        eventually(lambda: old.stream("JOBS")["state"]["messages"] == 252)
        settings |= old.store(Record("$KV.settings.k7", b"new%d" % n) for n in range(3))
        ledgers = {
            "ORDERS": {seq: orders[seq] for seq in orders.keys() - {*deleted, 3, 2000, 2001}},
            "JOBS": {seq: jobs[seq] for seq in jobs.keys() - done.keys()},
            "KV_settings": {seq: settings[seq] for seq in range(41, 104) if seq not in (48, 68, 88)},
            "LIVE": live,
        }

        # The cut-over is killed before it promotes, and run again.
        def kill_at_first_consumer(message):
            if b"consumer_create_response" in message and b"durable_name" in message:
                second.kill()
            return True

        with proxy(target.client_ports[0], kill_at_first_consumer) as url:
            second = self.enterContext(
                subprocess.Popen(command(source.urls, url, "--cut-over"), stderr=subprocess.PIPE)
            )
            self.addCleanup(second.kill)
            self.assertEqual(second.wait(240), -9, second.stderr.read())
        report = migrate(source.urls, target.urls, "--cut-over")
        for node in range(3):
            target.kill(node)
        for node in range(3):
            target.start(node)
        target.until_healthy()

        for name in STREAMS:
            self.assertEqual(report[name]["stage"], "promoted")
            copied = anew(target, lambda client, name=name: client.dump(name))
            assert_same(copied, old.dump(name))
            if name in ledgers:
                assert_same({seq: record for seq, (record, _) in copied.items()}, ledgers[name])
        self.assertEqual(old.api("CONSUMER.INFO.JOBS.worker")["num_ack_pending"], 2)
        new = self.enterContext(Streams(target.client_ports[0]))
        self.assertEqual(list(new.fetch("ORDERS", "billing", 1)), [41])
        work = new.fetch("JOBS", "worker", 252)
        self.assertEqual(list(work), sorted(ledgers["JOBS"]))
        new.ack([work[10]])
        self.assertEqual(new.stream("JOBS")["state"]["first_seq"], 30)
        self.assertEqual(list(new.store([Record("orders.1")])), [ORDERS + 1])
        self.assertTrue(new.request_all([live[1]])[0]["duplicate"])
        self.assertEqual(run(target.cli("", "kv", "get", "settings", "k7", "--raw")).strip(), "new2")
        run(target.cli("", "object", "get", "files", "a", "--no-progress", "-O", str(file.with_name("copy"))))
        self.assertTrue(file.with_name("copy").read_bytes() == file.read_bytes())
