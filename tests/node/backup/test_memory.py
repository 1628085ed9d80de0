"""Restores and new replicas whose state takes much memory."""

import itertools
import time
import unittest

from fixtures import MIB, Storage, cluster, create, names
from lib.batches import Batches, fill
from lib.files import scratch
from lib.waiting import eventually

SECOND = 10**9
# Nodes report their memory to each other once a second.
MEMORY_REPORT_SECONDS = 2
IN_MEMORY = {"storage": "memory", "metadata": {"headwater.in_memory": "true"}}


def publish_long_ids(app, stream, mib):
    count = mib * MIB // 3000

    def has_stored_all():
        for n in range(count):
            headers = f"NATS/1.0\r\nNats-Msg-Id: {n:03000}\r\n\r\n"
            app.send(f"HPUB {stream}.x {len(headers)} {len(headers)}\r\n{headers}")
        return app.request(f"{stream}.x").get("seq", 0) > count

    # A small node may reject the end of the burst until it has freed its buffers. What it has stored is deduplicated.
    eventually(has_stored_all)


class Memory(unittest.TestCase):
    def test_pending_messages_are_restored_only_where_they_fit(self):
        backup = Storage(self.enterContext(scratch()))
        with (
            cluster(1, "--memory-limit", "1GiB") as site,
            site.client(0) as app,
            Batches(site.client_ports[0]) as pulls,
        ):
            batches = itertools.batched(fill(app, "S", 1000, 800), 100, strict=True)
            self.assertEqual(sum(len(pulls.fetch("S", some, 1000, seconds=10)) for some in batches), 800_000)
            backup("create", site.admin())

        with cluster(1, "--memory-limit", "64MiB") as site, site.client(0) as app:
            error = backup("restore", site.admin(), fails="Rejected")
            self.assertRegex(error, r"unacknowledged messages, needs 6\d MiB more; .* of 64 MiB")
            self.assertEqual(names(app), [])
            create(app, "OTHER", 1)

        with cluster(1, "--memory-limit", "128MiB") as site, site.client(0) as app:
            self.assertIn("would stop all publishes", backup("restore", site.admin(), fails="Rejected"))
            self.assertEqual(names(app), [])

        with cluster(1, "--memory-limit", "128MiB") as site, site.client(0) as app:
            backup("restore", site.admin(), "--no-consumers")
            self.assertEqual(app.request("S"), {"stream": "S", "seq": 1001})

        with cluster(1, "--memory-limit", "256MiB") as site, site.client(0) as app:
            backup("restore", site.admin())
            self.assertEqual(app.api("CONSUMER.INFO.S.c799")["num_ack_pending"], 1000)

    def test_long_message_ids_are_restored_only_where_their_headroom_fits(self):
        backup = Storage(self.enterContext(scratch()))
        with cluster(1, "--memory-limit", "1GiB") as site, site.client(0) as app:
            create(app, "OLD", duplicate_window=3 * SECOND)
            create(app, "NEW", duplicate_window=3600 * SECOND)
            publish_long_ids(app, "NEW", 32)
            publish_long_ids(app, "OLD", 32)
            published = time.monotonic()
            backup("create", site.admin())

        with cluster(1, "--memory-limit", "128MiB") as site, site.client(0, "shop") as shop:
            create(shop, "OTHER", 1)
            error = backup("restore", site.admin(), "--stream=NEW", fails="Rejected")
            self.assertRegex(error, r"long message ids, needs 6\d MiB of headroom.*duplicate window has passed")
            time.sleep(max(0, published + 3 - time.monotonic()))
            backup("restore", site.admin(), "--stream=OLD")
            self.assertEqual(shop.request("OTHER.x"), {"stream": "OTHER", "seq": 2})

    def test_a_replica_goes_only_to_a_node_that_can_hold_it(self):
        backup = Storage(self.enterContext(scratch()))
        with cluster(2, "--memory-limit", "1GiB") as site, site.client(0) as app:
            create(app, "PAIR", 60, MIB // 2, num_replicas=2, **IN_MEMORY)
            backup("create", site.admin())
            app.api("STREAM.DELETE.PAIR")

            site.flags[1][-1:] = ["96MiB", "--tags=small"]
            site.restart(1)
            # A new stream begins on the node that leads the fewest.
            small = {"name": "SMALL", "subjects": ["SMALL.>"], "placement": {"tags": ["small"]}}
            eventually(lambda: app.api("STREAM.CREATE.SMALL", small))
            # The restore would fit beside these ids, but not beside their headroom.
            publish_long_ids(app, "SMALL", 12)
            time.sleep(MEMORY_REPORT_SECONDS)
            error = backup("restore", site.admin(), fails="Rejected")
            self.assertRegex(error, r"each replica needs 3\d MiB, which would stop all publishes on node n2")
            self.assertEqual(names(app), ["SMALL"])

            create(app, "GROWN", 200, MIB // 2, **IN_MEMORY)
            info = app.api("STREAM.INFO.GROWN")
            self.assertEqual(info["cluster"]["leader"], "n1")

            def followers():
                return [it["current"] for it in app.api("STREAM.INFO.GROWN")["cluster"].get("replicas", [])]

            app.api("STREAM.UPDATE.GROWN", info["config"] | {"num_replicas": 2})
            eventually(lambda: "no node has memory for another replica" in site.log(0) or followers())
            self.assertEqual(followers(), [])
            self.assertNotIn("error", app.request("SMALL.x"))
            app.api("STREAM.PURGE.GROWN")
            eventually(lambda: followers() == [True])

            # Messages count as they are stored, which is compressed.
            app.api("STREAM.DELETE.GROWN")
            create(app, "GROWN", **IN_MEMORY)
            for _ in range(200):
                app.request("GROWN.x", "x" * (MIB // 2))
            app.api("STREAM.UPDATE.GROWN", info["config"] | {"num_replicas": 2})
            eventually(lambda: followers() == [True])
