"""Faults for a cluster of three. Each ends with all nodes running."""

import random
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from lib.cluster import Cluster
from lib.connection import js_api
from lib.waiting import eventually

# The bucket with `headwater.linearizable_reads`, whose clients read with direct gets.
LINEARIZABLE = "LINEARIZABLE"
# With the number of their replicas.
BUCKETS = {"R3": 3, "R1": 1, LINEARIZABLE: 3}
# Seconds. Long enough for the other nodes to elect a leader and accept writes.
PAST_AN_ELECTION = 4.5


@dataclass
class Faults:
    cluster: Cluster
    dice: random.Random

    def api(self, subject: str, body: object = None, node: int = 0) -> Any:
        """Repeats a request until it succeeds."""

        def ask() -> Any:
            self.cluster.check_alive()
            reply = js_api(self.cluster.client_ports[node], subject, body)
            assert "error" not in reply, f"{subject} through n{node + 1}: {reply}"
            return reply

        return eventually(ask, 60)

    def leader(self, bucket: str, node: int = 0) -> int:
        name = eventually(lambda: self.api(f"STREAM.INFO.KV_{bucket}", node=node)["cluster"].get("leader"), 60)
        return int(name.removeprefix("n")) - 1

    def wait_for_leaders(self) -> None:
        for node in range(3):
            for bucket in BUCKETS:
                self.leader(bucket, node)

    def round(self) -> list[Callable[[], str]]:
        """Every fault once, in random order. A fault returns what it did."""
        faults: list[Callable[[], str]] = [self.kill, self.terminate, self.pause, self.step_down, self.kill_all]
        return self.dice.sample(faults, len(faults))

    def _common_leader(self) -> int:
        """Makes one node lead both replicated buckets, so that a fault strikes both leaders."""
        node = self.leader("R3")

        def has_moved() -> bool:
            if self.leader(LINEARIZABLE) == node:
                return True
            request = {"placement": {"preferred": f"n{node + 1}"}}
            js_api(self.cluster.client_ports[node], f"STREAM.LEADER.STEPDOWN.KV_{LINEARIZABLE}", request)
            return False

        eventually(has_moved, 60)
        return node

    def _victim(self) -> int:
        """Mostly the leader of the replicated buckets, and otherwise any node."""
        return (self._common_leader() + self.dice.choice([0, 0, 0, 0, 1, 2])) % 3

    def kill(self) -> str:
        node = self._victim()
        self.cluster.kill(node)
        time.sleep(self.dice.uniform(0, PAST_AN_ELECTION))
        self.cluster.start(node)
        return f"killed n{node + 1}"

    def terminate(self) -> str:
        node = self._victim()
        status = self.cluster.process(node).stop()
        assert status == 0, f"n{node + 1} ended with {status} after SIGTERM"
        time.sleep(self.dice.uniform(0, 1))
        self.cluster.start(node)
        return f"terminated n{node + 1}"

    def pause(self) -> str:
        """The leader resumes with requests in its sockets, and has not heard of its successor."""
        node = self._common_leader()
        self.cluster.process(node).send_signal(signal.SIGSTOP)
        time.sleep(PAST_AN_ELECTION)
        self.cluster.process(node).send_signal(signal.SIGCONT)
        return f"paused n{node + 1}"

    def step_down(self) -> str:
        subjects = ["META.LEADER.STEPDOWN", *[f"STREAM.LEADER.STEPDOWN.KV_{name}" for name in ("R3", LINEARIZABLE)] * 3]
        for subject in self.dice.sample(subjects, len(subjects)):
            self.api(subject, node=self.dice.randrange(3))
            time.sleep(self.dice.uniform(0, 0.3))
        return "stepped leaders down"

    def kill_all(self) -> str:
        for node in range(3):
            self.cluster.kill(node)
        for node in self.dice.sample(range(3), 3):
            self.cluster.start(node)
        return "killed all nodes"
