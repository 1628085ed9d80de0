"""Large backlogs of held dead letters: they stay on disk, drain without memory, and reject no publisher needlessly."""

import base64
import contextlib
import json
import random
import re
import signal
import time
import unittest

from fixtures import AUTH, FROM, MAX_HELD, TARGET, Site, accepted, publish, pull, put_consumer, put_stream
from lib.files import scratch
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually

JOB_BYTES = 500_000


@contextlib.contextmanager
def nodes(count, *flags, level=None, auth=AUTH):
    with scratch() as directory, Site(directory, count, auth, *flags) as site:
        site.until_healthy()
        if level:
            eventually(lambda: all(site.page(node, "/v1/nodes")["format_level"] >= level for node in range(count)))
        yield site
        site.check_alive()


def job(number):
    return f"{number:04}" * (JOB_BYTES // 4)


def deliver(app, jobs, metadata=None, replicas=1, **config):
    """Creates a work queue whose target is DEAD, and returns the ack subjects of its jobs."""
    accepted(put_stream(app, "CREATE", "JOBS", metadata or {}, retention="workqueue", num_replicas=replicas, **config))
    accepted(put_consumer(app, "JOBS", "c", {TARGET: "DEAD"}, ack_wait=600 * 10**9))
    for number in range(jobs):
        publish(app, "JOBS.job", job(number))
    return [pull(app, "JOBS", "c") for _ in range(jobs)]


def hold(app, jobs):
    for ack in deliver(app, jobs):
        assert app.request(ack, "+TERM") == ""


def restart(site):
    """Returns the size of the largest checkpoint that the stop has left."""
    site.kill(0, signal.SIGTERM)
    size = max(path.stat().st_size for path in site.directory.glob("n1/store/streams/*/checkpoint"))
    site.start(0)
    site.until_healthy()
    return size


class Held(unittest.TestCase):
    def assert_arrive(self, site, jobs):
        eventually(lambda: site.api("STREAM.INFO.DEAD")["state"]["messages"] == jobs)
        with site.client(0) as app:
            for number in range(jobs):
                letter = app.api("STREAM.MSG.GET.DEAD", {"seq": number + 1})["message"]
                self.assertTrue(base64.b64decode(letter["data"]).decode() == job(number), number)

    def assert_drains(self, site, jobs):
        site.api("STREAM.CREATE.DEAD", {"name": "DEAD", "metadata": {FROM: "JOBS"}})
        self.assert_arrive(site, jobs)

    def test_purged_letters_stay_out_of_the_checkpoint_and_survive_a_restart_and_a_restore(self):
        with nodes(1, level=5) as site:
            with site.client(0) as app:
                hold(app, 20)
                self.assertEqual(app.api("STREAM.PURGE.JOBS")["purged"], 20)
                self.assertGreater(app.api("INFO")["storage"], 20 * JOB_BYTES)
            self.assertLess(restart(site), JOB_BYTES // 10)
            flags = [f"--url=http://127.0.0.1:{site.ports[0][1]}", f"--storage={site.directory / 'backups'}"]
            site.leader("JOBS")
            run([find_headwater(), "backup", "create", *flags])
            site.api("STREAM.DELETE.JOBS")
            run([find_headwater(), "backup", "restore", *flags])
            self.assertEqual(site.api("STREAM.INFO.JOBS")["state"]["messages"], 0)
            self.assert_drains(site, 20)

    def test_a_restore_that_does_not_fit_in_memory_says_so(self):
        with nodes(1, level=5) as site, site.client(0) as app, nodes(1, "--memory-limit", "64MiB", level=5) as small:
            accepted(put_stream(app, "CREATE", "S", {"headwater.in_memory": "true"}, storage="memory", num_replicas=1))
            noise = base64.b64encode(random.Random(1).randbytes(700_000)).decode()
            for _ in range(100):
                publish(app, "S.x", noise)

            backup, storage = [find_headwater(), "backup"], f"--storage={site.directory / 'backups'}"
            run([*backup, "create", storage, f"--url=http://127.0.0.1:{site.ports[0][1]}"])
            said = run([*backup, "restore", storage, f"--url=http://127.0.0.1:{small.ports[0][1]}"], 3)
            self.assertIn("with this restore, node n1 is near its memory limit", said)

    def test_level_4_copies_a_few_letters_and_refuses_to_purge_many(self):
        with nodes(1, "--format-level", "4", level=4) as site:
            with site.client(0) as app:
                acks = deliver(app, 20)
                for ack in acks[:2]:
                    app.request(ack, "+TERM")
                self.assertEqual(app.api("STREAM.PURGE.JOBS", {"seq": 3})["purged"], 2)
                for ack in acks[2:]:
                    app.request(ack, "+TERM")
                for verb, body in ("PURGE", {}), ("MSG.DELETE", {"seq": 3, "no_erase": True}):
                    reply = app.request(f"$JS.API.STREAM.{verb}.JOBS", body)
                    self.assertIn("held dead letters", reply.get("error", {}).get("description", ""), reply)
            self.assertEqual(restart(site) // JOB_BYTES, 2)
            self.assert_drains(site, 20)

    def test_a_node_that_is_short_of_memory_creates_the_target_and_stores_the_letters(self):
        with nodes(1, "--memory-limit", "192MiB", level=4) as site, site.client(0) as app:
            hold(app, 2)
            self.fill_memory(app, replicas=1)
            for number in range(40):
                accepted(put_stream(app, "CREATE", f"DEAD{number}", {FROM: "JOBS"}, num_replicas=1))
            accepted(put_stream(app, "CREATE", "DEAD", {FROM: "JOBS"}, retention="interest", num_replicas=1))
            accepted(put_consumer(app, "DEAD", "reader", {}))
            self.assert_arrive(site, 2)

    def fill_memory(self, app, replicas):
        in_memory = {"headwater.in_memory": "true"}
        accepted(put_stream(app, "CREATE", "BALLAST", in_memory, storage="memory", num_replicas=replicas))
        noise = base64.b64encode(random.Random(1).randbytes(700_000)).decode()
        replies = (app.request("BALLAST.x", noise) for _ in range(1000))
        self.assertEqual(next(reply["error"] for reply in replies if "error" in reply)["err_code"], 10023)

    def use_up_reserve(self, app, source, replicas):
        # The metadata makes a few streams enough.
        metadata, names = {FROM: source, "padding": "x" * 50_000}, (f"OTHER{number}" for number in range(1000))
        replies = (put_stream(app, "CREATE", name, metadata, num_replicas=replicas) for name in names)
        self.assertEqual(next(reply["error"] for reply in replies if "error" in reply)["err_code"], 10028)

    def test_beyond_the_reserve_of_memory_only_a_target_that_its_source_needs_is_created(self):
        with nodes(1, "--memory-limit", "96MiB", level=4) as site, site.client(0) as app:
            hold(app, 2)
            accepted(put_consumer(app, "JOBS", "c", {TARGET: "NEXT"}, ack_wait=600 * 10**9))
            self.fill_memory(app, replicas=1)
            self.use_up_reserve(app, "JOBS", replicas=1)
            # A consumer names the first, and letters wait for the second.
            for name in "NEXT", "DEAD":
                accepted(put_stream(app, "CREATE", name, {FROM: "JOBS"}, num_replicas=1))
            self.assert_arrive(site, 2)

    def test_beyond_the_reserve_a_source_on_another_node_is_asked_and_one_that_is_down_needs_any_target(self):
        with nodes(3, "--memory-limit", "96MiB", level=5) as site:
            home = eventually(lambda: [node for node in range(3) if site.page(node, "/v1/nodes")["current"]])[0]
            with site.client(home) as app:
                for name in "S1", "S2":
                    accepted(put_stream(app, "CREATE", name, {}, num_replicas=1))
                source = next(name for name in ("S1", "S2") if site.leader(name) != home)
                targets = [f"DEAD{number}" for number in range(100)]
                for name in targets:
                    accepted(put_consumer(app, source, name, {TARGET: name}))
                self.fill_memory(app, replicas=3)
                self.use_up_reserve(app, source, replicas=3)
                # The headroom for their Raft groups keeps every node beyond its reserve.
                for name in targets:
                    accepted(put_stream(app, "CREATE", name, {FROM: source}))
                site.kill(site.leader(source))
            site.api("STREAM.CREATE.ANY", {"name": "ANY", "metadata": {FROM: source}})

    def test_letters_that_fill_the_memory_move_from_many_in_memory_sources_to_an_in_memory_target(self):
        self.check_letters_move_in_memory(replicas=1)

    def test_letters_that_fill_the_memory_move_to_a_replicated_in_memory_target(self):
        self.check_letters_move_in_memory(replicas=3)

    def check_letters_move_in_memory(self, replicas):
        sources, in_memory = [f"S{number}" for number in range(14)], {"headwater.in_memory": "true"}
        config = {"storage": "memory", "num_replicas": replicas}
        with nodes(replicas, "--memory-limit", "128MiB", level=5) as site, site.client(0) as app:
            for name in sources:
                accepted(put_stream(app, "CREATE", name, in_memory, max_msgs=2, **config))
                accepted(put_consumer(app, name, "c", {TARGET: "DEAD"}))
            noise = base64.b64encode(random.Random(1).randbytes(96 << 10)).decode()
            replies = enumerate(app.request(f"{name}.x", noise) for name in sources * 100)
            stored, error = next((number, reply["error"]) for number, reply in replies if "error" in reply)
            self.assertEqual(error["err_code"], 10023)
            metadata = {FROM: ",".join(sources), **in_memory}
            accepted(put_stream(app, "CREATE", "DEAD", metadata, **config))
            eventually(lambda: app.api("STREAM.INFO.DEAD")["state"]["messages"] == stored - 2 * len(sources), 60)

    def test_a_replicated_in_memory_target_takes_letters_while_a_node_stays_critical(self):
        in_memory, config = {"headwater.in_memory": "true"}, {"storage": "memory", "num_replicas": 1}
        with nodes(3, "--memory-limit", "128MiB", level=5) as site, site.client(0) as app:
            accepted(put_stream(app, "CREATE", "JOBS", in_memory, storage="memory", max_msgs=1))
            accepted(put_consumer(app, "JOBS", "c", {TARGET: "DEAD"}))
            for _ in range(5):
                publish(app, "JOBS.x", "job")
            # The letters of sources on disk fill one node up to `critical`, and leave its reserve.
            noise = base64.b64encode(random.Random(1).randbytes(192 << 10)).decode()
            for name in "DISK1", "DISK2":
                accepted(put_stream(app, "CREATE", name, {MAX_HELD: str(64 << 20)}, max_msgs=1, **config))
                accepted(put_consumer(app, name, "c", {TARGET: "BALLAST"}))
                for _ in range(220):
                    publish(app, f"{name}.x", noise)
            accepted(put_stream(app, "CREATE", "BALLAST", {FROM: "DISK1,DISK2", **in_memory}, **config))
            full = site.leader("BALLAST")

            def stays_critical():
                before = app.api("STREAM.INFO.BALLAST")["state"]["messages"]
                time.sleep(1.5)
                is_critical = re.search(r"^headwater_memory_pressure\S* 3$", site.get(full, "/metrics"), re.MULTILINE)
                return is_critical and app.api("STREAM.INFO.BALLAST")["state"]["messages"] == before

            eventually(stays_critical, 60)
            accepted(put_stream(app, "CREATE", "DEAD", {FROM: "JOBS", **in_memory}, storage="memory"))
            eventually(lambda: app.api("STREAM.INFO.DEAD")["state"]["messages"] == 4)

    def test_messages_that_wait_for_their_letters_leave_the_target_their_share_of_the_account(self):
        auth = AUTH.replace("[accounts.SHOP]", f"[accounts.SHOP]\nmax_memory = {9 * JOB_BYTES // 2}")
        with nodes(1, level=5, auth=auth) as site, site.client(0, "shop") as app:
            for ack in deliver(app, 4, storage="memory"):
                app.request(ack, "+TERM")
            self.assertEqual(app.api("STREAM.PURGE.JOBS", {"seq": 2})["purged"], 1)
            eventually(lambda: app.api("INFO")["memory"] > 4 * JOB_BYTES)
            accepted(put_stream(app, "CREATE", "DEAD", {FROM: "JOBS"}, storage="memory", num_replicas=1))
            eventually(lambda: app.api("STREAM.INFO.DEAD")["state"]["messages"] == 4)

    def test_a_target_that_stores_letters_gets_no_publish_rejected(self):
        with nodes(3, level=4) as site, site.client(0) as app:
            accepted(put_stream(app, "CREATE", "DEAD", {FROM: "JOBS"}))
            site.leader("DEAD")
            acks = deliver(app, 12, {MAX_HELD: "1024"}, replicas=3)
            for ack in acks[:-1]:
                app.publish(ack, "+TERM")
            self.assertEqual(app.request(acks[-1], "+TERM"), "")
            sid = app.subscribe("_INBOX.acks")
            for _ in range(50):
                app.publish("JOBS.other", "x", "_INBOX.acks")
            self.assertEqual([json.loads(app.next(sid).payload).get("error") for _ in range(50)], [None] * 50)
            self.assert_arrive(site, 12)
