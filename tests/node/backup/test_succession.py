"""The latest backup in a storage that a cluster shares with those that it was recovered from."""

import unittest

from fixtures import Storage, cluster, create, ledger, publish
from lib.files import scratch


class Succession(unittest.TestCase):
    def setUp(self) -> None:
        self.backup = Storage(f"file://{self.enterContext(scratch())}/backups")
        with cluster(1) as site, site.client(0) as client:
            for name, count in (("A", 3), ("B", 2), ("UNUSED", 0)):
                create(client, name, count)
            self.backup("create", site.admin(), "--id=original")

    def test_each_recovery_restores_the_previous_ones_backup(self) -> None:
        latest = "original"
        for name, messages in (("first", 5), ("second", 6)):
            with cluster(1) as site, site.client(0) as client:
                restored = self.backup("restore", site.admin())
                self.assertEqual((restored["id"], restored["messages"]), (latest, messages))
                self.backup("create", site.admin(), f"--id={name}-pruned")
                publish(client, "A", 1)
                self.backup("create", site.admin(), f"--id={name}", "--keep-last=1")
                again = self.backup("restore", site.admin(), "--skip-existing")
                self.assertEqual((again["id"], again["streams"]), (name, 0))
            latest = name
        self.assertEqual(self.backup.ids(), ["original", "first", "second"])

    def test_a_recovery_of_some_streams_does_not_hide_the_others(self) -> None:
        with cluster(1) as site, site.client(0) as client:
            self.backup("restore", site.admin(), "--exclude=B")
            self.backup("create", site.admin(), "--id=without")
            self.assertRegex(self.backup("restore", site.admin(), fails="Rejected"), "several clusters.* has of B$")
            create(client, "B", 4)
            self.backup("create", site.admin(), "--id=recreated")
            self.assertRegex(self.backup("restore", site.admin(), fails="Rejected"), "several clusters.* has of B$")
            client.api("STREAM.DELETE.B")
            self.backup("restore", site.admin(), "--id=original", "--stream=B")
            self.assertEqual(ledger(client, "B")["state"]["messages"], 2)
