"""Many Streams that change durability at once, under a publisher that keeps a ledger."""

import json
import re
import threading
import time
from collections import Counter
from typing import Any, Self

from harness import World
from lib.client import Client, first_answer
from lib.kube import get, kubectl
from lib.waiting import Failed, expect, wait_until
from manifests import stream

STREAMS = "streams.headwater.dev"


class Fleet:
    """R3 Streams with one subject each, which is their name."""

    def __init__(self, world: World, count: int, seconds: int) -> None:
        self.world, self.seconds = world, seconds
        self.names = [f"fleet{n}" for n in range(count)]

    def apply(self, **spec: Any) -> None:
        items = [stream(name, subjects=[name], replicas=3, deletionPolicy="Delete", **spec) for name in self.names]
        for item in items:
            item["metadata"]["labels"] = {"fleet": "yes"}
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        kubectl("apply", "--server-side", "-f", "-", stdin=listed, timeout=self.seconds)

    def objects(self) -> list[Any]:
        return list(get(STREAMS, "", labelSelector="fleet=yes")["items"])

    def unfinished(self) -> list[str]:
        def is_done(found: Any) -> bool:
            conditions = found.get("status", {}).get("conditions", [])
            generation = found["metadata"]["generation"]
            true = {each["type"] for each in conditions if each["status"] == "True"}
            is_current = all(each.get("observedGeneration") == generation for each in conditions)
            return is_current and {"Ready", "DurabilityInSync"} <= true and "Reconciling" not in true

        return [found["metadata"]["name"] for found in self.objects() if not is_done(found)]

    def finish(self, *except_for: str) -> None:
        def probe() -> bool:
            left = sorted(set(self.unfinished()) - set(except_for))
            if left:
                # A listing of many Streams is work for the API server.
                time.sleep(len(self.names) / 300)
                raise Failed(f"{len(left)} are not done, such as {left[0]}")
            return True

        wait_until(self.seconds, "the Streams are in sync", probe)

    def on_nodes(self) -> Counter[tuple[str, bool]]:
        """How many replicas use each sync mode and flush setting, by the nodes' own reports."""
        reports = [wait_until(self.seconds, "a report", lambda n=n: n.get("/v1/recovery")) for n in self.world.nodes]  # type: ignore[misc]
        used = [group["effective"] for each in reports for group in each["groups"] if group["stream"] in self.names]
        return Counter((each["sync_mode"], each["allow_async_flush"]) for each in used)

    def reconciling(self) -> int:
        """How many Streams the operator counts as `Reconciling`."""
        text = self.world.http(self.world.operators[-1].port, "/metrics")
        labels = r'kind="stream",condition="Reconciling",status="True".*'
        return sum(map(int, re.findall(rf"(?m)^headwater_operator_conditions\{{{labels}\}} (\d+)", text)))

    def status_writes(self) -> int:
        text = self.world.http(self.world.operators[-1].port, "/metrics")
        return sum(map(int, re.findall(r'(?m)^headwater_operator_status_writes_total\{kind="stream"\} (\d+)', text)))


class Publisher:
    """Publishes to each subject in turn, without retries. On leaving, every acknowledged message must be stored."""

    def __init__(self, port: int, subjects: list[str]) -> None:
        self.client, self.subjects = Client(port), subjects
        self.acknowledged: Counter[str] = Counter()
        self.errors: list[str] = []
        self.slowest = 0.0
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self._publish, daemon=True)

    def __enter__(self) -> Self:
        for subject in self.subjects:
            self.acknowledged[subject] = first_answer(self.client, subject, "first")["seq"]
        self.thread.start()
        return self

    def _publish(self) -> None:
        while not self.errors:
            for subject in self.subjects:
                if self.stop.wait(0.005):
                    return
                begun = time.monotonic()
                try:
                    answer = self.client.request(subject, "x" * 128)
                except Exception as error:  # A timeout or a closed connection is a publish error.
                    answer = repr(error)
                self.slowest = max(self.slowest, time.monotonic() - begun)
                self.acknowledged[subject] += 1
                if not isinstance(answer, dict) or answer.get("seq") != self.acknowledged[subject]:
                    self.errors.append(f"{subject}: {answer}")

    def __exit__(self, failure: object, *_: object) -> None:
        self.stop.set()
        self.thread.join()
        with self.client:
            if failure is None:
                expect(not self.errors, f"{len(self.errors)} publishes failed: {self.errors[:3]}")
                for subject, count in self.acknowledged.items():
                    stored = self.client.api(f"STREAM.INFO.{subject}")["state"]["messages"]
                    expect(stored == count, f"{subject} has {stored} of {count} messages")
