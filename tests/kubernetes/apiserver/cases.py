"""The cases of the API-server tier, in the order in which they run: each builds on the world that the earlier ones
of its shard left. Shards run in parallel, each with its own control plane, nodes and operator."""

import ipaddress
import json
import os
import re
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from lib.kube_console import check_console
from harness import BEFORE_RESYNC, Node, apply, helm_template, with_ports
from lib.kube import TIMEOUT, Watch, condition, get, kubectl, told
from lib.programs import ROOT
from lib.waiting import Failed, expect, wait_until
from manifests import REFUSED, REFUSED_CHANGES, REFUSED_CLUSTER_CHANGES, cluster, pods, stream

CASES = []
# The shard whose cases install everything themselves. The others start from `prepare`.
FIRST_SHARD = current_shard = "streams"
# `make soak` says so: some cases have a long form.
IS_LONG = "HEADWATER_LONG" in os.environ

STREAMS = "streams.headwater.dev"
CLUSTERS = "streamclusters.headwater.dev"


def shard(name):
    """Assigns the cases that follow to this shard."""
    global current_shard
    current_shard = name


def case(function):
    """Registers a case; its doc string is what the report prints."""
    function.shard = current_shard
    CASES.append(function)
    return function


def long_case(function):
    """Registers a case in the long form only."""
    return case(function) if IS_LONG else function


# ---------------------------------------------------------------- helpers

def nats(world, *args, stdin=None, ok=True):
    servers = ",".join(f"nats://127.0.0.1:{node.listen}" for node in world.nodes if node.process.running())
    run = subprocess.run(["nats", "--server", servers, "--timeout", "5s", *args], input=stdin,
                         capture_output=True, text=True, timeout=60)
    if ok and run.returncode:
        raise Failed(f"nats {' '.join(args)}: {run.stderr.strip() or run.stdout.strip()}")
    return run.stdout


def js(world, subject, body=None):
    """One JetStream API request, asked again while there is no responder or no leader."""
    def ask():
        text = nats(world, "request", "--raw", f"$JS.API.{subject}", json.dumps(body) if body is not None else "", ok=False)
        try:
            return json.loads(text)
        except ValueError:
            raise Failed(f"{subject} answered {text!r}")
    return wait_until(TIMEOUT, f"$JS.API.{subject} answers", ask)


def stream_info(world, name):
    """The stream as JetStream shows it, or None."""
    answer = js(world, f"STREAM.INFO.{name}")
    if "error" in answer:
        expect(answer["error"].get("err_code") == 10059, f"STREAM.INFO.{name}: {answer['error']}")
        return None
    return answer


def create(world, name, **config):
    answer = js(world, f"STREAM.CREATE.{name}", {"name": name, "subjects": [name.lower()], "storage": "file", **config})
    expect("error" not in answer, f"STREAM.CREATE.{name}: {answer.get('error')}")
    return answer


def publish(world, subject, count):
    nats(world, "publish", subject, "message {{Count}}", "--count", str(count), "--jetstream", "--quiet")


def is_condition(kind, name, type_, status, reason=None, namespace="default", contains=()):
    """A probe for wait_until: the condition has this status, this reason, and these texts in its message."""
    def probe():
        found = condition(get(kind, name, namespace), type_)
        if found[0] != status or (reason and found[1] != reason) or any(text not in found[2] for text in contains):
            raise Failed(f"{type_} of {name} is {found}")
        return True
    return probe


def ready(name, namespace="default", seconds=TIMEOUT):
    wait_until(seconds, f"{name} is Ready", is_condition(STREAMS, name, "Ready", "True", namespace=namespace))


def settled(name, namespace="default", seconds=TIMEOUT):
    current(name, namespace)
    ready(name, namespace, seconds)
    for type_, status in (("Reconciling", "False"), ("DurabilityInSync", "True"), ("Recovered", "True")):
        wait_until(seconds, f"{type_} of {name} is {status}", is_condition(STREAMS, name, type_, status, namespace=namespace))


def current(name, namespace="default"):
    """The object, once its status speaks of its newest generation."""
    def probe():
        found = get(STREAMS, name, namespace)
        return found if found["status"].get("observedGeneration") == found["metadata"]["generation"] else None
    return wait_until(TIMEOUT, f"status of {name} follows its generation", probe)


def lease():
    return get("lease", "headwater-operator")["spec"]


def replicas(found):
    return {entry["node"]: entry for entry in found["status"].get("replicas", [])}


def effective(found):
    """allowAsyncFlush as it is in force on each replica that is known."""
    return {node: entry["effective"]["allowAsyncFlush"]
            for node, entry in replicas(found).items() if entry.get("effective")}


def patch(name, spec, namespace="default"):
    kubectl("patch", STREAMS, name, "-n", namespace, "--type=merge", "-p", json.dumps({"spec": spec}))


def patch_refused(name, spec, text):
    """A change that the API server must refuse, with this text."""
    _, err = kubectl("patch", STREAMS, name, "--type=merge", "-p", json.dumps({"spec": spec}), ok=False)
    expect(text in err, f"{spec}: {text!r} is not in {err.strip()!r}")


def external(world, name="headwater", nodes=None):
    nodes = world.nodes if nodes is None else nodes
    manifest = cluster(name, clientURL=f"nats://127.0.0.1:{world.nodes[0].listen}", adminURLs=[n.url() for n in nodes])
    manifest["spec"]["external"]["adminTokenSecretRef"] = {"name": "headwater-admin"}
    return manifest


def token_secret(world, namespace="default", token=None):
    kubectl("create", "secret", "generic", "headwater-admin", "-n", namespace, f"--from-literal=token={token or world.token}")


def prepare(world):
    """Installs the CRDs, an operator, the cluster and the orders stream."""
    crds_install_without_a_warning(world)
    world.grant_operator()
    world.operator = world.start_operator()
    the_examples_become_ready(world)
    settled("orders")


# ---------------------------------------------------------------- kinds

@case
def crds_install_without_a_warning(world):
    """the CRDs install under strict validation without a warning"""
    files = sorted((ROOT / "crds/yaml").glob("*.yaml"))
    expect(len(files) == 9, f"nine files in crds/yaml, found {files}")
    _, err = kubectl("apply", "--server-side", "--validate=strict", "-f", ROOT / "crds/yaml")
    expect("Warning" not in err, err)
    for name in (STREAMS, CLUSTERS):
        wait_until(TIMEOUT, f"{name} is established", is_condition("crd", name, "Established", "True"))
        # Non-structural parts show up here and not as a warning.
        expect(condition(get("crd", name), "NonStructuralSchema")[0] in (None, "False"), f"{name} is not structural")


@case
def operator_prints_the_same_crds(world):
    """`headwater-operator crds` prints what crds/yaml holds"""
    printed = subprocess.run([world.operator_binary, "crds"], capture_output=True, text=True, check=True).stdout
    out, err = kubectl("diff", "--server-side", "-f", "-", stdin=printed)
    expect(not out.strip() and "Warning" not in err, f"differs: {out}{err}")


@case
def bad_manifests_are_refused_with_the_field(world):
    """bad manifests are refused, and the message names the field; the short form tries every fourth"""
    step = 1 if IS_LONG else 4
    with ThreadPoolExecutor(4) as pool:
        wrong = [text for text in pool.map(refused, REFUSED[::step]) if text]
        changes = [(STREAMS, stream, row) for row in REFUSED_CHANGES] + [(CLUSTERS, pods, row) for row in REFUSED_CLUSTER_CHANGES]
        wrong += [text for text in pool.map(refused_change, enumerate(changes[::step])) if text]
    expect(not wrong, "\n  ".join([f"{len(wrong)} are not refused as expected:", *wrong]))


def refused(row):
    """What is wrong with the refusal of a manifest, None when nothing is."""
    what, manifest, text = row
    try:
        _, err = apply(manifest, ok=False)
    except Failed as failed:
        return f"{what}: {failed}"
    return None if text in err else f"{what}: {text!r} is not in {err.strip()!r}"


def refused_change(row):
    """The same for a change of an object."""
    number, (kind, make, (what, before, after, text)) = row
    name = f"change-{number}"
    try:
        kubectl("create", "-f", "-", stdin=json.dumps(make(name, **before)))
        _, err = kubectl("replace", "-f", "-", stdin=json.dumps(make(name, **after)), ok=False)
    except Failed as failed:
        return f"{what}: {failed}"
    kubectl("delete", kind, name)
    return None if text in err else f"{what}: {text!r} is not in {err.strip()!r}"


@case
def an_unseen_object_is_not_done(world):
    """an object that no operator has seen says Ready=Unknown, not nothing"""
    apply(stream("unseen"))
    expect(condition(get(STREAMS, "unseen"), "Ready")[:2] == ("Unknown", "NotReconciled"), "no default status")
    kubectl("delete", STREAMS, "unseen")


@case
def an_empty_spec_takes_back_what_was_applied(world):
    """an empty spec, applied by the server after a full one, takes everything back, as a rollback with helm does"""
    for full in (stream("emptied", subjects=["emptied"]), {**cluster("emptied"), "spec": {"config": {"maxPayload": "2Mi"}}}):
        apply(full, server_side=True)
        apply({**full, "spec": {}}, server_side=True)
        found = get(STREAMS if full["kind"] == "Stream" else CLUSTERS, "emptied")["spec"]
        expect(found.keys() <= {"clusterRef"}, f"{full['kind']}: {found}")
        kubectl("delete", full["kind"], "emptied")


# ---------------------------------------------------------------- the operator's own life

@case
def bad_flags_are_all_reported(world):
    """bad flags are reported all at once, with exit code 2"""
    run = subprocess.run([world.operator_binary, "run", "--namespace", "Not_Valid", "--http", "nowhere", "--lease-namespace", "-"],
                         capture_output=True, text=True)
    expect(run.returncode == 2, f"exit code {run.returncode}")
    for flag in ("--namespace", "--http", "--lease-namespace"):
        expect(flag in run.stderr, f"{flag} is not in {run.stderr!r}")


@case
def an_old_fence_is_refused(world):
    """nodes take no change from who was overtaken, however late it comes"""
    node = world.nodes[0]

    def fence(holder, ttl_ms):
        return wait_until(TIMEOUT, f"a fence for {holder}", lambda: node.post("/v1/fence", {"holder": holder, "ttl_ms": ttl_ms})[1].get("number"))
    old = fence("first", 100)
    new = fence("second", 1000)
    expect(new > old, f"{new} after {old}")
    late = node.post("/v1/maintenance", {"ttl_ms": 1000, "fence": old})
    expect(late[0] == 409 and "stale_fence" in json.dumps(late[1]), f"{late}")


@case
def one_leader_and_a_ready_standby(world):
    """with the chart's own rights, of two operators one leads; both are ready; SIGTERM releases the lease and the standby takes over"""
    world.grant_operator()
    first = world.start_operator()
    wait_until(TIMEOUT, "the first operator leads", lambda: (get("lease", "headwater-operator") or {}).get("spec", {}).get("holderIdentity"))
    held = lease()
    second = world.start_operator()
    for operator in (first, second):
        wait_until(TIMEOUT, f"{operator.log.name} is ready", lambda: world.http(operator.port, "/readyz") == "ok\n")
    wait_until(TIMEOUT, "the first has the leader metric", lambda: "headwater_operator_leader 1" in world.http(first.port, "/metrics"))
    expect("headwater_operator_leader 0" in world.http(second.port, "/metrics"), "the second claims to lead")
    with Watch("lease", "headwater-operator") as watch:
        expect(first.stop() == 0, f"SIGTERM did not end in exit code 0: {first.tail()}")
        wait_until(TIMEOUT, "the lease is released, not left to expire", lambda: any(not each["spec"].get("holderIdentity") for each in watch.seen()))
    taken = wait_until(TIMEOUT, "the standby leads", lambda: lease() if lease()["holderIdentity"] not in ("", held["holderIdentity"]) else None)
    expect(taken["leaseTransitions"] > held["leaseTransitions"], f"leaseTransitions did not grow: {held} {taken}")
    world.operator = second


# ---------------------------------------------------------------- a stream from the examples

@case
def a_missing_cluster_is_named_and_heals(world):
    """without its cluster a stream says ClusterNotFound with cluster, namespace and remedy, and heals when it appears"""
    kubectl("create", "namespace", "lonely")
    apply({**stream("early", replicas=3), "metadata": {"name": "early", "namespace": "lonely"}})
    wait_until(TIMEOUT, "Ready=False/ClusterNotFound", is_condition(
        STREAMS, "early", "Ready", "False", "ClusterNotFound", "lonely", ("headwater", "lonely", "StreamCluster")))
    token_secret(world, "lonely")
    manifest = external(world)
    manifest["metadata"]["namespace"] = "lonely"
    apply(manifest)
    ready("early", "lonely")


@case
def the_examples_become_ready(world):
    """the external cluster and the orders stream of examples/ become Ready"""
    token_secret(world)
    text = with_ports((ROOT / "examples/external-cluster.yaml").read_text(),
                      [world.nodes[0].listen, *(node.http for node in world.nodes)])
    apply(text)
    name = re.search(r"(?m)^  name: (\S+)", text).group(1)
    kubectl("patch", CLUSTERS, name, "--type=merge", "-p", json.dumps(
        {"spec": {"external": {"adminTokenSecretRef": {"name": "headwater-admin"}}}}))
    kubectl("wait", "--for=condition=Ready", f"{CLUSTERS}/{name}", f"--timeout={TIMEOUT}s")
    begun = time.monotonic()
    kubectl("apply", "--validate=strict", "-f", ROOT / "examples/orders.yaml")
    kubectl("wait", "--for=condition=Ready", f"{STREAMS}/orders", f"--timeout={TIMEOUT}s")
    seconds = time.monotonic() - begun
    return f"apply to Ready {seconds:.2f} s"


@case
def the_columns_are_filled(world):
    """`kubectl get` shows the columns, filled"""
    settled("orders")
    out, _ = kubectl("get", STREAMS, "orders")
    head, row = (line.split() for line in out.splitlines()[:2])
    expect(head == ["NAME", "READY", "STATUS", "FLUSH", "SYNC-MODE", "LEADER", "PERSISTLAG", "READY-REPLICAS", "MESSAGES", "BYTES", "CONSUMERS", "AGE"], f"columns {head}")
    expect(row[:3] == ["orders", "True", "Available"] and row[5] in {n.name for n in world.nodes} and row[6].isdigit(), f"row {row}")
    out, _ = kubectl("get", STREAMS, "-o", "wide")
    expect("NAME-ON-SERVER" in out and "SUBJECTS" in out, out)
    out, _ = kubectl("get", CLUSTERS)
    expect("3/3" in out and "True" in out, out)
    out, _ = kubectl("get", STREAMS, "--field-selector", "spec.clusterRef.name=headwater")
    expect("orders" in out, f"the field selector finds nothing: {out}")


@case
def the_status_shows_every_replica(world):
    """status shows each replica's indexes, phase, snapshot and durability"""
    found = current("orders")
    publish(world, found["spec"]["subjects"][0].replace(">", "new"), 100)
    info = stream_info(world, found["status"]["name"])
    expect(info["state"]["messages"] == 100, f"100 messages, found {info['state']}")
    expect(set(replicas(found)) == {node.name for node in world.nodes}, f"replicas {replicas(found)}")
    for node, entry in replicas(found).items():
        expect(entry["phase"] == "Recovered", f"{node}: {entry}")
        for field in ("role", "appliedIndex", "persistedIndex", "effective", "bootId", "observedAt"):
            expect(field in entry, f"{node} has no {field}: {entry}")
    expect([e["role"] for e in replicas(found).values()].count("Leader") == 1, "not one leader")


NACK = """
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {name: clicks}
spec: {name: CLICKS, subjects: [clicks], replicas: 3, maxAge: 24h, preventDelete: true, servers: ['nats://nats:4222']}
"""


@case
def the_plugin_tells_hands_over_and_converts(world):
    """`kubectl headwater` tells what is awaited, hands leadership over, and what it converts is a valid manifest"""
    settled("orders")
    told_status = kubectl("headwater", "status")[0]
    expect("headwater" in told_status and re.search(r"(?m)^orders .* 3/3 ", told_status), told_status)
    expect("3 of 3 replicas have recovered" in kubectl("headwater", "recovery", "orders")[0], "not all have recovered")
    leader = get(STREAMS, "orders")["status"]["leader"]
    heir = next(node.name for node in world.nodes if node.name != leader)
    recovery = json.loads(kubectl("headwater", "recovery", "orders", "--json")[0])
    expect(recovery["recovered"] and len(recovery["items"][0]["replicas"]) == 3, f"{recovery}")
    transfer = json.loads(kubectl("headwater", "transfer-leader", "orders", "--to", heir, "--json")[0])
    expect(transfer["to"] == heir, f"{transfer}")
    name = get(STREAMS, "orders")["status"]["name"]
    wait_until(TIMEOUT, f"{heir} leads", lambda: stream_info(world, name)["cluster"]["leader"] == heir)
    wait_until(TIMEOUT, "nothing is blocked", lambda: "nothing is blocked" in kubectl("headwater", "why-blocked")[0])
    for flag in ("--dry-run", "--pause"):
        refused = kubectl("headwater", "roll", flag, ok=False)[1]
        expect("is external" in refused, refused)
    nobody = kubectl("headwater", "status", "-n", "kube-system")[0]
    expect("no StreamCluster and no Stream in namespace kube-system" in nobody, nobody)
    converted, warnings = kubectl("headwater", "convert", "-", stdin=NACK)
    expect("spec.storage" in warnings and "deletionPolicy: Retain" in converted, warnings + converted)
    kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", stdin=converted)


@case
def the_plugin_opens_the_console(world):
    """`kubectl headwater console` relays the console and nothing else"""
    check_console()


@case
def every_condition_can_be_waited_for(world):
    """`kubectl wait` works for each condition of streams and clusters"""
    for kind, name, true, false in (
            (STREAMS, "orders", ("Ready", "ConfigSynced", "Recovered", "DurabilityInSync"), ("Reconciling", "Stalled")),
            (CLUSTERS, "headwater", ("Ready",), ("Reconciling", "Stalled"))):
        for wanted in (*true, *(f"{type_}=false" for type_ in false)):
            kubectl("wait", f"--for=condition={wanted}", f"{kind}/{name}", f"--timeout={TIMEOUT}s")


@case
def a_stream_at_rest_is_not_written(world):
    """a stream at rest is not written, and an annotation does not start a storm"""
    settled("orders")
    kubectl("annotate", STREAMS, "orders", "example.com/note=unknown")
    time.sleep(2)
    versions = set()
    for _ in range(16):
        versions.add(get(STREAMS, "orders")["metadata"]["resourceVersion"])
        time.sleep(0.5)
    # Numbers that still changed at the beginning may have come due.
    expect(len(versions) <= 2, f"{len(versions)} writes in 8 s")
    out, _ = kubectl("get", STREAMS, "orders", "--show-managed-fields", "-o", "json")
    ours = [entry for entry in json.loads(out)["metadata"]["managedFields"] if entry["manager"] == "headwater-operator"]
    expect(len(ours) == 1 and ours[0]["operation"] == "Apply", f"one applied status of ours, found {len(ours)}")
    metrics = world.http(world.operator.port, "/metrics")
    expect('headwater_operator_reconciles_total{kind="stream",outcome="settled"}' in metrics, f"metrics: {metrics}")


@case
def replicas_come_and_go(world):
    """the number of replicas of a stream with messages changes both ways, and status follows; too many wait for nodes"""
    apply(stream("sized", name="SIZED", subjects=["sized"]))
    settled("sized")
    publish(world, "sized", 20)
    for count in (3, 1, 2):
        patch("sized", {"replicas": count})
        wait_until(TIMEOUT, f"{count} replicas", lambda: len(current("sized")["status"].get("replicas", [])) == count)
        settled("sized")
        info = stream_info(world, "SIZED")
        found = (info["config"]["num_replicas"], info["state"]["messages"])
        expect(found == (count, 20), f"{found} replicas and messages")
    patch("sized", {"replicas": 5})
    wait_until(TIMEOUT, "too few nodes", lambda: "5 replicas need 5 nodes" in json.dumps(current("sized")["status"]["conditions"]))
    ready("sized", seconds=1)
    patch("sized", {"replicas": 2})
    settled("sized")
    apply(stream("large", name="LARGE", replicas=5))
    wait_until(TIMEOUT, "too few nodes", is_condition(STREAMS, "large", "Ready", "False", contains=("5 replicas need 5 nodes",)))
    patch("large", {"replicas": 3})
    settled("large")
    kubectl("delete", STREAMS, "sized", "large")


# ---------------------------------------------------------------- durability changes

SYNC_MODES = ["always", "interval", "noWait"]


def no_stronger(promise, durability):
    """Whether keeping `promise` takes no more than what is in force at one replica."""
    return SYNC_MODES.index(promise["syncMode"]) >= SYNC_MODES.index(durability["syncMode"]) \
        and promise["allowAsyncFlush"] >= durability["allowAsyncFlush"]


def in_force(found):
    """Each replica's effective durability, where it is known."""
    return {node: entry["effective"] for node, entry in replicas(found).items() if entry.get("effective")}


def follow_flip(world, change, wanted):
    """Patches orders with `change`, follows every status written until all replicas have what is `wanted`, and judges them.

    The replicas move one at a time, the leader of the moment not at all; the stream serves all the while,
    and promises no more than its weakest replica has. Returns the seconds it took.
    """
    found = current("orders")
    publish(world, found["spec"]["subjects"][0].replace(">", "new"), 50)
    has = lambda durability: all(durability.get(key) == value for key, value in wanted.items())

    def arrived():
        now = current("orders")
        if condition(now, "DurabilityInSync")[0] != "True" or not all(map(has, in_force(now).values())):
            raise Failed(f"DurabilityInSync is {condition(now, 'DurabilityInSync')} with {in_force(now)}")
        return True
    begun = time.monotonic()
    with Watch(STREAMS, "orders") as watch:
        patch("orders", change)
        wait_until(TIMEOUT, f"all replicas have {wanted}", arrived)
        seconds = time.monotonic() - begun
        last = get(STREAMS, "orders")["metadata"]["resourceVersion"]
        seen = wait_until(TIMEOUT, "the watch has seen it", lambda: watch.until(last))
    moved = []
    for now in seen:
        done = frozenset(node for node, durability in in_force(now).items() if has(durability))
        expect(len(replicas(now)) == 3, f"three replicas, found {sorted(replicas(now))}")
        # Not Ready for as long as the new configuration is not yet the server's; the roll itself is not a reason to page.
        expect(condition(now, "Ready")[0] == "True" or condition(now, "Ready")[1] == "ConfigNotApplied" and not moved[1:],
               f"a flip on its way is not a reason to page: {condition(now, 'Ready')}")
        if not moved or moved[-1] != done:
            if moved:
                expect(moved[-1] < done and len(done - moved[-1]) == 1, f"not one replica at a time: {sorted(moved[-1])}, then {sorted(done)}")
                leader = now["status"]["leader"]
                expect(leader not in done - moved[-1], f"{leader} was moved while it led")
            moved.append(done)
        # Between the log's word that a replica has moved and that replica's own, the two differ for a moment.
        if len(in_force(now)) == 3 and " has not reported the change yet" not in condition(now, "DurabilityInSync")[2]:
            promise = now["status"]["promise"]
            expect(all(no_stronger(promise, durability) for durability in in_force(now).values()), f"promises {promise} with {in_force(now)}")
    expect(len(moved[0]) == 0 and len(moved[-1]) == 3, f"the watch did not see all of it: {[sorted(m) for m in moved]}")
    promise = seen[-1]["status"]["promise"]
    expect(has(promise), f"wanted {wanted}, promised {promise}")
    metadata = stream_info(world, found["status"]["name"])["config"]["metadata"]
    for key, name in (("allowAsyncFlush", "allow_async_flush"), ("syncMode", "sync_mode"), ("syncInterval", "sync_interval")):
        if key in wanted:
            shown = wanted[key] if isinstance(wanted[key], str) else json.dumps(wanted[key])
            expect(metadata.get(f"headwater.{name}") == (shown if wanted[key] is not None else None),
                   f"plain clients see {metadata} instead of {key} {wanted[key]}")
    settled("orders")
    return seconds


shard("durability")


@case
def a_flip_goes_replica_by_replica(world):
    """flipping allowAsyncFlush moves the replicas one at a time, the leader last, until DurabilityInSync"""
    wanted = not current("orders")["spec"].get("allowAsyncFlush", True)
    first = follow_flip(world, {"allowAsyncFlush": wanted}, {"allowAsyncFlush": wanted})
    second = follow_flip(world, {"allowAsyncFlush": not wanted}, {"allowAsyncFlush": not wanted})
    told("orders", "DurabilityStep", contains=("now uses async flush",))
    told("orders", "FlushDraining")
    told("orders", "FlushDrained")
    told("orders", "LeaderTransferred", contains=(" from ", " to "))
    return f"to {wanted} {first:.1f} s, back {second:.1f} s"


@case
def sync_modes_go_replica_by_replica(world):
    """syncMode goes from always to interval to noWait and back to always, followed in status replica by replica"""
    took = []
    for wanted in (
            {"syncMode": "interval", "syncInterval": "250ms"},
            {"syncMode": "noWait", "syncInterval": None},
            {"syncMode": "always", "syncInterval": None}):
        took.append(f"{wanted['syncMode']} {follow_flip(world, wanted, wanted):.1f} s")
        out, _ = kubectl("get", STREAMS, "orders")
        expect(out.splitlines()[1].split()[4] == wanted["syncMode"], f"the column SYNC says otherwise: {out}")
    return ", ".join(took)


@long_case
def mixed_changes_go_replica_by_replica(world):
    """a change that strengthens one promise and weakens another, and one of the interval alone, go the same way"""
    took = [f"{follow_flip(world, wanted, wanted):.1f} s" for wanted in (
        {"syncMode": "interval", "syncInterval": "250ms", "allowAsyncFlush": False},
        {"syncInterval": "2s"},
        {"syncMode": "always", "syncInterval": None, "allowAsyncFlush": True})]
    return ", ".join(took)


@case
def an_operator_killed_in_mid_roll_is_continued(world):
    """kill -9 of the operator in mid-roll: its successor finishes the roll"""
    found = current("orders")
    wanted = not found["spec"].get("allowAsyncFlush", True)
    patch("orders", {"allowAsyncFlush": wanted})
    wait_until(TIMEOUT, "a roll on its way or done", lambda: any(
        value == wanted for value in effective(get(STREAMS, "orders")).values()) or get(STREAMS, "orders")["status"].get("operation"))
    world.operator.kill()
    world.operator = world.start_operator()
    # The successor waits until the dead holder's lease has expired: 15 s.
    wait_until(15 + TIMEOUT, "DurabilityInSync", lambda: condition(current("orders"), "DurabilityInSync")[0] == "True"
               and set(effective(get(STREAMS, "orders")).values()) == {wanted})
    settled("orders")


@case
def a_missing_replica_blocks_the_roll(world):
    """with one node down its replica is Unknown and the roll waits, saying why; it goes on when the node is back"""
    found = current("orders")
    wanted = not found["spec"].get("allowAsyncFlush", True)
    if wanted:
        # Only tightening waits for everybody.
        patch("orders", {"allowAsyncFlush": True})
        settled("orders")
        wanted = False
    victim = next(node for node in world.nodes if node.name != current("orders")["status"]["leader"])
    victim.process.kill()
    wait_until(TIMEOUT, "the replica is Unknown", lambda: replicas(get(STREAMS, "orders"))[victim.name]["phase"] == "Unknown")
    patch("orders", {"allowAsyncFlush": wanted})
    wait_until(TIMEOUT, "the reason in status", is_condition(STREAMS, "orders", "DurabilityInSync", "False", contains=(victim.name,)))
    found = current("orders")
    expect(condition(found, "Ready")[0] == "True", f"two of three serve, yet {condition(found, 'Ready')}")
    expect(condition(found, "Reconciling")[0] == "True", f"{condition(found, 'Reconciling')}")
    wait_until(TIMEOUT, "the cluster counts two", lambda: get(CLUSTERS, "headwater")["status"].get("nodesReady") == "2/3")
    told("orders", "NodeUnreachable", "Warning", (victim.name,))
    told("orders", "RollBlocked", "Warning", (victim.name,))
    told("headwater", "NodeUnreachable", "Warning", ("does not answer",))
    time.sleep(3)
    done = {node for node, value in effective(get(STREAMS, "orders")).items() if value == wanted}
    expect(victim.name not in done and len(done) < 3, f"rolled although {victim.name} is missing: {done}")
    victim.start()
    wait_until(60, "DurabilityInSync after the node is back", lambda: condition(current("orders"), "DurabilityInSync")[0] == "True"
               and set(effective(get(STREAMS, "orders")).values()) == {wanted})
    settled("orders")
    told("orders", "NodeReachable", contains=(victim.name,))
    told("orders", "Recovered")


# ---------------------------------------------------------------- drift and adoption

@case
def drift_is_repaired(world):
    """a description edited with the nats CLI is put back, with an event"""
    found = current("orders")
    name = found["status"]["name"]
    want = stream_info(world, name)["config"].get("description", "")
    nats(world, "stream", "edit", name, "--description", "edited by hand", "--force")
    # The event shows that the edit took effect; reading it back would race with the repair.
    told("orders", "DriftCorrected", contains=("description",))
    wait_until(TIMEOUT, "the description is back", lambda: stream_info(world, name)["config"].get("description", "") == want)
    settled("orders")


@case
def describe_reads_well(world):
    """`kubectl describe` shows every condition with reason and message, and the events"""
    out, _ = kubectl("describe", STREAMS, "orders")
    conditions = out.partition("\n  Conditions:\n")[2]
    for type_ in ("Ready", "Reconciling", "Stalled", "ConfigSynced", "Recovered", "DurabilityInSync"):
        status, reason, message = condition(get(STREAMS, "orders"), type_)
        # Keys in the order of the alphabet: Message, Reason, Status, Type.
        shown = re.search(rf"(?m)^    Message: *(.*)\n(?:.*\n)?    Reason: +(\S+)\n    Status: +(\S+)\n    Type: +{type_}$", conditions)
        expect(shown, f"{type_} is not shown: {out}")
        expect(shown.groups() == (message, reason, status), f"{type_} is {(message, reason, status)}, shown as {shown.groups()}")
    rows = out.partition("\nEvents:\n")[2].splitlines()
    expect(rows[0].split() == ["Type", "Reason", "Age", "From", "Message"], f"the heading of events: {rows[:1]}")
    shown = {line.split()[1]: line for line in rows[2:]}
    for reason, type_, text in (
            ("DriftCorrected", "Normal", "description"), ("DurabilityStep", "Normal", "sync"), ("NodeUnreachable", "Warning", "node-")):
        line = shown.get(reason, "")
        expect(line.split()[:1] == [type_] and "headwater-operator" in line and text in line, f"event {reason}: {rows}")


shard("streams")


@case
def observe_only_reports_and_changes_nothing(world):
    """updatePolicy ObserveOnly reports a difference and leaves the server alone"""
    create(world, "WATCHED", description="theirs")
    apply(stream("watched", name="WATCHED", subjects=["watched"], description="ours", updatePolicy="ObserveOnly"))
    wait_until(TIMEOUT, "ConfigSynced=False", is_condition(STREAMS, "watched", "ConfigSynced", "False"))
    time.sleep(3)
    expect(stream_info(world, "WATCHED")["config"]["description"] == "theirs", "the server was changed")
    kubectl("delete", STREAMS, "watched")


@case
def adoption_keeps_what_the_spec_leaves_open(world):
    """adopting a stream keeps its messages and every option that the spec leaves unset"""
    made = create(world, "ADOPTED", description="made by hand", max_msgs=1000, max_age=3_600_000_000_000, allow_direct=True,
                  metadata={"team": "blue"}, num_replicas=3)
    publish(world, "adopted", 10)
    apply(stream("adopted", name="ADOPTED", maxMsgs=2000))
    settled("adopted")
    info = stream_info(world, "ADOPTED")
    expect(info["state"]["messages"] == 10, f"messages {info['state']}")
    expect(info["created"] == made["created"], "the stream was made anew")
    for key in ("description", "max_age", "allow_direct", "num_replicas", "subjects"):
        expect(info["config"].get(key) == made["config"].get(key), f"{key}: {made['config'].get(key)} -> {info['config'].get(key)}")
    expect(info["config"]["max_msgs"] == 2000, "the spec's own field was not applied")
    expect(info["config"]["metadata"].get("team") == "blue", "metadata was wiped")
    told("adopted", "Adopted", contains=("maxMsgs",))
    # What it has may be written down.
    patch("adopted", {"replicas": 3})
    settled("adopted")


@case
def adoption_is_refused_when_told_so(world):
    """adoptionPolicy Never leaves an existing stream alone and says so; so does a second object for one stream"""
    create(world, "THEIRS", description="theirs")
    apply(stream("theirs", name="THEIRS", subjects=["theirs"], description="ours", adoptionPolicy="Never"))
    wait_until(TIMEOUT, "Stalled", is_condition(STREAMS, "theirs", "Stalled", "True", "AdoptionRefused"))
    apply(stream("second", name="ADOPTED", maxMsgs=1))
    wait_until(TIMEOUT, "the second object is Stalled", is_condition(STREAMS, "second", "Stalled", "True", contains=("default/adopted",)))
    expect(stream_info(world, "THEIRS")["config"]["description"] == "theirs", "THEIRS was changed")
    expect(stream_info(world, "ADOPTED")["config"]["max_msgs"] == 2000, "ADOPTED was changed")
    kubectl("delete", STREAMS, "theirs", "second")
    expect(stream_info(world, "THEIRS") and stream_info(world, "ADOPTED"), "deleting a refused object removed data")


@case
def optional_features_converge(world):
    """a work queue with mappings, delete markers and schedules converges, and keeps its retention"""
    apply(stream("jobs", name="JOBS", subjects=["jobs.*"], retention="workqueue", firstSequence=1000,
                 subjectTransform={"source": "jobs.*", "dest": "queued.{{wildcard(1)}}"}, republish={"destination": "seen.>"},
                 subjectDeleteMarkerTtl="1m", allowMsgSchedules=True, deletionPolicy="Delete"))
    settled("jobs")
    publish(world, "jobs.a", 1)
    stored = js(world, "STREAM.MSG.GET.JOBS", {"seq": 1000})
    expect(stored.get("message", {}).get("subject") == "queued.a", f"the first message: {stored}")
    removable = {"republish", "subject_delete_marker_ttl"}
    config = stream_info(world, "JOBS")["config"]
    expect(config["retention"] == "workqueue" and removable <= config.keys(), f"created as {config}")
    patch_refused("jobs", {"retention": "limits"}, "retention cannot change to or from workqueue")
    patch("jobs", {"republish": None, "subjectDeleteMarkerTtl": None})
    settled("jobs")
    config = stream_info(world, "JOBS")["config"]
    expect(config["allow_msg_ttl"] and not removable & config.keys(), f"updated to {config}")
    kubectl("delete", STREAMS, "jobs")


@case
def what_the_server_refuses_is_stalled(world):
    """a configuration that the server refuses makes the object Stalled with the server's words, and mending it heals"""
    apply(stream("overlap", name="OVERLAP", subjects=["adopted"]))
    wait_until(TIMEOUT, "Stalled", is_condition(STREAMS, "overlap", "Stalled", "True", contains=("subjects",)))
    apply(stream("overlap", name="OVERLAP", subjects=["overlap.>"]))
    settled("overlap")
    kubectl("delete", STREAMS, "overlap")


# ---------------------------------------------------------------- deletion

@case
def retain_keeps_the_data(world):
    """deleting an object keeps the stream by default, and carries no finalizer"""
    expect(not get(STREAMS, "adopted")["metadata"].get("finalizers"), "a finalizer without deletionPolicy Delete")
    kubectl("delete", STREAMS, "adopted", f"--timeout={TIMEOUT}s")
    time.sleep(2)
    expect(stream_info(world, "ADOPTED")["state"]["messages"] == 10, "data is gone")


@case
def delete_removes_the_data(world):
    """deletionPolicy Delete removes the stream from the server"""
    apply(stream("doomed", name="DOOMED", subjects=["doomed"], replicas=3, deletionPolicy="Delete"))
    settled("doomed")
    publish(world, "doomed", 5)
    expect(get(STREAMS, "doomed")["metadata"].get("finalizers") == ["headwater.dev/stream"], "no finalizer")
    kubectl("delete", STREAMS, "doomed", f"--timeout={TIMEOUT}s")
    told("doomed", "StreamDeleted")
    expect(stream_info(world, "DOOMED") is None, "the stream is still there")


@case
def retain_set_late_wins(world):
    """Retain set before the deletion, or while it is held, removes the finalizer and keeps the data"""
    apply(stream("spared", name="SPARED", subjects=["spared"], deletionPolicy="Delete"))
    settled("spared")
    patch("spared", {"deletionPolicy": "Retain"})
    kubectl("delete", STREAMS, "spared", f"--timeout={TIMEOUT}s")
    expect(stream_info(world, "SPARED"), "the data is gone")
    apply(stream("pardoned", name="PARDONED", subjects=["pardoned"], deletionPolicy="Delete"))
    settled("pardoned")
    kubectl("annotate", STREAMS, "pardoned", "headwater.dev/paused=true")
    kubectl("delete", STREAMS, "pardoned", "--wait=false")
    patch("pardoned", {"deletionPolicy": "Retain"})
    wait_until(TIMEOUT, "it is gone", lambda: get(STREAMS, "pardoned") is None)
    told("pardoned", "DataRetained", contains=("stay on the server",))
    expect(stream_info(world, "PARDONED"), "the data is gone")


@case
def delete_and_apply_again_ends_as_the_last_manifest(world):
    """delete and re-create in quick succession ends with the last manifest, empty"""
    rounds = 100 if IS_LONG else 3
    for round_ in range(rounds):
        apply(stream("phoenix", name="PHOENIX", subjects=["phoenix"], deletionPolicy="Delete", maxMsgs=10 + round_))
        if round_ == 0:
            settled("phoenix")
            publish(world, "phoenix", 3)
        if round_ < rounds - 1:
            kubectl("delete", STREAMS, "phoenix", "--wait=false")
            wait_until(TIMEOUT, "the old object is gone", lambda: not (get(STREAMS, "phoenix") or {}).get("metadata", {}).get("deletionTimestamp"))
    settled("phoenix")
    info = stream_info(world, "PHOENIX")
    expect(info["config"]["max_msgs"] == 9 + rounds and info["state"]["messages"] == 0, f"{info['config']} {info['state']}")
    kubectl("delete", STREAMS, "phoenix", f"--timeout={TIMEOUT}s")
    return f"{rounds} times"


@case
def a_finalizer_never_waits_for_a_cluster_object_that_is_gone(world):
    """with its StreamCluster object gone a Stream with policy Delete still goes away, and so does its namespace"""
    kubectl("create", "namespace", "leaving")
    token_secret(world, "leaving")
    manifest = external(world)
    manifest["metadata"]["namespace"] = "leaving"
    apply(manifest)
    apply({**stream("last", name="LAST", subjects=["last"], deletionPolicy="Delete"), "metadata": {"name": "last", "namespace": "leaving"}})
    ready("last", "leaving")
    kubectl("delete", CLUSTERS, "headwater", "-n", "leaving")
    kubectl("delete", "namespace", "leaving", f"--timeout={TIMEOUT}s")
    expect(stream_info(world, "LAST"), "data was removed although nobody could be asked")


@case
def an_unreachable_cluster_blocks_deletion_with_a_reason(world):
    """unreachable nodes are told, and hold a deletion back with the reason and the annotation that forces it; forcing works"""
    took = []
    # One that refuses connections, and one that takes them and never answers.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for name, port in (("silent", silent.getsockname()[1]), ("dead", world.refusing_port)):
            apply(cluster(name, clientURL=f"nats://127.0.0.1:{port}", adminURLs=[f"http://127.0.0.1:{port}"]))
            took.append(f"{name}: {says_why(name, 'Unreachable', '0 of 1 nodes answer', condition_='Reconciling')}")
        kubectl("delete", CLUSTERS, "silent")
    apply(stream("stuck", name="STUCK", clusterRef={"name": "dead"}, deletionPolicy="Delete"))
    wait_until(TIMEOUT, "ClusterUnreachable", is_condition(STREAMS, "stuck", "Ready", "Unknown", "ClusterUnreachable"))
    # A finalizer is set before anything may exist on the server, so it is there although nothing was created.
    wait_until(TIMEOUT, "the finalizer", lambda: get(STREAMS, "stuck")["metadata"].get("finalizers"))
    kubectl("delete", STREAMS, "stuck", "--wait=false")

    def explained():
        found = get(STREAMS, "stuck")
        expect(found, "gone although the cluster could not be asked")
        return any("headwater.dev/force-finalize" in c.get("message", "") for c in found["status"]["conditions"])
    wait_until(TIMEOUT, "the annotation is named", explained)
    kubectl("annotate", STREAMS, "stuck", "headwater.dev/force-finalize=true")
    wait_until(TIMEOUT, "it is gone", lambda: get(STREAMS, "stuck") is None)
    kubectl("delete", CLUSTERS, "dead")
    return ", ".join(took)


@case
def a_wrong_token_is_reported(world):
    """a refused or absent admin token shows in the cluster's conditions, and a correct one heals"""
    kubectl("create", "namespace", "locked")
    manifest = external(world)
    manifest["metadata"]["namespace"] = "locked"
    apply(manifest)
    wait_until(TIMEOUT, "TokenNotFound", is_condition(CLUSTERS, "headwater", "Ready", "False", "TokenNotFound", "locked", ("headwater-admin",)))
    token_secret(world, "locked")
    wait_until(TIMEOUT, "Ready", is_condition(CLUSTERS, "headwater", "Ready", "True", None, "locked"))


@case
def namespaces_end_without_the_operator(world):
    """with the operator gone, deleting a namespace with streams still ends"""
    expect(world.operator.stop() == 0, "the operator did not stop in order")
    kubectl("delete", "namespace", "lonely", "locked", f"--timeout={TIMEOUT}s")
    world.operator = world.start_operator()
    wait_until(TIMEOUT, "the operator leads again", lambda: lease()["holderIdentity"])


shard("operator")


@case
def pausing_the_operator_never_makes_two(world):
    """an operator paused past its lease ends itself when it wakes, because another one leads"""
    second = world.start_operator()
    wait_until(TIMEOUT, "the second is ready", lambda: world.http(second.port, "/readyz") == "ok\n")
    first = lease()["holderIdentity"]
    world.operator.send_signal(signal.SIGSTOP)
    wait_until(TIMEOUT, "the second leads", lambda: lease()["holderIdentity"] not in ("", first))
    world.operator.send_signal(signal.SIGCONT)
    wait_until(TIMEOUT, "the first ends", lambda: not world.operator.running())
    expect(world.operator.returncode != 0, "losing the lease is not a success")
    world.operator = second


@case
def the_api_server_goes_away(world):
    """the API server stands still: for a moment, and the same operator goes on; for longer, and another one does"""
    held, second = lease()["holderIdentity"], world.start_operator()
    wait_until(TIMEOUT, "the second is ready", lambda: world.http(second.port, "/readyz") == "ok\n")

    def away(seconds):
        world.signal_api_server(signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            world.signal_api_server(signal.SIGCONT)
    away(5)
    wait_until(TIMEOUT, "the API server answers", lambda: lease())
    time.sleep(2)
    expect(lease()["holderIdentity"] == held and world.operator.running(), "five seconds cost the first its lease")
    away(13)
    wait_until(TIMEOUT, "the first ends", lambda: not world.operator.running())
    expect(world.operator.returncode != 0, "losing the lease is not a success")
    begun = time.monotonic()
    wait_until(TIMEOUT, "the second leads", lambda: lease()["holderIdentity"] not in ("", held))
    took = time.monotonic() - begun
    world.operator = second
    patch("orders", {"description": "changed afterwards"})
    wait_until(TIMEOUT, "it works again", lambda: stream_info(world, "ORDERS")["config"].get("description") == "changed afterwards")
    return f"it leads {took:.0f} s later"


# ---------------------------------------------------------------- clusters of pods, whose kubelet is played here

def says_why(name, reason, *texts, namespace="default", condition_="Stalled"):
    """Waits until a cluster says what is wrong; the seconds it took."""
    begun = time.monotonic()
    wait_until(BEFORE_RESYNC, f"{reason} in the status of {name}", is_condition(CLUSTERS, name, condition_, "True", reason, namespace, texts))
    expect(condition(get(CLUSTERS, name, namespace), "Ready")[:2] == ("False", reason), f"Ready says {condition(get(CLUSTERS, name, namespace), 'Ready')}")
    return f"{reason} {time.monotonic() - begun:.1f} s"


def pods_say(cluster_name, count=3, **status):
    """What a kubelet or a scheduler would write into every pod of a cluster."""
    for ordinal in range(count):
        pod = f"{cluster_name}-{ordinal}"
        wait_until(TIMEOUT, f"{pod} exists", lambda: get("pod", pod))
        kubectl("patch", "pod", pod, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))


def container_says(state, last=None):
    return [{"name": "node", "image": "x", "imageID": "", "ready": False, "restartCount": 1, "state": {"waiting": state},
             **({"lastState": {"terminated": {"exitCode": 2, "message": last}}} if last else {})}]


@case
def a_cluster_that_cannot_run_says_why(world):
    """a missing Secret, no machine, no volume (long form), a wrong image, a node that ends, a quota, a bad spec: each is in status"""
    took = []
    apply(pods("ill", auth={"secretName": "users"}))
    took.append(says_why("ill", "SecretNotFound", "auth.secretName", "default/users", "does not exist"))
    kubectl("create", "secret", "generic", "users", "--from-literal=auth.txt=x")
    wait_until(TIMEOUT, "the key is named", is_condition(CLUSTERS, "ill", "Stalled", "True", "SecretNotFound", contains=("no key auth.toml",)))
    kubectl("delete", "secret", "users")
    kubectl("create", "secret", "generic", "users", "--from-literal=auth.toml=token = 'x'")
    unschedulable = lambda why: [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": why}]
    pods_say("ill", conditions=unschedulable("0/3 nodes are available: 3 Insufficient cpu."))
    # An autoscaler may add a node, so this is not Stalled yet.
    wait_until(BEFORE_RESYNC, "the wait is named", is_condition(CLUSTERS, "ill", "Ready", "False", "Unschedulable", contains=("Insufficient cpu",)))
    expect(condition(get(CLUSTERS, "ill"), "Stalled")[0] == "False", "a pod that waits for capacity counts as a failure")
    if IS_LONG:
        pods_say("ill", conditions=unschedulable("pod has unbound immediate PersistentVolumeClaims"))
        wait_until(60, "the provisioner has had its time", is_condition(CLUSTERS, "ill", "Stalled", "True", "VolumeProblem"))
        took.append(says_why("ill", "VolumeProblem", "kubectl describe pvc data-ill-0"))
    pods_say("ill", conditions=[], containerStatuses=container_says({"reason": "ImagePullBackOff", "message": "no such image"}))
    took.append(says_why("ill", "ImagePullFailed", "no such image", "spec.image"))
    pods_say("ill", containerStatuses=container_says({"reason": "CrashLoopBackOff", "message": "back-off"}, "starting\nno such setting: x\n"))
    took.append(says_why("ill", "PodFailed", "last log line: no such setting: x"))
    told("ill", "Stalled", "Warning", ("no such setting",))
    blocked = kubectl("headwater", "why-blocked")[0]
    expect("StreamCluster ill" in blocked and "no such setting" in blocked, blocked)
    apply(stream("waiting", clusterRef={"name": "ill"}))
    wait_until(TIMEOUT, "a stream says why, too", is_condition(
        STREAMS, "waiting", "Ready", "Unknown", "ClusterUnreachable", contains=("StreamCluster ill", "PodFailed", "no such setting")))
    kubectl("delete", STREAMS, "waiting")

    kubectl("create", "namespace", "tight")
    kubectl("create", "quota", "none", "--hard=pods=0", "-n", "tight")
    wait_until(TIMEOUT, "the quota counts", lambda: (get("quota", "none", "tight")["status"] or {}).get("hard"))
    apply({**pods("ill"), "metadata": {"name": "ill", "namespace": "tight"}})
    took.append(says_why("ill", "Refused", "exceeded quota", namespace="tight"))
    kubectl("delete", "namespace", "tight", "--wait=false")
    answer = kubectl("apply", "-f", "-", stdin=json.dumps(pods("wrong", config={"scrubRate": "100m"})), ok=False)
    expect("scrubRate" in answer[1], f"admission does not name the field: {answer}")
    apply(pods("odd", affinity={"nodeAffinty": {}}))
    took.append(says_why("odd", "Refused", "nodeAffinty"))
    kubectl("delete", CLUSTERS, "odd")
    return ", ".join(took)


@case
def a_roll_that_waits_does_not_keep_a_cluster_small(world):
    """pods that do nothing are replaced by the next template; while those start, the cluster grows all the same"""
    kubectl("patch", CLUSTERS, "ill", "--type=merge", "-p", '{"spec": {"image": "headwater:next"}}')
    images = lambda: [pod["spec"]["containers"][0]["image"] for pod in get("pod", "", labelSelector="headwater.dev/cluster=ill")["items"]]
    wait_until(TIMEOUT, "three pods anew", lambda: images() == ["headwater:next"] * 3)
    wait_until(TIMEOUT, "the roll waits", lambda: (get(CLUSTERS, "ill")["status"].get("operation") or {}).get("type") == "Roll")
    kubectl("scale", f"{CLUSTERS}/ill", "--replicas=5")
    wait_until(TIMEOUT, "five pods", lambda: images() == ["headwater:next"] * 5)
    expect(get(CLUSTERS, "ill")["status"]["operation"]["type"] == "Roll", "the roll is over")
    kubectl("delete", CLUSTERS, "ill")


@case
def volumes_grow_and_a_second_budget_is_told(world):
    """a larger storage.size is asked for at once; a disruption budget of the user's own holds up a roll, and status says so"""
    # The one pod's node runs here, where the operator looks for it.
    ip = str(ipaddress.ip_address("127.128.0.0") + os.getpid())
    kubectl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "elastic"},
         "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True},
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "elastic"}, "spec": {
            "storageClassName": "elastic", "capacity": {"storage": "9Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/nowhere"}}}]}))
    kubectl("wait", "--for=jsonpath={.status.phase}=Available", "pv/elastic", f"--timeout={TIMEOUT}s")
    kubectl("create", "secret", "generic", "alone-admin", f"--from-literal=token={world.token}")
    node = Node(world, "alone-0", host=ip, http=8222)
    node.start(alone=True)
    try:
        apply(pods("alone", replicas=1, storage={"storageClassName": "elastic", "size": "1Gi"}))
        serving = [{"type": type_, "status": "True"} for type_ in ("PodScheduled", "Ready")]
        pods_say("alone", 1, phase="Running", podIP=ip, podIPs=[{"ip": ip}], conditions=serving)
        for wanted in ("Ready", "Recovered", "RolloutComplete", "Reconciling=false", "Stalled=false"):
            kubectl("wait", f"--for=condition={wanted}", f"{CLUSTERS}/alone", f"--timeout={TIMEOUT}s")

        kubectl("wait", "--for=jsonpath={.status.phase}=Bound", "pvc/data-alone-0", f"--timeout={TIMEOUT}s")
        change = lambda spec: kubectl("patch", CLUSTERS, "alone", "--type=merge", "-p", json.dumps({"spec": spec}))
        change({"storage": {"size": "2Gi"}})
        asked = lambda: get("pvc", "data-alone-0")["spec"]["resources"]["requests"]["storage"]
        wait_until(TIMEOUT, "a larger volume is asked for", lambda: asked() == "2Gi")

        uid = lambda: (get("pod", "alone-0") or {"metadata": {"uid": None}})["metadata"]["uid"]
        before = uid()
        kubectl("create", "poddisruptionbudget", "own", "--selector=headwater.dev/cluster=alone", "--max-unavailable=1")
        change({"image": "headwater:next"})
        wait_until(TIMEOUT, "status says what is in the way", is_condition(
            CLUSTERS, "alone", "Reconciling", "True", contains=("more than one PodDisruptionBudget",)))
        expect(uid() == before, "the pod went all the same")
        kubectl("delete", "poddisruptionbudget", "own")
        # An eviction that has been rejected for 10 s is retried only after a minute.
        wait_until(60 + TIMEOUT, "the pod is made anew", lambda: uid() not in (None, before))
        told("alone", "PodEvicted", "Warning", contains=("alone-0", "the only node"))
    finally:
        node.process.kill()
        kubectl("delete", CLUSTERS, "alone", "--ignore-not-found")
        kubectl("delete", "pvc/data-alone-0", "pv/elastic", "storageclass/elastic", "secret/alone-admin", "--ignore-not-found", "--wait=false")


@case
def a_full_volume_is_told(world):
    """a node without room is told by its cluster, and by a stream that it keeps"""
    full = Node(world, "full")
    full.start("--min-free-space", str(1 << 50), alone=True)
    try:
        wait_until(TIMEOUT, "it serves", full.serving)
        apply(external(world, "full", [full]))
        took = says_why("full", "VolumeProblem", "the volume of", "is full")
        apply(stream("crammed", clusterRef={"name": "full"}))
        wait_until(TIMEOUT, "the stream says so", is_condition(STREAMS, "crammed", "Ready", "False", contains=("is full",)))
        return took
    finally:
        kubectl("delete", STREAMS, "crammed", "--ignore-not-found")
        kubectl("delete", CLUSTERS, "full", "--ignore-not-found")
        full.process.kill()


@case
def two_operators_share_nothing(world):
    """of two operators with Leases and images of their own one runs a cluster; the other takes it over only when that one is gone"""
    kubectl("create", "namespace", "rival")
    leases = ["--verb=get,create,update,patch", "--resource=leases"]
    kubectl("create", "role", "lease", "-n", "rival", *leases)
    account = kubectl("auth", "whoami", "-o", "jsonpath={.status.userInfo.username}", "--kubeconfig", world.operator_kubeconfig)[0]
    kubectl("create", "rolebinding", "lease", "-n", "rival", "--role=lease", f"--user={account}")
    apply(pods("prize"))
    image = lambda: ((get("statefulset", "prize") or {}).get("spec") or {"template": {"spec": {"containers": [{}]}}})["template"]["spec"]["containers"][0].get("image")
    wait_until(TIMEOUT, "its pods", image)
    before = image()
    rival = world.start_operator("--node-image", "headwater:rival", lease_namespace="rival")
    told("prize", "LeftToAnother", contains=("default/headwater-operator manages this cluster",))
    time.sleep(3)
    expect(image() == before, f"the rival has set {image()}")
    expect(get(CLUSTERS, "prize")["status"]["operator"] == "default/headwater-operator", "it is the rival's")
    # How long it waits for one that may only be restarting is tested beside `claim.rs`.
    world.operator.stop()
    kubectl("delete", "lease", "headwater-operator")
    wait_until(TIMEOUT, "the rival takes over", lambda: image() == "headwater:rival")
    world.operator = world.start_operator()
    wait_until(TIMEOUT, "the first leads again", lambda: (get("lease", "headwater-operator") or {"spec": {}})["spec"].get("holderIdentity"))
    time.sleep(3)
    expect(image() == "headwater:rival", "they roll it back and forth")
    expect(rival.stop() == 0, "the rival did not stop in order")
    kubectl("delete", "namespace", "rival", "--wait=false")
    kubectl("delete", CLUSTERS, "prize")
    kubectl("delete", "lease", "-n", "rival", "headwater-operator", "--ignore-not-found")
    wait_until(TIMEOUT, "all are the first's", lambda: get(CLUSTERS, "headwater")["status"]["operator"] == "default/headwater-operator")


# ---------------------------------------------------------------- charts

shard("reports")


@case
def the_charts_objects_are_accepted(world):
    """what the charts render, and every example, is accepted by the API server without a warning"""
    charts = sorted(path.parent for path in (ROOT / "charts").glob("*/Chart.yaml"))
    expect(len(charts) == 3, f"three charts, found {charts}")
    kubectl("create", "namespace", "charts")
    wrong = []
    for chart, *values in (
            *((chart,) for chart in charts), (ROOT / "charts/headwater", "streams.orders.subjects={orders.>}"),
            (ROOT / "charts/headwater-operator", "watch.namespace=charts", "monitoring.dashboard.enabled=true")):
        try:
            rendered = helm_template(chart, "charts", values=values)
            _, err = kubectl("apply", "--server-side", "--force-conflicts", "--dry-run=server", "--validate=strict", "-n", "charts",
                             "-f", "-", stdin=rendered)
            expect("Warning" not in err, err.strip())
        except Failed as failed:
            wrong.append(f"{chart.name} {values}: {failed}")
    for example in sorted((ROOT / "examples").glob("*.yaml")):
        try:
            _, err = kubectl("apply", "--dry-run=server", "--validate=strict", "-n", "charts", "-f", example)
            expect("Warning" not in err, err.strip())
        except Failed as failed:
            wrong.append(f"{example.name}: {failed}")
    expect(not wrong, "\n  ".join(wrong))


@long_case
def the_guard_speaks_up_where_data_goes(world):
    """deletions that destroy data cause a warning, or are denied until confirmed; others, and whole namespaces, go on"""
    kubectl("create", "namespace", "guarded")
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
             "metadata": {"name": "data-headwater-0", "namespace": "guarded", "labels": {"headwater.dev/cluster": "headwater"}},
             "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
    apply(claim)
    for name, policy in (("going", "Delete"), ("staying", "Retain")):
        apply({**stream(name, deletionPolicy=policy), "metadata": {"name": name, "namespace": "guarded"}})

    def delete(kind, name, ok=True):
        return kubectl("delete", kind, name, "-n", "guarded", "--dry-run=server", ok=ok)[1]

    guard = ("deletion-guard.yaml",)
    kubectl("apply", "-f", "-", stdin=helm_template(ROOT / "charts/headwater-operator", "ops", *guard))
    wait_until(TIMEOUT, "a warning", lambda: "the messages go too" in delete(STREAMS, "going"))
    wait_until(TIMEOUT, "a warning for the claim", lambda: "one node of StreamCluster headwater" in delete("pvc", "data-headwater-0"))
    expect("Warning" not in delete(STREAMS, "staying"), "a warning although the data stays")

    denying = helm_template(ROOT / "charts/headwater-operator", "ops", *guard, values=("deletionGuard.action=Deny",))
    kubectl("apply", "-f", "-", stdin=denying)

    def denied():
        try:
            return "confirm-delete=going" in delete(STREAMS, "going", ok=False)
        except Failed:
            return False
    wait_until(TIMEOUT, "it is denied", denied)
    kubectl("annotate", STREAMS, "going", "-n", "guarded", "headwater.dev/confirm-delete=going")
    expect("Warning" not in delete(STREAMS, "going"), "a warning although confirmed")
    kubectl("annotate", STREAMS, "going", "-n", "guarded", "headwater.dev/confirm-delete-")
    wait_until(TIMEOUT, "it is denied again", denied)
    kubectl("delete", "namespace", "guarded", f"--timeout={TIMEOUT}s")
    kubectl("delete", "-f", "-", stdin=denying)


shard("durability")


@case
def alerts_and_panels_ask_for_what_is_exported(world):
    """every metric and label that an alert or a panel asks for is exported by a node or the operator"""
    # These have samples only with TLS: tests/node/alerts and certificates.py scrape them.
    exported = {f"headwater_{part}certificate_expiry_time_seconds": set() for part in ("", "operator_")}
    # And these only with a scheduled Backup: backups.py and gitops.py scrape them.
    exported |= {f"headwater_operator_backup_{part}": set() for part in ("age_seconds", "max_age_seconds", "missing_streams")}
    # And these only with a dead-letter stream: tests/node/alerts scrapes them.
    exported |= {f"headwater_stream_dead_{part}": set() for part in ("letters_held_bytes", "letters_limit_bytes", "letter_targets_failing")}
    for port in (world.operator.port, *(node.http for node in world.nodes)):
        for name, labels in re.findall(r"(?m)^(headwater_\w+)(?:\{(.*)\})? ", world.http(port, "/metrics")):
            exported.setdefault(name, set()).update(re.findall(r'(\w+)="', labels))
    files = ROOT / "charts/headwater-operator/files"
    queries = re.findall(r"(?m)^ +expr: (.*)$", (files / "alerts.yaml").read_text())
    panels = json.loads((files / "dashboard.json").read_text())["panels"]
    queries += [target["expr"] for panel in panels for target in panel.get("targets", [])]
    asked = [match for query in queries for match in re.findall(r"(headwater_\w+)(?:\{([^}]*)\})?", query)]
    expect(len(asked) > 30, f"{len(asked)} metrics are asked for")
    from_prometheus = {"namespace", "pod", "streamcluster"}
    wrong = {name for name, _ in asked if name not in exported}
    wrong |= {f"{name}{{{label}}}" for name, labels in asked for label in re.findall(r"(\w+)(?:=|!=|=~|!~)\"", labels)
              if label not in from_prometheus | exported.get(name, set())}
    # Both sets are closed, and not every value has been used by now.
    known = (ROOT / "operator/src/telemetry/metrics.rs").read_text() + world.http(world.nodes[0].http, "/metrics")
    values = {value for _, labels in asked for values in re.findall(r'(?:phase|outcome)(?:=|!=|=~)"([^"]*)"', labels) for value in values.split("|")}
    wrong |= {value for value in values if f'"{value}"' not in known}
    expect(not wrong, f"nobody exports {sorted(wrong)}")
