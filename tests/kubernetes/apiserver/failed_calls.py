"""API calls that fail or hang. Each shows in the status of its object, which converges once the fault is gone."""

import contextlib
import itertools
import json
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from cases import IS_LONG, create, external, shard
from environments import api_port, kubeconfig, other_operator
from faulty_api import INJECTED, REPORT, Call, Fault, FaultyApi, History
from harness import World
from kinds import manifest, resource, typed_case
from lib.kube import TIMEOUT, condition, get, kubectl
from lib.waiting import Failed, expect, wait_until
from relay import serving
from single_pod import create_namespace, single_pod
from users_cluster import declare, secret

KINDS = ["StreamCluster", "Stream", "KeyValue", "ObjectStore", "Consumer", "Account", "User", "Backup", "Restore"]
VOLUME = {"persistentVolumeClaim": {"claimName": "backups"}}
FAULTS: tuple[Fault, ...] = (500, "hang")
# Ends the calls that hang. This is a StreamCluster's default. Its first reconcile makes about 30 calls in a row, and
# never finishes if they take longer, as they can beside the other shards.
RECONCILE_TIMEOUT = 20
NUMBERS = itertools.count()

shard("retry")


@dataclass
class Rig:
    world: World
    api: FaultyApi
    history: History

    def versions(self, space: str, kind: str, name: str) -> list[Any]:
        return list(self.history.versions[space, kind, name])

    def failures(self, space: str, kind: str, name: str, start: int = 0) -> list[str]:
        """The messages that ReconcileFailed has had, from that version on."""
        found = [condition(version, "ReconcileFailed") for version in self.versions(space, kind, name)[start:]]
        return [message for status, _, message in found if status == "True"]

    def is_at(self, space: str, kind: str, name: str, goal: tuple[str, str] | None) -> bool:
        """Whether the object has no failure, and `goal` is one of its conditions with a part of its text."""
        last = (self.versions(space, kind, name) or [{}])[-1]
        if not last or not goal:
            return last is None and not goal
        found = condition(last, goal[0])
        expect(goal[1] in str(found) and not condition(last, "ReconcileFailed")[0], f"{kind} has {last['status']}")
        return bool(last["status"].get("observedGeneration") == last["metadata"]["generation"])

    def reaches(self, space: str, kind: str, name: str, goal: tuple[str, str] | None = ("Ready", "Available")) -> None:
        wait_until(TIMEOUT, f"{kind} {space}/{name} reaches {goal}", partial(self.is_at, space, kind, name, goal))


@contextlib.contextmanager
def rigged(world: World) -> Iterator[Rig]:
    api = FaultyApi(api_port(world))
    token = json.loads(Path(str(world.operator_kubeconfig)).read_text())["users"][0]["user"]["token"]
    flags = ("--http=127.0.0.1:0", "--lease-namespace=default", f"--reconcile-timeout-seconds={RECONCILE_TIMEOUT}")
    with (
        serving(api.handle) as port,
        other_operator(world, kubeconfig(world, server=f"http://127.0.0.1:{port}"), *flags),
    ):
        yield Rig(world, api, History(port, token, KINDS))


@dataclass
class Change:
    """A change to one object, for which the operator makes some calls."""

    kind: str
    # The call that the short form fails.
    call: Call
    # SPACE stands for the namespace, which makes names on the shared nodes unique.
    spec: dict[str, Any] = field(default_factory=dict)
    # None: the object is deleted.
    goal: tuple[str, str] | None = ("Ready", "Available")
    # The spec and goal of the object before the change, if it exists by then.
    before: tuple[dict[str, Any], tuple[str, str]] | None = None

    def declare(self, space: str, name: str, spec: dict[str, Any]) -> None:
        declare(self.kind, name, space=space, **json.loads(json.dumps(spec).replace("SPACE", space)))

    def causes(self, call: Call) -> bool:
        """False for a call that only happens to be made in the same namespace, or only in some runs."""
        if call in (REPORT, Call("patch", "events")):  # An event is patched when it repeats.
            return False
        if self.kind in ("Account", "User"):
            secrets = ("headwater-auth-file", "headwater-password-key", "it-nats")
            return call.plural == f"{self.kind.lower()}s" or (call.plural == "secrets" and call.name in secrets)
        # The cluster's own reconciles and its observer run at any time.
        of_cluster = (Call("get", "secrets", "headwater-admin"), Call("patch", "streamclusters", "headwater", "status"))
        return self.kind == "StreamCluster" or call not in of_cluster


def changes(world: World) -> list[Change]:
    """Every kind but Account and User, which need a cluster of pods."""
    deletes, starting, pending = {"deletionPolicy": "Delete"}, ("Ready", "Starting"), ("Ready", "Pending")
    stream = {"name": "SPACE", "subjects": ["SPACE"], "replicas": 1, **deletes}
    bucket = {"bucket": "SPACE", "replicas": 1, **deletes}
    schedule = {"storage": VOLUME, "schedule": "0 0 31 2 *"}
    small, large = ({"replicas": 1, "storage": {"size": size}} for size in ("1Gi", "2Gi"))
    growth = Call("patch", "persistentvolumeclaims", "data-it-0")
    return [
        Change("StreamCluster", Call("patch", "statefulsets", "it"), small, starting),
        Change("StreamCluster", Call("get", "secrets", "headwater-admin"), external(world)["spec"]),
        # Kubernetes refuses to expand a volume without a StorageClass, which proves that it was asked.
        Change("StreamCluster", growth, large, ("Stalled", "cannot grow"), (small, starting)),
        Change("Stream", Call("list", "restores"), stream),
        Change("Stream", Call("patch", "streams", "it"), goal=None, before=(stream, ("Ready", "Available"))),
        Change("KeyValue", Call("patch", "keyvalues", "it"), bucket),
        Change("ObjectStore", Call("create", "events"), bucket),
        Change("Consumer", Call("patch", "consumers", "it", "status"), {"streamName": "RETRY", "durableName": "SPACE"}),
        Change("Backup", Call("list", "jobs"), {"storage": VOLUME}, pending),
        Change("Backup", Call("patch", "cronjobs", "it-backup"), schedule, ("Ready", "Scheduled")),
        Change("Restore", Call("patch", "jobs", "it-restore"), {"storage": VOLUME}, pending),
    ]


def attempt(rig: Rig, change: Change, space: str, name: str, faults: dict[Call, Fault]) -> set[Call]:
    """Makes the change under at most one fault. Returns the calls that it took."""
    api, it = rig.api, (space, change.kind, name)
    start = len(rig.versions(*it))
    of_cluster = len(rig.versions(space, "StreamCluster", "headwater"))

    def is_shown(call: Call, fault: Fault) -> bool:
        # The call may follow the status that reaches the goal, or belong to the next reconcile.
        expect(api.hits[space], f"the call was not made; these were: {sorted(set(api.calls[space]))}")
        messages = rig.failures(*it, start)
        is_own = call == change.call
        if not is_own:
            # The cluster's reconciles run in the same namespace.
            messages += rig.failures(space, "StreamCluster", "headwater", of_cluster)
        if any(call.is_named_in(text) and ("timed out" if fault == "hang" else INJECTED) in text for text in messages):
            return True
        # A deleted object has no status for its last event.
        is_moot = not change.goal and call.plural == "events"
        expect(is_moot, f"after {len(api.hits[space])} faults the status said {messages}")
        return len(rig.versions(*it)) > start and rig.is_at(*it, change.goal)

    api.calls[space], api.hits[space], api.faults[space] = [], [], faults
    try:
        if change.goal:
            change.declare(space, name, change.spec)
        else:
            kubectl("delete", resource(change.kind), name, "-n", space, "--wait=false")
        for call, fault in faults.items():
            wait_until(TIMEOUT + RECONCILE_TIMEOUT, "the failure shows", partial(is_shown, call, fault))
    finally:
        api.faults[space] = {}
    wait_until(TIMEOUT, "the change is seen", lambda: len(rig.versions(*it)) > start)
    rig.reaches(*it, change.goal)
    return set(filter(change.causes, api.calls[space]))


def volume(space: str) -> Any:
    """A PersistentVolume that is reserved for the first pod."""
    claim = {"namespace": space, "name": "data-it-0"}
    spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
    metadata = {"name": space}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": {**spec, "claimRef": claim}}


def attempt_alone(rig: Rig, change: Change, faults: dict[Call, Fault]) -> set[Call]:
    """In a new namespace."""
    space = f"retry-{next(NUMBERS)}"
    clusters = (
        []
        if change.kind == "StreamCluster"
        else [manifest("StreamCluster", "headwater", **external(rig.world)["spec"])]
    )
    has_pod = change.kind == "StreamCluster" and "external" not in change.spec
    create_namespace(rig.world, space, *clusters, *([volume(space)] if has_pod and change.before else []))
    try:
        if clusters:
            rig.reaches(space, "StreamCluster", "headwater")
        if change.before:
            change.declare(space, "it", change.before[0])
            rig.reaches(space, change.kind, "it", change.before[1])
        if has_pod and change.before:
            wait_until(TIMEOUT, "the PVC is bound", lambda: "Bound" in str(get("pvc", "data-it-0", space)))
        calls = attempt(rig, change, space, "it", faults)
        if has_pod:
            wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "it-0", space))
        return calls
    finally:
        # The object first, so that its data is deleted too.
        for kind, name in ((change.kind, "it"), *(("StreamCluster", "headwater") for _ in clusters)):
            kubectl("delete", resource(kind), name, "-n", space, "--ignore-not-found")


def problem(change: Change, faults: dict[Call, Fault], run: Callable[[], object]) -> list[str]:
    try:
        run()
    except Failed as failed:
        return [f"{change.kind} with {faults}: {failed}"]
    return []


def fail_access_calls(rig: Rig, kind: str) -> tuple[int, list[str]]:
    """All Accounts and Users of a cluster share a pass, so these attempts run one after another."""
    space = f"retry-{kind.lower()}s"
    own = Call("create", "secrets", "it-nats") if kind == "User" else Call("update", "secrets", "headwater-auth-file")
    change = Change(kind, own)

    def is_in_file() -> bool:
        return bool(re.search(r"\bit\b", secret("headwater-auth-file", space)["auth.toml"]))

    def run(faults: dict[Call, Fault]) -> set[Call]:
        wait_until(TIMEOUT, "the last attempt's object has left the auth file", lambda: not is_in_file())
        try:
            calls = attempt(rig, change, space, "it", faults)
            expect(is_in_file(), "it is not in the auth file")
            expect(kind != "User" or secret("it-nats", space)["password"], "the Secret has no password")
            return calls
        finally:
            kubectl("delete", f"{resource(kind)}/it", "secret/it-nats", "-n", space, "--ignore-not-found")

    with single_pod(rig.world, space):
        trials: list[dict[Call, Fault]] = [{own: "hang" if kind == "User" else 500}]
        if IS_LONG:
            trials = [{call: fault} for call in sorted(run({})) for fault in FAULTS]
        return len(trials), [text for faults in trials for text in problem(change, faults, partial(run, faults))]


def an_outage_is_quiet(rig: Rig) -> None:
    """While its pods or token cannot be read, a cluster stays Ready, and its status is not written again and again."""
    space, api = "retry-steady", rig.api
    it = (space, "StreamCluster", "headwater")

    def fail(number: int, faults: dict[Call, Fault], times: int, shown_as: str = "") -> None:
        api.hits[space], api.faults[space] = [], faults
        kubectl("annotate", "--overwrite", "pod", "headwater-0", "-n", space, f"poke={number}")
        call = next(iter(faults))
        if shown_as:
            # The reconcile of Accounts and Users makes the same call, and may meet the fault first.
            wait_until(TIMEOUT, "the failure shows", lambda: any(shown_as in text for text in rig.failures(*it, start)))
            api.hits[space] = []
        wait_until(TIMEOUT, f"{call} is retried", lambda: api.hits[space].count(call) >= times)
        api.faults[space] = {}

    with single_pod(rig.world, space):
        rig.reaches(*it)
        start = len(rig.versions(*it))
        pods = Call("list", "pods")
        fail(0, {Call("get", "statefulsets", "headwater"): 409}, 2)
        # The report of a failure can fail too.
        fail(1, {pods: 500, REPORT: 500}, 2)
        # A machine that is overloaded may cause timeouts.
        shown = [text for text in rig.failures(*it, start) if "status 409" in text]
        expect(not shown, f"a race is reported: {shown}")
        fail(2, {Call("get", "secrets", "headwater-admin"): 500}, 3, shown_as="get Secret headwater-admin")
        rig.reaches(*it)
        shown = [text for text in rig.failures(*it, start) if text.startswith("get Secret headwater-admin")]
        expect(len(shown) == 1, f"repeated failures are to be written once: {shown}")
        states = {(condition(each, "Ready")[0], condition(each, "Stalled")[0]) for each in rig.versions(*it)[start:]}
        expect(states == {("True", "False")}, f"Ready and Stalled were {states}")


@typed_case
def a_failed_call_shows_and_is_retried(world: World) -> Any:
    """a call that fails or hangs shows on its object, which then converges; the long form tries every call both ways"""
    create(world, "RETRY")
    every = changes(world)
    with rigged(world) as rig, ThreadPoolExecutor(3) as sites, ThreadPoolExecutor(8) as pool:
        of_access = [sites.submit(fail_access_calls, rig, kind) for kind in ("Account", "User")]
        steady = sites.submit(an_outage_is_quiet, rig)
        trials = [(change, {change.call: FAULTS[(n + 1) % 2]}) for n, change in enumerate(every)]
        if IS_LONG:
            recorded = list(pool.map(lambda change: attempt_alone(rig, change, {}), every))
            trials = [
                (change, {call: fault})
                for change, calls in zip(every, recorded, strict=True)
                # Growing a volume repeats the calls of creating its cluster.
                for call in sorted(calls | {change.call})
                if not (change.before and change.goal) or call.plural == "persistentvolumeclaims"
                for fault in FAULTS
            ]
        found = pool.map(lambda trial: problem(trial[0], trial[1], partial(attempt_alone, rig, *trial)), trials)
        results = [(len(trials), list(itertools.chain(*found))), *(each.result() for each in of_access)]
        problems = [text for _, texts in results for text in texts]
        expect(not problems, "\n  ".join(problems))
        steady.result()
    return f"{sum(count for count, _ in results)} faults"
