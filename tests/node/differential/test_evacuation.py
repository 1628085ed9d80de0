"""The requests of API level 5 that move replicas."""

import unittest

from configured import Configured, code
from lib.files import scratch
from lib.waiting import eventually


class Evacuation(unittest.TestCase):
    def setUp(self):
        nodes = self.enterContext(Configured("headwater", self.enterContext(scratch()), "", "", ""))
        nodes.wait_ready()
        self.directory = nodes.directory
        self.client, self.system = self.enterContext(nodes.client()), self.enterContext(nodes.client(1, "sys"))

    def nodes_of(self, stream):
        """The stream's nodes, once no replica is moving."""

        def settled():
            assert code(self.client, f"STREAM.CANCEL_MOVE.{stream}") == 10129
            return self.listed(stream)

        return eventually(settled, 60)

    def listed(self, stream):
        cluster = self.client.api(f"STREAM.INFO.{stream}")["cluster"]
        return {cluster["leader"], *(replica["name"] for replica in cluster.get("replicas", []))}

    def until_off(self, stream, node, count):
        eventually(lambda: node not in (found := self.listed(stream)) and len(found) == count, 60)

    def cancel_a_move(self):
        """Whether the cancellation came before the new replica could vote."""
        before = self.nodes_of("TWO")
        self.client.api("STREAM.PEER.EVACUATE.TWO", {"peer": min(before)})
        if self.client.request("$JS.API.STREAM.CANCEL_MOVE.TWO").get("config", {}).get("name") != "TWO":
            return False
        self.assertEqual(self.nodes_of("TWO"), before)
        return True

    def test_replicas_leave_a_node_with_their_messages(self):
        for name, replicas in (("ONE", 1), ("TWO", 2)):
            self.client.api(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": replicas})
            self.assertEqual(self.client.request(name, "x")["seq"], 1)
        (home,) = self.nodes_of("ONE")
        self.assertEqual(code(self.client, "STREAM.PEER.EVACUATE.ONE", {"peer": "n9"}), 10040)
        self.client.api("STREAM.PEER.EVACUATE.ONE", {"peer": home})
        self.assertTrue(any(self.cancel_a_move() for _ in range(5)))
        self.until_off("ONE", home, 1)

        for request in ("META.RESCUE", "ACCOUNT.PURGE.A"):
            error = self.system.request(f"$JS.API.{request}")["error"]
            self.assertIn(f"{request.removesuffix('.A')} is not supported", error["description"])

        leaving = min(self.nodes_of("TWO") - self.listed("ONE"))
        self.assertEqual(self.client.request("$JS.API.SERVER.EVACUATE", {"peer": leaving})["error"]["code"], 403)
        self.assertEqual(code(self.system, "SERVER.EVACUATE", {"peer": "n9"}), 10044)
        self.system.api("SERVER.EVACUATE", {"peer": leaving})
        self.until_off("TWO", leaving, 2)
        for name in ("ONE", "TWO"):
            found = eventually(lambda name=name: self.client.api(f"STREAM.MSG.GET.{name}", {"seq": 1}))
            self.assertEqual(found["message"]["subject"], name)

    def test_a_stream_whose_newest_block_turns_out_to_be_corrupt_stays_and_keeps_serving(self):
        self.client.api("STREAM.CREATE.BAD", {"name": "BAD"})
        for payload in ("first", "to be corrupted", "third"):
            self.client.request("BAD", payload)
        (home,) = self.nodes_of("BAD")

        def corrupt():
            for block in self.directory.rglob("*.blk"):
                if b"third" in (content := block.read_bytes()):
                    with block.open("r+b") as file:
                        file.seek(content.index(b"to be corrupted"))
                        return file.write(b"!")
            return 0

        def evacuate():
            return self.client.request("$JS.API.STREAM.PEER.EVACUATE.BAD", {"peer": home}).get("error", {})

        eventually(corrupt)
        self.assertEqual(evacuate(), {})
        eventually(lambda: "corrupt" in evacuate().get("description", ""), 60)
        self.assertEqual(self.listed("BAD"), {home})
        self.assertEqual(self.client.request("BAD", "fourth")["seq"], 4)
