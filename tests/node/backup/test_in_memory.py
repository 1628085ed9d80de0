"""Restores of an in-memory stream, whose first replica has the only copy until the others are filled."""

import json
import unittest

from fixtures import MIB, Storage, cluster, create, leader, names, outcome
from lib.files import scratch
from lib.waiting import eventually

IN_MEMORY = {"num_replicas": 3, "storage": "memory", "metadata": {"headwater.in_memory": "true"}}


def snapshot(client):
    """The archive that the NATS CLI would get, if it backed up memory streams."""
    chunks, archive = client.subscribe("chunks"), b""
    client.api("STREAM.SNAPSHOT.S", {"deliver_subject": "chunks"})
    while (chunk := client.next(chunks)).payload:
        archive += chunk.payload
        if chunk.reply:
            client.publish(chunk.reply)
    return archive


class InMemory(unittest.TestCase):
    def test_a_restore_fails_if_a_crash_empties_the_stream(self):
        # At this rate, no second copy is complete before the crash.
        self.site = site = self.enterContext(cluster(3, "--snapshot-rate=4KiB"))
        eventually(lambda: all(site.page(node, "/v1/nodes")["format_level"] >= 4 for node in range(3)))
        backup = Storage(self.enterContext(scratch()))
        with site.client(0) as client:
            create(client, "S", 16, MIB // 4, **IN_MEMORY)
            archive = snapshot(client)
        backup("create", site.admin())

        # A restore of the same stream always begins on the same node.
        self.delete()
        with backup.start("restore", site.admin()), site.client(0) as client:
            self.home = leader(client, "S")
        other = (self.home + 1) % 3

        self.delete()
        with backup.start("restore", site.admin(other)) as process:
            self.assertTrue(any("created stream" in line for line in process.stderr))
            self.crash_during_the_copy(other)
            self.assertIn("lost all that was restored", outcome(process, "Rejected"))
        _, log = backup.run("restore", site.admin(other), "--skip-existing")
        self.assertIn("a restart has emptied it", log)

        self.delete()
        with site.client(other) as client:
            config = {"name": "S", "subjects": ["S.>"], **IN_MEMORY}
            subject = client.api("STREAM.RESTORE.S", {"config": config})["deliver_subject"]
            replies = client.subscribe("reply")
            for start in range(0, len(archive), MIB // 2):
                chunk = archive[start : start + MIB // 2]
                client.send_bytes(f"PUB {subject} reply {len(chunk)}\r\n".encode() + chunk + b"\r\n")
                self.assertEqual(client.next(replies).payload, b"")
            client.publish(subject, "", "reply")
            self.crash_during_the_copy(other)
            client.timeout = 120
            self.assertIn("error", json.loads(client.next(replies).payload))

    def delete(self):
        with self.site.client(0) as client:
            client.api("STREAM.DELETE.S")
            eventually(lambda: not names(client))
        self.site.until_healthy()

    def crash_during_the_copy(self, other):
        with self.site.client(other) as client:
            eventually(lambda: len(client.api("STREAM.INFO.S")["cluster"].get("replicas", [])) == 2)
            self.assertEqual(leader(client, "S"), self.home)
        self.site.kill(self.home)
        self.site.start(self.home)
