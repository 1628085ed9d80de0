"""A stop and a start, and the controls that make a change safe: the pause, the floor and the confirmation."""

import json
import subprocess
import time
from typing import Any

from bad_changes import create
from world import (
    CLUSTERS,
    OPERATOR_SPACE,
    SPACE,
    STREAMS,
    TIMEOUT,
    World,
    condition,
    expect,
    forwarded,
    get,
    kubectl,
    told,
    wait_until,
)

# The operator's fence lapses after 15 s, and the nodes' own planner then finishes what is not paused.
PLANNER_SECONDS = 60


def _request(space: str, subject: str, body: Any = None) -> Any:
    with forwarded("pod/headwater-0", space) as port:
        command = ["nats", "--server", f"127.0.0.1:{port}", "request", "--raw", subject, json.dumps(body or {})]
        return json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)


def _edit(kind: str, name: str, space: str, **spec: Any) -> None:
    kubectl("patch", kind, name, "-n", space, "--type=merge", "-p", json.dumps({"spec": spec}))


def _plan(kind: str, name: str, space: str, *, stalls: bool = False, **spec: Any) -> str:
    found = get(kind, name, space)
    manifest = {key: found[key] for key in ("apiVersion", "kind")}
    manifest |= {"metadata": {"name": name}, "spec": found["spec"] | spec}
    return str(kubectl("headwater", "plan", "-n", space, "-f", "-", stdin=json.dumps(manifest), ok=not stalls)[0])


def _reaches(kind: str, name: str, space: str, wanted: str, status: str, text: str = "", seconds: float = 120) -> None:
    """`text` is in the reason or the message of the condition."""

    def probe() -> bool:
        found = get(kind, name, space)
        seen = condition(found, wanted)
        is_current = found.get("status", {}).get("observedGeneration") == found["metadata"]["generation"]
        expect(is_current and seen[0] == status and text in ": ".join(seen[1:]), f"{seen}")
        return True

    wait_until(seconds, f"{name} has {wanted}={status} {text}", probe)


def stops_and_starts(world: Any, *, edits: bool) -> None:
    """With `edits`, the spec changes while the cluster is stopped, and one start has a spec that cannot be applied."""
    world.ledger.publish()
    cache = {"name": "CACHE", "storage": "memory", "num_replicas": 3, "metadata": {"headwater.in_memory": "true"}}
    expect("error" not in (answer := _request(SPACE, "$JS.API.STREAM.CREATE.CACHE", cache)), f"{answer}")
    expect(_request(SPACE, "CACHE").get("seq") == 1, "the message was not stored")
    planned = _plan(CLUSTERS, "headwater", SPACE, stopped=True)
    expect("stop all pods" in planned and "removes all messages of CACHE (now 1)" in planned, planned)
    expect("restart" not in planned, planned)
    before = world.cluster()["status"]
    world.ledger.rest()

    _edit(CLUSTERS, "headwater", SPACE, stopped=True)
    try:
        _reaches(CLUSTERS, "headwater", SPACE, "Ready", "False", "Stopped")
        # The poll from before the stop stays cached for 12 s.
        _reaches(STREAMS, "orders", SPACE, "Ready", "Unknown", "spec.stopped is true", seconds=4)
        told("headwater", "MessagesRemoved", "Warning", ["the stop removes", "CACHE (1)"], namespace=SPACE)
        expect(not world.pods(), "the status says Stopped beside a pod")
        if edits:
            _edit(CLUSTERS, "headwater", SPACE, podAnnotations={"example.com/edited": "while-stopped"})
            _reaches(CLUSTERS, "headwater", SPACE, "Ready", "False", "Stopped")
            _edit(CLUSTERS, "headwater", SPACE, stopped=False, tls={"secretName": "absent"})
            _reaches(CLUSTERS, "headwater", SPACE, "Ready", "True")
            _reaches(CLUSTERS, "headwater", SPACE, "Stalled", "True", "SecretNotFound")
            _edit(CLUSTERS, "headwater", SPACE, stopped=True, tls=None)
            _reaches(CLUSTERS, "headwater", SPACE, "Ready", "False", "Stopped")
        expect("start all pods" in (planned := _plan(CLUSTERS, "headwater", SPACE, stopped=False)), planned)
    finally:
        _edit(CLUSTERS, "headwater", SPACE, stopped=None)
    world.settled(240)
    _reaches(CLUSTERS, "headwater", SPACE, "RolloutComplete", "True")
    after = world.cluster()["status"]
    expect(after["clusterId"] == before["clusterId"], f"another cluster: {after}")
    expect((after["rollout"]["revision"] != before["rollout"]["revision"]) == edits, f"{after['rollout']}")
    annotations = get("statefulset", "headwater", SPACE)["metadata"]["annotations"]
    expect("headwater.dev/stopped-replicas" not in annotations, "the next stop would remember this size")
    state = wait_until(TIMEOUT, "CACHE answers", lambda: _request(SPACE, "$JS.API.STREAM.INFO.CACHE").get("state"))
    expect(state["messages"] == 0, f"the plan was wrong: {state}")
    _request(SPACE, "$JS.API.STREAM.DELETE.CACHE")


def hold(space: str) -> None:
    """On a cluster of its own."""
    policy = {"minSyncMode": "interval", "minReplicas": 3, "enforce": True, "confirmRemovals": True}
    create(space, "StreamCluster", "headwater", {"imagePullPolicy": "Never", "streamPolicy": policy})
    _reaches(CLUSTERS, "headwater", space, "Ready", "True", "Available")
    for name in ("held", "free"):
        create(space, "Stream", name, {"replicas": 3, "subjects": [name], "updatePolicy": "CreateOnly"})
    create(space, "Stream", "cut", {"replicas": 3, "subjects": ["cut"]})
    for name in ("held", "free", "cut"):
        _reaches(STREAMS, name, space, "Ready", "True")
    _floor_binds_clients(space)
    _removal_needs_confirmation(space)
    _pause_outlasts_the_operator(space)


def _update(space: str, stream: str, sync_mode: str) -> Any:
    config = _request(space, f"$JS.API.STREAM.INFO.{stream}")["config"]
    config["metadata"]["headwater.sync_mode"] = sync_mode
    if sync_mode == "interval":
        config["metadata"]["headwater.sync_interval"] = "1s"
    return _request(space, f"$JS.API.STREAM.UPDATE.{stream}", config)


def _floor_binds_clients(space: str) -> None:
    in_memory = {"storage": "memory", "metadata": {"headwater.in_memory": "true"}}
    for extra in ({"num_replicas": 1}, {"metadata": {"headwater.sync_mode": "noWait"}}, in_memory):
        answer = _request(space, "$JS.API.STREAM.CREATE.WEAK", {"name": "WEAK", "num_replicas": 3} | extra)
        expect("the server's min-" in json.dumps(answer.get("error")), f"{extra}: {answer}")
    expect("the server's min-" in json.dumps((answer := _update(space, "free", "noWait")).get("error")), f"{answer}")


def _removal_needs_confirmation(space: str) -> None:
    def messages() -> int:
        return int(_request(space, "$JS.API.STREAM.INFO.cut")["state"]["messages"])

    for _ in range(5):
        _request(space, "cut")
    expect("removes 3 of 5 messages" in (planned := _plan(STREAMS, "cut", space, stalls=True, maxMsgs=2)), planned)
    _edit(STREAMS, "cut", space, maxMsgs=2)
    _reaches(STREAMS, "cut", space, "Stalled", "True", "RemovalNotConfirmed")
    expect(messages() == 5, "messages were removed without a confirmation")
    kubectl("annotate", STREAMS, "cut", "-n", space, "headwater.dev/confirm-removal=maxMsgs=2")
    told("cut", "MessagesRemoved", "Warning", ["3 of 5"], namespace=space)
    expect(messages() == 2, "the plan was wrong")


def _pause_outlasts_the_operator(space: str) -> None:
    def modes(stream: str) -> set[str]:
        nodes = json.loads(kubectl("exec", "-n", space, "headwater-0", "--", "headwater", "recovery", "--json")[0])
        groups = (group for node in nodes for group in node["report"]["groups"] if group["stream"] == stream)
        return {group["effective"]["sync_mode"] for group in groups}

    kubectl("annotate", STREAMS, "held", "-n", space, "headwater.dev/paused=true")
    _reaches(STREAMS, "held", space, "Reconciling", "False", "Paused")
    deployment = ["deployment/headwater-operator", "-n", OPERATOR_SPACE]
    operators = kubectl("get", *deployment, "-o", "jsonpath={.spec.replicas}")[0]
    kubectl("scale", *deployment, "--replicas=0")
    try:
        selector = "app.kubernetes.io/name=headwater-operator"
        wait_until(60, "no operator runs", lambda: not World.pods(OPERATOR_SPACE, selector))
        for name in ("held", "free"):
            expect("error" not in (answer := _update(space, name, "interval")), f"{answer}")
        wait_until(PLANNER_SECONDS, "the nodes change the other stream", lambda: modes("free") == {"interval"})
        time.sleep(3)
        expect(modes("held") == {"always"}, "a paused stream has changed")
    finally:
        kubectl("scale", *deployment, f"--replicas={operators}")
    kubectl("delete", STREAMS, "held", "-n", space)
    wait_until(PLANNER_SECONDS, "the deleted object's pause ends", lambda: modes("held") == {"interval"})


def a_roll_empties_what_was_planned(space: str) -> None:
    """On a cluster of its own."""

    def uids() -> set[str]:
        return {pod["metadata"]["uid"] for pod in get("pod", "", space)["items"]}

    def messages(stream: str) -> int:
        return int(_request(space, f"$JS.API.STREAM.INFO.{stream}")["state"]["messages"])

    node = {"name": "node", "env": [{"name": "HEADWATER_MEMORY_STREAMS", "value": "memory"}]}
    spec = {"imagePullPolicy": "Never", "podTemplate": {"spec": {"containers": [node]}}}
    create(space, "StreamCluster", "headwater", spec | {"rollout": {"canaryDuration": "1s"}})
    _reaches(CLUSTERS, "headwater", space, "Ready", "True", "Available")
    for name, replicas in (("single", 1), ("triple", 3)):
        create(space, "Stream", name, {"replicas": replicas, "subjects": [name], "storage": "memory"})
        _reaches(STREAMS, name, space, "Ready", "True")
        for _ in range(5):
            _request(space, name)

    before, edit = uids(), {"example.com/edited": "once"}
    planned = _plan(CLUSTERS, "headwater", space, podAnnotations=edit)
    expect("restart each pod" in planned and "of single (now 5)" in planned and "of triple" not in planned, planned)
    _edit(CLUSTERS, "headwater", space, podAnnotations=edit)
    wait_until(240, "every pod has restarted", lambda: not uids() & before)
    _reaches(CLUSTERS, "headwater", space, "RolloutComplete", "True")
    events = get("event", "", space, fieldSelector="reason=MessagesRemoved")["items"]
    expect([event["message"].split(": ")[-1] for event in events] == ["single (5)"], f"{events}")
    _reaches(STREAMS, "single", space, "DataLost", "True", "StreamEmptied")
    expect(condition(get(STREAMS, "triple", space), "DataLost")[0] is None, "a stream that lost nothing has DataLost")
    expect([messages("single"), messages("triple")] == [0, 5], "the plan was wrong")
