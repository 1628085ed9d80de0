"""Restores whose state takes far more memory than its archive."""

import itertools
import unittest

from fixtures import Storage, cluster, create, names
from lib.batches import Batches, fill
from lib.files import scratch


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
