"""Checks that a stream whose change to `always` is complete recovers like one that was created so."""

import json
import subprocess
import time
from collections.abc import Callable
from typing import Any

from world import SPACE, STREAMS, condition, expect, forwarded, get, kubectl, wait_until


def _replicas(stream: str) -> dict[str, Any]:
    return {each["node"]: each for each in get(STREAMS, stream, SPACE)["status"]["replicas"]}


def _restarts(pod: str) -> int:
    return sum(each["restartCount"] for each in get("pod", pod, SPACE)["status"]["containerStatuses"])


def _commits(pod: str, stream: str) -> bool:
    """Whether the stream commits an entry. It is a consumer's, because the ledger expects only its own messages."""
    name = get(STREAMS, stream, SPACE)["spec"]["name"]
    body = json.dumps({"stream_name": name, "config": {"ack_policy": "explicit", "inactive_threshold": 10**9}})
    with forwarded(f"pod/{pod}", SPACE) as port:
        command = ["nats", "--server", f"127.0.0.1:{port}", "request", "--raw", f"$JS.API.CONSUMER.CREATE.{name}", body]
        return '"ack_floor"' in subprocess.run(command, capture_output=True, text=True, check=False).stdout


def recovers_as_always(stream: str, ledger: Any, tell_pod: Callable[[str, str, str], None]) -> None:
    """Waits for the change. Then kills one pod while another is frozen, and then two. Each recovers from its files."""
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
    try:
        _survives_crashes(stream, tell_pod)
    finally:
        ledger.publish()


def _survives_crashes(stream: str, tell_pod: Callable[[str, str, str], None]) -> None:
    # The kubelet delays the restart of a container that has crashed before.
    killed, second, frozen = sorted(_replicas(stream), key=_restarts)
    boots = {pod: replica["bootId"] for pod, replica in _replicas(stream).items()}

    def replays_locally(pod: str) -> None:
        def recovered() -> Any:
            replica = _replicas(stream)[pod]
            has_restarted = replica.get("bootId", boots[pod]) != boots[pod]
            return has_restarted and replica["phase"] == "Recovered" and replica.get("lastRecovery")

        recovery = wait_until(90, f"{pod} recovers", recovered)
        # A replica that discards its files has persisted nothing. One that keeps them still fetches newer entries.
        is_local = recovery["cause"] == "Crash" and recovery["persistedIndex"] > 0
        expect(is_local, f"{pod} did not replay its own log: {recovery}")

    tell_pod("freeze", SPACE, frozen)
    try:
        tell_pod("crash", SPACE, killed)
        replays_locally(killed)
        wait_until(30, f"two pods serve while {frozen} is frozen", lambda: _commits(second, stream))
    finally:
        tell_pod("thaw", SPACE, frozen)
    for pod in (second, frozen):
        tell_pod("crash", SPACE, pod)
    for pod in (second, frozen):
        replays_locally(pod)
    loss = condition(get(STREAMS, stream, SPACE), "DataLost")
    expect(loss[0] != "True", f"a loss is reported: {loss}")
