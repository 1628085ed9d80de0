"""Checks that a stream whose change to `always` is complete recovers like one that was created so."""

import time
from collections.abc import Callable
from typing import Any

from world import SPACE, STREAMS, condition, expect, get, kubectl, wait_until


def _replicas(stream: str) -> dict[str, Any]:
    return {each["node"]: each for each in get(STREAMS, stream, SPACE)["status"]["replicas"]}


def _restarts(pod: str) -> int:
    return sum(each["restartCount"] for each in get("pod", pod, SPACE)["status"]["containerStatuses"])


def recovers_as_always(stream: str, ledger: Any, tell_pod: Callable[[str, str, str], None]) -> None:
    """Waits for the change. Then freezes one pod and kills another, which must recover from its own files."""
    generation = get(STREAMS, stream, SPACE)["metadata"]["generation"]
    wait_until(
        60,
        "the operator has seen the change",
        lambda: get(STREAMS, stream, SPACE)["status"]["observedGeneration"] == generation,
    )
    kubectl("wait", "--for=condition=DurabilityInSync", f"{STREAMS}/{stream}", "-n", SPACE, "--timeout=60s", timeout=70)
    # These messages are only in the WAL.
    time.sleep(1)
    ledger.rest()
    # The kubelet delays the restart of a container that has crashed before.
    killed, _, frozen = sorted(_replicas(stream), key=_restarts)
    boot = _replicas(stream)[killed]["bootId"]

    def recovered() -> Any:
        replica = _replicas(stream)[killed]
        return replica.get("bootId", boot) != boot and replica["phase"] == "Recovered" and replica.get("lastRecovery")

    tell_pod("freeze", SPACE, frozen)
    try:
        tell_pod("crash", SPACE, killed)
        recovery = wait_until(90, f"{killed} recovers while {frozen} is frozen", recovered)
    finally:
        tell_pod("thaw", SPACE, frozen)
    is_local = recovery["cause"] == "Crash" and recovery["persistedIndex"] > 0 and not recovery.get("bytesFetched")
    expect(is_local, f"{killed} did not replay its own log: {recovery}")
    loss = condition(get(STREAMS, stream, SPACE), "DataLost")
    expect(loss[0] != "True", f"a loss is reported: {loss}")
    ledger.publish()
