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

# By the number of their replicas.
BUCKETS = {3: "R3", 1: "R1"}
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
            for bucket in BUCKETS.values():
                self.leader(bucket, node)

    def round(self) -> list[Callable[[], str]]:
        """Every fault once, in random order. A fault returns what it did."""
        faults: list[Callable[[], str]] = [self.kill, self.terminate, self.pause, self.step_down, self.kill_all]
        return self.dice.sample(faults, len(faults))

    def _victim(self) -> int:
        """Mostly the leader of the replicated bucket, and otherwise any node."""
        leader = self.leader("R3")
        return (leader + self.dice.choice([0, 0, 0, 0, 1, 2])) % 3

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
        node = self.leader("R3")
        self.cluster.process(node).send_signal(signal.SIGSTOP)
        time.sleep(PAST_AN_ELECTION)
        self.cluster.process(node).send_signal(signal.SIGCONT)
        return f"paused n{node + 1}"

    def step_down(self) -> str:
        for subject in self.dice.sample(["META.LEADER.STEPDOWN", *["STREAM.LEADER.STEPDOWN.KV_R3"] * 3], 4):
            self.api(subject, node=self.dice.randrange(3))
            time.sleep(self.dice.uniform(0, 0.3))
        return "stepped leaders down"

    def kill_all(self) -> str:
        for node in range(3):
            self.cluster.kill(node)
        for node in self.dice.sample(range(3), 3):
            self.cluster.start(node)
        return "killed all nodes"
