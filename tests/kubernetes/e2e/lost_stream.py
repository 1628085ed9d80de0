"""An R1 stream on a volume that is deleted."""

import contextlib
import json
from collections.abc import Iterator

from world import SPACE, STREAMS, TIMEOUT, Failed, condition, delete_pods, get, kubectl, wait_until

LABEL = "lost-stream-test"


def _create_on(pod: str) -> str:
    """Creates R1 streams until one is placed on this pod, and returns its name."""
    for name in (f"r1-{n}" for n in range(9)):
        metadata = {"name": name, "namespace": SPACE, "labels": {LABEL: "true"}}
        spec = {"replicas": 1, "deletionPolicy": "Delete"}
        manifest = {"apiVersion": "headwater.dev/v1alpha1", "kind": "Stream", "metadata": metadata, "spec": spec}
        kubectl("apply", "-f", "-", stdin=json.dumps(manifest))
        kubectl("wait", "--for=condition=Ready", f"{STREAMS}/{name}", "-n", SPACE, f"--timeout={TIMEOUT}s")
        if get(STREAMS, name, SPACE)["status"]["leader"] == pod:
            return name
    raise Failed(f"no R1 stream was placed on {pod}")


def _wait_for(name: str, kind: str, reason: str) -> None:
    def holds() -> bool:
        return bool(condition(get(STREAMS, name, SPACE), kind)[:2] == ("True", reason))

    wait_until(120, f"{name} is {kind} ({reason})", holds)


@contextlib.contextmanager
def volume_lost_with_r1_stream(pod: str) -> Iterator[None]:
    """Deletes the pod's volume. The body runs while an R1 stream is lost; afterwards the stream is recreated."""
    try:
        name = _create_on(pod)
        kubectl("delete", "pvc", f"data-{pod}", "-n", SPACE, "--wait=false")
        delete_pods(pod)
        _wait_for(name, "DataLost", "VolumeLost")
        yield
        kubectl("headwater", "discard-lost", name, "-n", SPACE)
        _wait_for(name, "Ready", "Available")
    finally:
        kubectl("delete", STREAMS, "-l", LABEL, "-n", SPACE)
