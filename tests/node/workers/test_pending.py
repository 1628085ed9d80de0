"""Many consumers with many unacknowledged messages, on nodes with little memory."""

import contextlib
import itertools
import unittest

from fixtures import AUTH, Site, publish
from lib.batches import Batches, fill
from lib.files import scratch
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually


@contextlib.contextmanager
def nodes(count, limit):
    with scratch() as directory, Site(directory, count, AUTH, "--memory-limit", limit, "--threads", "1") as site:
        site.until_healthy()
        yield site
        site.check_alive()


class Pending(unittest.TestCase):
    def test_consumers_that_have_acknowledged_their_batches_keep_no_memory_for_them(self):
        site = self.enterContext(nodes(1, "80MiB"))
        app, worker = self.enterContext(site.client(0)), self.enterContext(Batches(site.client_ports[0]))
        for name in fill(app, "S", 1000, 600):
            acks = worker.fetch("S", [name], 1000, seconds=10)
            self.assertEqual(len(acks), 1000, name)
            worker.ack(acks)
        eventually(lambda: site.page(0, "/v1/memory")["nodes"]["n1"]["pressure"] == "normal")
        publish(app, "S", "")

    def test_abandoned_consumers_stall_neither_another_account_nor_a_worker_even_after_a_failover(self):
        site = self.enterContext(nodes(3, "128MiB"))
        with site.client(0) as app, site.client(0, "shop") as shop:
            worker, late, *abandoned = fill(app, "S", 2000, 2002, replicas=3)
            of_shop = fill(shop, "T", 500, 2, replicas=3)
        leader = site.leader("S")
        node = (leader + 1) % 3
        app, shop = (self.enterContext(Batches(site.client_ports[node], name)) for name in ("app", "shop"))
        app.ack(app.fetch("S", [worker], 1, seconds=10))
        delivered = sum(len(app.fetch("S", some, 1000)) for some in itertools.batched(abandoned, 500, strict=True))
        # On a busy machine, those pulls expire before they have used up the share.
        while delivered < 500_000 and (more := app.fetch("S", abandoned[-500:], 1000, seconds=2)):
            delivered += len(more)
        self.assertLess(delivered, 500_000)

        def check_batches(newcomer):
            for client, stream, name in [(app, "S", worker), (shop, "T", newcomer)]:
                acks = client.fetch(stream, [name], 500, seconds=10)
                self.assertEqual(len(acks), 500, stream)
                client.ack(acks)

        def recovery():
            return run([find_headwater(), "recovery", f"--url=http://127.0.0.1:{site.ports[leader][1]}"])

        check_batches(of_shop[0])
        self.assertNotIn("max_ack_pending", recovery())
        with site.client(node) as waiting:
            waiting.subscribe("inbox")
            waiting.publish(f"$JS.API.CONSUMER.MSG.NEXT.S.{late}", "1000", "inbox")
            eventually(lambda: f"consumer {late} waits for acks below its max_ack_pending" in recovery())
        site.kill(leader)
        with site.client(node) as client, site.client(node, "shop") as other:
            publish(client, "S", "")
            publish(other, "T", "")
        check_batches(of_shop[1])
