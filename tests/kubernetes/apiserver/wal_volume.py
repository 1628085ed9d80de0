"""A volume for the WAL is added to a running cluster, under the real StatefulSet controller."""

import json
from typing import Any

from cases import CLUSTERS
from harness import World
from lib.kube import condition, get, kubectl
from lib.processes import run
from lib.waiting import expect
from stand_in_pods import Pods
from users_cluster import declare

NAME = "growing"
RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"


def add(world: World, space: str) -> None:
    kubectl("create", "secret", "generic", f"{NAME}-admin", "-n", space, f"--from-literal=token={world.token}")
    declare("StreamCluster", NAME, space=space, rollout={"canaryDuration": "1s"})
    pods = Pods(world, space, NAME)

    def cluster() -> Any:
        return get(CLUSTERS, NAME, space)

    def says(kind: str, status: str, text: str = "") -> bool:
        found = cluster()
        seen = condition(found, kind)
        expect(seen[0] == status and text in seen[2], f"{kind} is {seen}")
        return kind == "ReconcileFailed" or found["status"]["observedGeneration"] == found["metadata"]["generation"]

    def patch(kind: str, change: Any, *, ok: bool = True) -> str:
        return str(kubectl("patch", kind, NAME, "-n", space, "--type=merge", "-p", json.dumps(change), ok=ok)[1])

    def request(subject: str, body: str = "") -> Any:
        server = f"--server=127.0.0.1:{pods.nodes[0].listen}"
        return json.loads(run(["nats", server, "--timeout=15s", "request", "--raw", subject, body]))

    pods.until("the cluster has formed", lambda: says("RolloutComplete", "True") and says("Recovered", "True"))
    expect("error" not in (answer := request("$JS.API.STREAM.CREATE.one", '{"name": "one"}')), answer)
    expect(request("one", "the only copy")["seq"] == 1, "the message was not stored")
    manifest = {key: cluster()[key] for key in ("apiVersion", "kind")}
    manifest |= {"metadata": {"name": NAME}, "spec": cluster()["spec"] | {"storage": {"wal": {}}}}
    planned = kubectl("headwater", "plan", "-f", "-", "-n", space, stdin=json.dumps(manifest))[0]
    expect(planned.count("restart each pod") == 2 and "again, to move its WAL" in planned, planned)

    # The finalizer interrupts the first recreation of the StatefulSet, which a later reconcile must finish.
    patch(CLUSTERS, {"spec": {"rollout": {"paused": True}}})
    pods.until("the pause is seen", lambda: says("Recovered", "True"))
    kubectl("rollout", "restart", f"statefulset/{NAME}", "-n", space)
    patch("statefulset", {"metadata": {"finalizers": ["example.com/hold"]}})
    patch(CLUSTERS, {"spec": {"rollout": {"paused": None}, "storage": {"wal": {}}}})
    pods.until("the finalizer is named", lambda: says("ReconcileFailed", "True", "example.com/hold"))
    expect(cluster()["status"]["rollout"]["walVolume"] == "Mounting", cluster()["status"])
    created = [dict(pods.uids)]
    patch("statefulset", {"metadata": {"finalizers": None}})

    def is_complete() -> bool:
        created.append(dict(pods.uids))
        return says("RolloutComplete", "True")

    pods.until("both rolls have ended", is_complete, 240)
    starts = [len({seen[name] for seen in created if name in seen}) for name in created[0]]
    expect(starts == [3, 3, 3], f"the plan said two restarts of each pod, and they started {starts} times")
    expect(not any((node.store / "wal").exists() for node in pods.nodes[:3]), "a WAL is still in its store")
    expect(request("$JS.API.STREAM.INFO.one")["state"]["messages"] == 1, "the message is gone")
    template = get("statefulset", NAME, space)["spec"]["template"]
    expect(RESTARTED_AT in template["metadata"]["annotations"], "the annotation of the restart is gone")
    expect(not get("statefulset", f"{NAME}-recreating", space), "the standby remains")
    refusal = patch(CLUSTERS, {"spec": {"storage": {"wal": None}}}, ok=False)
    expect("can be removed only while" in refusal, refusal)
    kubectl("delete", CLUSTERS, NAME, "-n", space)
    pods.stop()
