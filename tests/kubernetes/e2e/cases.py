"""The cases of the end-to-end tier, in the order in which they run.

Shards run in parallel, each on its own Kubernetes cluster, and each begins with the first case.
The first one installs everything. Each of the others does something to the cluster while publishers are at work, and
passes when the cluster is at rest again, nothing confirmed is lost, and publishing never stood still for long.
docs/reference/tests.md#fault-coverage sums up the faults. HEADWATER_LONG=1 adds permutations; the soak recipe in the
Makefile must name every case that has any.
"""

import contextlib
import functools
import json
import os
import random
import ssl
import tempfile
import time
from datetime import datetime
from pathlib import Path

import bad_changes
import disaster
import encryption
import like_nats
import remotes
import safeguards
import scheduled_backups
import spreading
import tutorial
import user_objects
import wal_volume
from client import Client, LoginRefused, certificate, takes_changes
from changed_stream import recovers_as_always
from dead_nodes import replace_pods
from lib.connection import Conn
from lost_stream import volume_lost_with_r1_stream
from replica_files import interval_replica_is_kept
from world import (CLUSTERS, IMAGE, LONGEST_GAP, NEXT_IMAGE, OPERATOR_SPACE, ROOT, SPACE, STREAMS, TIMEOUT, Failed, Ledgers, cluster_tool, condition,
                   delete_pods, expect, forwarded, get, helm, kubectl, one_at_a_time, say, status_writes, told, wait_until)

# Nobody has it, and that is known at once: no image is ever pulled.
ABSENT = "headwater:absent"
# Publishing may stand still for so long when two things happen at once, in seconds.
LONGEST_GAP_OF_TWO = 15
LONG = "HEADWATER_LONG" in os.environ
CASES = []
current_shard = "rolls"


def shard(name):
    """Assigns the cases that follow to this shard."""
    global current_shard
    current_shard = name


def case(function):
    """Registers a case; its doc string is what the report prints."""
    function.shard = current_shard
    CASES.append(function)
    return function


def long_only(function):
    """Takes a registered case out of the short form."""
    if not LONG:
        CASES.remove(function)
    return function


def on_our_own(function):
    """Marks a case that breaks what belongs to the cluster itself, so that it runs only where we have started that."""
    function.on_our_own = True
    return function


def in_background(function):
    """Marks a case that has a namespace of its own, and runs beside the later cases of its shard. Those must leave the machines alone."""
    function.in_background = True
    return function


def under_load(function, longest_gap=LONGEST_GAP):
    """Registers a case during which publishers are at work, and after which everything is audited.

    `longest_gap` is in seconds, or a function of the world that returns them after the case.
    """
    @functools.wraps(function)
    def run(world):
        world.ledger.publish()
        begun = time.monotonic()
        try:
            note = function(world)
            world.settled()
        except Exception:
            # What stands still here, and what is half done, is not the next case's.
            world.ledger.rest()
            with contextlib.suppress(Failed):
                world.settled()
            raise
        took = time.monotonic() - begun
        limit = longest_gap(world) if callable(longest_gap) else longest_gap
        return "; ".join(filter(None, [f"{took:.0f} s", note, world.account(limit)]))
    return case(run)


# ---------------------------------------------------------------- helpers

def install(world, image=NEXT_IMAGE, **values):
    """Both charts, as their notes say, the cluster's with these values. Returns the seconds until it was Ready."""
    begun = time.monotonic()
    helm("upgrade", "--install", "headwater-operator", ROOT / "charts/headwater-operator", "--namespace", OPERATOR_SPACE,
         "--create-namespace", "--set", f"image.tag={image.rpartition(':')[2]},image.pullPolicy=Never")
    helm("upgrade", "--install", "headwater", ROOT / "charts/headwater", "--namespace", SPACE, "--create-namespace",
         "--set-json", f"cluster={json.dumps({'imagePullPolicy': 'Never', 'rollout': {'canaryDuration': '1s'}, **values})}")
    wait_until(TIMEOUT, "the StreamCluster object", world.cluster)
    kubectl("wait", "--for=condition=Ready", f"{CLUSTERS}/headwater", "-n", SPACE, "--timeout=180s", timeout=190)
    return time.monotonic() - begun


def apply(kind, object_name, namespace, /, **spec):
    """Applies one of our objects."""
    manifest = {"apiVersion": "headwater.dev/v1alpha1", "kind": kind, "metadata": {"name": object_name, "namespace": namespace}, "spec": spec}
    kubectl("apply", "--validate=strict", "-f", "-", stdin=json.dumps(manifest))


@contextlib.contextmanager
def trial(namespace):
    """A namespace for clusters that only one case is about."""
    kubectl("create", "namespace", namespace)
    try:
        yield
    finally:
        kubectl("delete", "namespace", namespace, "--wait=false")


def patch(kind, name, spec):
    kubectl("patch", kind, name, "-n", SPACE, "--type=merge", "-p", json.dumps({"spec": spec}))


def images(world):
    """The images that the nodes run."""
    return {pod["spec"]["containers"][0]["image"] for pod in world.pods().values()}


def machines():
    return [node["metadata"]["name"] for node in json.loads(kubectl("get", "nodes", "-o", "json")[0])["items"]]


def machine_of(world, pod):
    return world.pods()[pod]["spec"].get("nodeName")


def versions():
    """The version of everything that the operator writes, by kind and name."""
    kinds = f"{CLUSTERS},{STREAMS},statefulsets,configmaps,services,serviceaccounts,secrets,poddisruptionbudgets,networkpolicies"
    found = json.loads(kubectl("get", kinds, "-n", SPACE, "-o", "json")[0])["items"]
    return {(each["kind"], each["metadata"]["name"]): each["metadata"]["resourceVersion"] for each in found}


def uids(world):
    return {name: pod["metadata"]["uid"] for name, pod in world.pods().items()}


def tell_pod(order, space, pod):
    """`crash`, `freeze` or `thaw` for what runs in a pod."""
    cluster_tool(order, get("pod", pod, space)["spec"]["nodeName"], space, pod)


def groups():
    """Every Raft group as its leader sees it: by stream, the catalogue's is ''."""
    nodes = json.loads(kubectl("exec", "-n", SPACE, "headwater-0", "--", "headwater", "recovery", "--json")[0])
    reports = [node["report"] for node in nodes if "report" in node]
    return {group["stream"]: group for report in reports for group in report["groups"] if group["leader"] == report["node"]}


def may_die_with(pod):
    """A founding pod that shares no stream with a new one, so that every stream keeps its quorum without both."""
    def sharing():
        members = [{voter["node"] for voter in group["voters"]} for stream, group in groups().items() if stream]
        return set().union(*(nodes for nodes in members if pod in nodes))

    # The balancer may be about to give it a replica.
    with contextlib.suppress(Failed):
        wait_until(45, f"{pod} has a replica", sharing)
    founders = {f"headwater-{ordinal}" for ordinal in range(3)}
    return min(wait_until(60, f"a pod shares no stream with {pod}", lambda: founders - sharing()))


def restarts(pod, space=SPACE):
    """How often what runs in a pod was started again."""
    return sum(each["restartCount"] for each in get("pod", pod, space)["status"].get("containerStatuses", []))


def operation(world):
    """What is being done to the pods right now, or {}."""
    return (world.cluster().get("status") or {}).get("operation") or {}


def lease_holder():
    return get("lease", "headwater-operator", OPERATOR_SPACE)["spec"].get("holderIdentity") or ""


def leading_operator(world):
    """The pod that holds the operators' Lease, or None while nobody does."""
    pods = world.pods(OPERATOR_SPACE, "app.kubernetes.io/name=headwater-operator")
    holder = lease_holder()
    return next((name for name in pods if holder.startswith(name)), None)


def roll_everything(world):
    """Asks for new pods, as `kubectl rollout restart` does. Returns the old ones."""
    before = uids(world)
    kubectl("rollout", "restart", "statefulset/headwater", "-n", SPACE)
    return before


def all_new(world, before):
    after = uids(world)
    same = [name for name, uid in before.items() if after.get(name) == uid]
    expect(not same, f"not restarted: {same}")


# ---------------------------------------------------------------- install

@case
def install_from_the_charts(world):
    """helm installs both charts, and the cluster and examples/orders.yaml become Ready, with TLS between nodes"""
    cluster = install(world, world.first_image)
    begun = time.monotonic()
    kubectl("apply", "-n", SPACE, "-f", ROOT / "examples/orders.yaml")
    kubectl("wait", "--for=condition=Ready", f"{STREAMS}/orders", "-n", SPACE, "--timeout=60s", timeout=70)
    stream = time.monotonic() - begun
    apply("Stream", "keys", SPACE, name="KEYS", subjects=["keys.>"], replicas=3, maxMsgsPerSubject=1, allowDirect=True)
    world.settled()
    for wanted in ("Recovered", "RolloutComplete"):
        kubectl("wait", f"--for=condition={wanted}", f"{CLUSTERS}/headwater", "-n", SPACE, f"--timeout={TIMEOUT}s")
    helm("test", "headwater", "--namespace", SPACE)
    encryption.requires_peer_tls(world)
    world.ledger = Ledgers()
    return f"cluster {cluster:.0f} s, stream {stream:.1f} s"


# ---------------------------------------------------------------- rolls

@under_load
def a_newer_build_is_rolled_out_by_operators_that_die(world):
    """helm upgrade of both charts, and the operator dies; in the long form it dies at each step, after an upgrade that is rolled back"""
    if LONG:
        install(world, config={"maxPayload": "2Mi"})
        wait_until(60, "a node runs the newer build", lambda: NEXT_IMAGE in images(world))
        helm("rollback", "headwater", "--namespace", SPACE)
        helm("rollback", "headwater-operator", "--namespace", OPERATOR_SPACE, "--wait")
        wait_until(120, "every node runs the older build", lambda: images(world) == {IMAGE})
        world.settled()
        expect(not world.cluster()["spec"].get("config"), f"the setting is still there: {world.cluster()['spec']}")
    before = uids(world)
    install(world)
    killed = set()
    end = time.monotonic() + 300
    while len(killed) < (4 if LONG else 1):
        now = operation(world)
        expect(time.monotonic() < end, f"the roll did not finish within 300 s: {now}")
        step = now.get("step")
        if step and step not in killed:
            killed.add(step)
            kubectl("delete", "pod", wait_until(TIMEOUT, "an operator leads", lambda: leading_operator(world)),
                    "-n", OPERATOR_SPACE, "--wait=false", "--grace-period=1")
        elif not now and not any(uids(world).get(name) == uid for name, uid in before.items()):
            break
        time.sleep(0.1)
    expect(killed, "no step of the roll was seen, so no operator was killed")
    wait_until(180, "every node runs the newer build", lambda: images(world) == {NEXT_IMAGE})
    all_new(world, before)
    return f"the operator died at {', '.join(sorted(killed))}"


@long_only
@under_load
def a_bad_image_is_repaired_by_the_next_good_one(world):
    """an image that does not exist, and a build that is too old by now, stop at the first pod and are rolled back; status says why"""
    good = world.cluster()["status"]["rollout"]["revision"]
    with one_at_a_time():
        for image, reason, text in ((ABSENT, "ImagePullFailed", ABSENT), (IMAGE, "PodFailed", "format level")):
            patch(CLUSTERS, "headwater", {"image": image})
            bad_changes.stalled(reason, text)
            bad_changes.rolled_back(world, good)
    patch(CLUSTERS, "headwater", {"image": None})
    wait_until(120, "every node runs the newer build", lambda: images(world) == {NEXT_IMAGE})


# A second pod crashes while the first restarts, so there is no quorum until the kubelet has restarted one.
@functools.partial(under_load, longest_gap=LONGEST_GAP_OF_TWO)
@on_our_own
def an_interrupted_roll_waits_and_resumes(world):
    """a paused roll is resumed, and waits for a pod that crashes; in the long form it outlasts a frozen API server and a frozen operator"""
    before = uids(world)
    kubectl("headwater", "roll", "--pause", "-n", SPACE)
    patch(CLUSTERS, "headwater", {"config": {"maxPayload": 2 << 20}})
    wait_until(TIMEOUT, "status says that the roll is paused", lambda: condition(world.cluster(), "RolloutComplete")[1] == "Paused")
    planned = kubectl("headwater", "roll", "--dry-run", "-n", SPACE)[0]
    expect("is paused" in planned and all(name in planned for name in before), planned)
    expect(uids(world) == before, "a pod went although the roll is paused")

    with one_at_a_time():
        kubectl("headwater", "roll", "--resume", "-n", SPACE)
        first = wait_until(60, "a pod is on its way", lambda: operation(world).get("pod"))
        expect(condition(world.cluster(), "Ready")[1] == "Rolling", f"the STATUS column: {condition(world.cluster(), 'Ready')}")
        wait_until(60, "it restarts", lambda: uids(world).get(first) != before[first])
        tell_pod("crash", SPACE, next(name for name in before if name != first))
        shown = kubectl("headwater", "recovery", "--watch", "-n", SPACE, timeout=120)[0]
        expect("6 of 6 replicas have recovered" in shown, shown)
        wait_until(90, "the next one restarts", lambda: sum(uids(world).get(name) != uid for name, uid in before.items()) > 1)

    if LONG:
        holder = lease_holder()
        cluster_tool("api", "freeze")
        try:
            time.sleep(15)
        finally:
            cluster_tool("api", "thaw")
        # To the others, one that is frozen has crashed, until it wakes up.
        second = wait_until(TIMEOUT, "another operator leads", lambda: lease_holder() not in ("", holder) and lease_holder())
        frozen = leading_operator(world)
        count = restarts(frozen, OPERATOR_SPACE)
        tell_pod("freeze", OPERATOR_SPACE, frozen)
        try:
            wait_until(TIMEOUT, "a third one leads", lambda: lease_holder() not in ("", second))
        finally:
            tell_pod("thaw", OPERATOR_SPACE, frozen)
        wait_until(TIMEOUT, "who was frozen ends", lambda: restarts(frozen, OPERATOR_SPACE) > count)
    world.settled(180)
    all_new(world, before)
    for reason in ("RollGranted", "PodEvicted", "PodRecovered"):
        told("headwater", reason, contains=(first,), namespace=SPACE)
    told("headwater", "RollCompleted", namespace=SPACE)


# ---------------------------------------------------------------- durability

shard("disks")


@under_load
def async_flush_is_turned_off_and_on(world):
    """allowAsyncFlush goes off and on again, replica by replica"""
    for wanted in (False, True):
        patch(STREAMS, "orders", {"allowAsyncFlush": wanted})
        generation = get(STREAMS, "orders", SPACE)["metadata"]["generation"]
        wait_until(TIMEOUT, "the operator has seen it", lambda: get(STREAMS, "orders", SPACE)["status"]["observedGeneration"] == generation)
        kubectl("wait", "--for=condition=DurabilityInSync", f"{STREAMS}/orders", "-n", SPACE, "--timeout=60s", timeout=70)
        replicas = get(STREAMS, "orders", SPACE)["status"]["replicas"]
        expect({(r.get("effective") or {}).get("allowAsyncFlush") for r in replicas} == {wanted}, f"{wanted} wanted, {replicas}")
    told("orders", "FlushDrained", namespace=SPACE)


@under_load
def a_busy_cluster_causes_few_api_writes(world):
    """while publishers are at work and nothing else happens, the operator hardly writes to the API server"""
    operator = leading_operator(world)
    before, writes = versions(), status_writes(operator)
    time.sleep(8)
    writes = status_writes(operator) - writes
    changed = [key for key, version in versions().items() if before.get(key) != version]
    # Numbers that move under load may be written once a minute for each of the three objects.
    expect(writes <= 3 and all(kind in ("Stream", "StreamCluster") for kind, _ in changed), f"{writes} writes of status in 8 s at rest; changed: {changed}")
    return f"{writes} writes of status in 8 s"


def set_durability(world, **wanted):
    patch(STREAMS, "orders", wanted)
    in_force = lambda: [{key: (each.get("effective") or {}).get(key) for key in wanted} for each in get(STREAMS, "orders", SPACE)["status"]["replicas"]]
    wait_until(90, f"all three replicas have {wanted}", lambda: in_force() == [wanted] * 3)
    world.settled()


@functools.partial(under_load, longest_gap=LONGEST_GAP_OF_TWO)
@on_our_own
def a_crashed_container_keeps_its_interval_replica(world):
    """kill -9 of the leader of an interval stream: its container restarts in the same pod, and the replica keeps its files and Raft id"""
    try:
        set_durability(world, syncMode="interval", syncInterval="2s")
        # This forces a checkpoint. Any restart rebuilds a block that no checkpoint lists, from the node's own WAL.
        set_durability(world, allowAsyncFlush=False)
        name = wait_until(TIMEOUT, "ORDERS has a leader", lambda: groups().get("ORDERS"))["leader"]
        replica = lambda: next((each for each in get(STREAMS, "orders", SPACE)["status"]["replicas"] if each["node"] == name), {})
        pods, count, boot = uids(world), restarts(name), replica()["bootId"]
        with interval_replica_is_kept(name):
            tell_pod("crash", SPACE, name)
            wait_until(90, f"the kubelet restarts {name}", lambda: restarts(name) > count)
            wait_until(90, "the restarted replica has recovered", lambda: (now := replica()).get("bootId", boot) != boot and now["phase"] == "Recovered")
            world.settled()
        expect(replica()["lastRecovery"]["cause"] == "Crash", f"the crash is not on record: {replica()}")
        expect(uids(world) == pods, "a pod was replaced, not only its container")
    finally:
        set_durability(world, syncMode="always", syncInterval=None, allowAsyncFlush=True)


@functools.partial(under_load, longest_gap=LONGEST_GAP_OF_TWO)
@on_our_own
def a_stream_changed_from_no_wait_recovers_as_always(world):
    """after a change from noWait to always, two of three pods serve, and killed pods replay their own logs without DataLost"""
    set_durability(world, syncMode="noWait")
    patch(STREAMS, "orders", {"syncMode": "always"})
    recovers_as_always("orders", world.ledger, tell_pod)


# ---------------------------------------------------------------- machines and disks

case(on_our_own(spreading.pods_spread_without_zone_labels))
case(on_our_own(spreading.node_labels_become_zones_and_tags))
if os.environ.get("HEADWATER_LONG"):
    case(user_objects.an_application_logs_in_with_its_secret)
    under_load(user_objects.users_are_enabled_on_a_running_cluster)
if os.environ.get("HEADWATER_LONG"):
    under_load(spreading.leaders_even_out_after_maintenance)


@under_load
def each_kubernetes_node_is_drained(world):
    """kubectl cordon takes leadership away from a machine; then two are drained in turn (all in the long form), the next at once: it waits until the last pod is back"""
    leader = get(STREAMS, "orders", SPACE)["status"]["leader"]
    first = machine_of(world, leader)
    kubectl("cordon", first)
    wait_until(TIMEOUT, f"{leader} leads nothing", lambda: next(pod for pod in world.cluster()["status"]["pods"] if pod["name"] == leader)["leaderOf"] == 0)
    expect(machine_of(world, leader) == first, f"{leader} has left {first}, which was only cordoned")
    with one_at_a_time():
        for machine in sorted(machines(), key=lambda name: name != first)[:None if LONG else 2]:
            kubectl("drain", machine, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=90s", timeout=100)
            left = [name for name, pod in world.pods().items() if pod["spec"].get("nodeName") == machine]
            expect(not left, f"{left} still on {machine}")
            kubectl("uncordon", machine)


@under_load
def a_pod_whose_pvc_is_deleted_rejoins_and_catches_up(world):
    """the volume claim and the pod of the first node are deleted: it comes back as a new member, and its lost R1 stream blocks no maintenance"""
    name = "headwater-0"
    def incarnation():
        return next(pod["nodeId"] for pod in world.cluster()["status"]["pods"] if pod["name"] == name)
    before = incarnation()
    with volume_lost_with_r1_stream(name):
        wait_until(180, "the cluster is as its spec says", world.at_rest)
        wait_until(TIMEOUT, "a drain is allowed", lambda: kubectl("get", "pdb", "headwater", "-n", SPACE, "-o", "jsonpath={.status.disruptionsAllowed}")[0] == "1")
        if "HEADWATER_LONG" in os.environ:
            old = roll_everything(world)
            wait_until(240, "every pod is rolled", lambda: not old.items() & uids(world).items() and world.at_rest())
    expect(incarnation() != before, f"{name} has an empty disk and is still incarnation {before}")


@long_only
@case
def a_wiped_pod_waits_for_the_pod_with_the_messages(world):
    """a node that lost its disk and one that was away when the last messages came never agree to go on without the third"""
    newest, wiped, behind = "headwater-0", "headwater-1", "headwater-2"
    where = {name: machine_of(world, name) for name in (newest, wiped, behind)}
    expect(len(set(where.values())) == 3, f"not one pod a machine: {where}")
    try:
        world.ledger.publish()
        kubectl("cordon", where[behind])
        delete_pods(behind)
        wait_until(TIMEOUT, "status says why it does not run", lambda: "cordoned" in condition(world.cluster(), "Reconciling")[2])
        expect(condition(world.cluster(), "Ready")[1] == "Draining", f"the STATUS column: {condition(world.cluster(), 'Ready')}")
        time.sleep(2)
        expect(not any(run["refused"] for run in world.ledger.rest().values()), "publishes were refused with two of three nodes")
        kubectl("cordon", where[newest])
        delete_pods(newest)
        kubectl("delete", "pvc", f"data-{wiped}", "-n", SPACE, "--wait=false")
        delete_pods(wiped)
        kubectl("uncordon", where[behind])
        for name in (wiped, behind):
            wait_until(60, f"{name} runs", lambda: (get("pod", name, SPACE) or {}).get("status", {}).get("phase") == "Running")
        # Long enough for an election, and for a probe that would mistake waiting for being dead.
        time.sleep(10)
        orders = get(STREAMS, "orders", SPACE)
        found = condition(orders, "Ready")
        expect(found[0] != "True", f"the stream is said to be Ready without its messages: {found}")
        # Who is needed, in the stream's words and in the cluster's.
        awaited = condition(orders, "Recovered")[2], condition(world.cluster(), "Reconciling")[2]
        expect(f"{newest} does not answer" in awaited[0] and f"{newest}: Unschedulable" in awaited[1], f"{newest} is needed, and status says {awaited}")
        expect(not restarts(wiped) and not restarts(behind), "a node was restarted while it waited")
    finally:
        for machine in where.values():
            kubectl("uncordon", machine)
    world.settled(180)
    return f"{world.ledger.audit(sorted(world.pods()))} confirmed, none lost"


shard("rolls")


def time_to_replace_pods(world):
    """The seconds from the deletion of the pods to the start of the last new container."""
    states = (pod["status"]["containerStatuses"][0]["state"] for pod in world.pods().values())
    return max(datetime.fromisoformat(state["running"]["startedAt"]).timestamp() for state in states) - world.pods_deleted_at


# No node runs while Kubernetes removes, creates and starts the pods, which takes over 20 s on a busy machine.
@functools.partial(under_load, longest_gap=lambda world: time_to_replace_pods(world) + 15)
def all_pods_are_deleted_at_once_and_recover(world):
    """all pods are deleted at once: they start together, wait for nobody, and serve again"""
    before = uids(world)
    world.pods_deleted_at = time.time()
    delete_pods(*before)
    world.settled(120)
    all_new(world, before)
    expect(not (crashed := [name for name in before if restarts(name)]), f"restarted after their start: {crashed}")


@case
def a_stopped_cluster_starts_with_its_data(world):
    """spec.stopped ends all pods, as plan says; a start serves the same data, and in the long form rolls out what was edited meanwhile"""
    cluster_id = world.cluster()["status"]["clusterId"]
    safeguards.stops_and_starts(world, edits=LONG)
    return found_again(world, cluster_id)


@long_only
@case
def safeguards_hold_on_real_nodes(_world):
    """the nodes enforce the floor and keep a pause without an operator, and a removal is planned, confirmed and reported"""
    with trial("guarded"):
        safeguards.hold("guarded")


@long_only
@case
def a_roll_reports_the_streams_that_it_empties(_world):
    """a roll restarts the pods and empties the in-memory stream that plan names, with a Warning and DataLost for that one alone"""
    with trial("volatile"):
        safeguards.a_roll_empties_what_was_planned("volatile")


@long_only
@case
def a_wal_volume_is_added_pod_by_pod(_world):
    """a volume that the last pod cannot get is rolled back; then all WALs move, although a pod is deleted meanwhile"""
    with trial("second"):
        return wal_volume.add("second")


# A publisher can stay on that machine, or return to it, through all 10 s of flapping. TCP's retransmissions can miss every
# second in which the link is up, and the node's links then time out 5 s after the last cut.
@functools.partial(under_load, longest_gap=20)
@on_our_own
def replicas_recover_from_a_flapping_link(world):
    """the machine that leads is cut off and back five times in a row: every group goes on, and every replica is whole again"""
    def leader_elsewhere():
        leader = groups().get("ORDERS")
        machine = leader and machine_of(world, leader["leader"])
        return machine if machine != world.ledger.machine else None

    def is_stored(conn):
        *_, status, ack = conn.request("orders.flapping", timeout=LONGEST_GAP)
        expect(not status and "error" not in json.loads(ack), f"the reply is {status or ack}")
        return True

    # The publishers themselves are not to be cut off.
    kubectl("cordon", world.ledger.machine)
    try:
        machine = wait_until(TIMEOUT, "another machine leads", leader_elsewhere)
    finally:
        kubectl("uncordon", world.ledger.machine)
    healthy = next(pod for pod in world.pods().values() if pod["spec"]["nodeName"] != machine)
    with Conn((healthy["status"]["podIP"], 4222)) as conn:
        for cut in range(1, 6):
            try:
                cluster_tool("link", machine, "down")
                until = time.monotonic() + 1
                wait_until(LONGEST_GAP, f"a healthy pod stores a message in cut {cut}", functools.partial(is_stored, conn))
                time.sleep(max(0, until - time.monotonic()))
            finally:
                cluster_tool("link", machine, "up")
            time.sleep(1)


shard("scale")


@under_load
@on_our_own
def the_cluster_scales_to_five_nodes_and_back(world):
    """kubectl scale to 5 and back; 1 is too few, and status says why; in the long form twice: the new nodes find their old volumes, and two die as others leave"""
    for wanted, dying in ((5, ()), (3, ()), (5, ()), (3, ("headwater-4",)))[:None if LONG else 2]:
        if dying:
            dying = (may_die_with("headwater-4"), *dying)
            # Frozen, it cannot finish leaving before it is killed.
            tell_pod("freeze", SPACE, "headwater-4")
        kubectl("scale", f"{CLUSTERS}/headwater", f"--replicas={wanted}", "-n", SPACE)
        for name in dying:
            tell_pod("crash", SPACE, name)
        world.settled(180)
        expect(len(world.pods()) == wanted, f"{wanted} pods wanted, {list(world.pods())}")
        found = {stream: sorted(voter["node"] for voter in group["voters"]) for stream, group in groups().items()}
        expect(found[""] == sorted(world.pods()), f"the catalogue's voters are {found['']}")
        expect(all(len(voters) == 3 and set(voters) <= set(found[""]) for stream, voters in found.items() if stream), f"voters {found}")
    told("headwater", "ScaledOut", contains=("5",), namespace=SPACE)
    for reason in ("NodeLeaving", "NodeRemoved"):
        told("headwater", reason, contains=("headwater-4",), namespace=SPACE)

    def blocked():
        found = world.cluster()["status"]["conditions"]
        return [each for each in found if each["reason"] == "ScaleBlocked" and "ORDERS (3)" in each["message"]]
    kubectl("scale", f"{CLUSTERS}/headwater", "--replicas=1", "-n", SPACE)
    wait_until(TIMEOUT, "status says which streams need more nodes", blocked)
    kubectl("scale", f"{CLUSTERS}/headwater", "--replicas=3", "-n", SPACE)
    return f"{' and '.join(dying)} died" if dying else None


# ---------------------------------------------------------------- what people get wrong, and Secrets

shard("rolls")


@under_load
def canary_with_a_rejected_value(world):
    """a value that nodes reject stops at one pod and is rolled back; a second pod that is deleted meanwhile keeps its revision"""
    return bad_changes.stops_at_one_pod(world, bad_changes.REJECTED_VALUE, "delete")


@long_only
@under_load
@on_our_own
def canary_that_rejects_writes(world):
    """a minFreeSpace above the volume's size stops at one pod and is rolled back, while a second container is killed"""
    return bad_changes.stops_at_one_pod(world, bad_changes.NO_WRITES, "kill")


shard("scale")

case(in_background(on_our_own(like_nats.a_statefulset_like_the_nats_chart_restarts_and_reloads)))

if os.environ.get("HEADWATER_LONG") == "1":
    @under_load
    def canary_with_a_bad_image(world):
        """an image that does not exist stops at one pod and is rolled back, while a second pod is deleted"""
        return bad_changes.stops_at_one_pod(world, bad_changes.BAD_IMAGE, "delete")

    @under_load
    def canary_with_too_little_memory(world):
        """too little memory stops at one pod and is rolled back, while a second pod is deleted; status names the limit"""
        return bad_changes.stops_at_one_pod(world, bad_changes.LOW_MEMORY, "delete")

    @under_load
    def canary_races_a_deleted_pod(world):
        """a pod that is deleted together with the canary keeps its revision; rollout restart retries a failed revision"""
        bad_changes.deletion_races_the_canary(world)

    @under_load
    def canary_refused_by_kubernetes(world):
        """a template or a pod that Kubernetes refuses is rolled back"""
        bad_changes.refused_by_kubernetes(world)

    @case
    def canary_of_one_node(_world):
        """a one-node cluster is rolled back too, and then grows to three"""
        with trial("single"):
            bad_changes.one_node("single")

    @case
    @on_our_own
    def broken_tls_secret(_world):
        """pods restart with their last valid certificate while its Secret is broken or deleted, and status says so"""
        with trial("broken"):
            return bad_changes.broken_tls_secret("broken")


@under_load
def bad_input_is_told(world):
    """wrong image, missing Secret, no machine, no storage class, full volume, setting that nodes refuse: status says so"""
    wrong = {
        "image": ({"image": ABSENT}, "ImagePullFailed", ABSENT),
        "secret": ({"auth": {"secretName": "nobody"}}, "SecretNotFound", "nobody"),
        "machine": ({"nodeSelector": {"disk": "floppy"}}, "Unschedulable", "node(s) didn't match"),
        "class": ({"storage": {"storageClassName": "floppy"}}, "VolumeProblem", "PersistentVolumeClaim"),
        "volume": ({"config": {"minFreeSpace": "1Pi"}}, "VolumeProblem", "is full"),
        "setting": ({"config": {"formatLevel": 99}}, "PodFailed", "setting-0"),
    }
    operators = world.pods(OPERATOR_SPACE, "app.kubernetes.io/name=headwater-operator")
    before = {name: restarts(name, OPERATOR_SPACE) for name in operators}
    took, space = {}, "wrong"
    with trial(space):
        begun = time.monotonic()
        for name, (spec, _, _) in wrong.items():
            apply("StreamCluster", name, space, replicas=1, imagePullPolicy="Never", **spec)
        for name, (_, reason, text) in wrong.items():
            def is_told():
                status, why, message = condition(get(CLUSTERS, name, space), "Stalled")
                if (status, why) == ("True", reason) and text in message:
                    return True
                raise Failed(f"{reason} with {text!r} wanted, found {why}: {message}")
            wait_until(TIMEOUT, f"{name} is told", is_told)
            took[name] = time.monotonic() - begun
    expect(before == {name: restarts(name, OPERATOR_SPACE) for name in operators}, "the operator was restarted")
    return f"after {max(took.values()):.1f} s at most"


@case
def secrets_are_followed_without_a_restart(world):
    """with TLS and logins from Secrets, a new certificate, password and admin token hold without a restart, and who may stay is not cut off"""
    space = "trusted"
    host = f"secure.{space}.svc"

    def secrets(folder, password):
        trusted = certificate(folder, host)
        users = (("till", password), ("ada", "constant"))
        (folder / "auth.toml").write_text("".join(f'[[users]]\nuser = "{user}"\npassword = "{word}"\n' for user, word in users))
        (folder / "token").write_text(password)
        # The last is what the operator would make up otherwise.
        for name, files in (("tls", ("tls.crt", "tls.key")), ("logins", ("auth.toml",)), ("secure-admin", ("token",))):
            made = kubectl("create", "secret", "generic", name, "-n", space, "--dry-run=client", "-o", "json",
                           *(f"--from-file={folder / file}" for file in files))[0]
            kubectl("apply", "-f", "-", stdin=made)
        return trusted

    with trial(space), tempfile.TemporaryDirectory() as old, tempfile.TemporaryDirectory() as new:
        trusted = secrets(Path(old), "first")
        apply("StreamCluster", "secure", space, replicas=1, imagePullPolicy="Never", tls={"secretName": "tls"}, auth={"secretName": "logins"})
        kubectl("wait", "--for=condition=Ready", f"{CLUSTERS}/secure", "-n", space, "--timeout=60s", timeout=70)
        with forwarded("service/secure", space) as port, forwarded("pod/secure-0", space, 8222) as admin:
            stays = Client(port, trusted, host, "ada", "constant")
            expect(not refused(port, trusted, host, "first"), "the password is refused")
            expect(refused(port, trusted, host, "second"), "a wrong password was accepted")
            expect(takes_changes(admin, "first") and not takes_changes(admin, "second"), "not the admin token of the Secret")
            renewed = secrets(Path(new), "second")
            begun = time.monotonic()
            # A pod that changes gets its new files at once, and not with the kubelet's next round.
            kubectl("annotate", "pod", "secure-0", "-n", space, "example.com/look=now")
            wait_until(120, "the new certificate and password hold", lambda: not refused(port, renewed, host, "second"))
            seconds = time.monotonic() - begun
            expect(refused(port, renewed, host, "first"), "the old password still holds")
            wait_until(TIMEOUT, "the new admin token holds", lambda: takes_changes(admin, "second") and not takes_changes(admin, "first"))
            stays.ping()
            stays.close()
        expect(not restarts("secure-0", space), "the node was restarted")
    return f"after {seconds:.0f} s"


def refused(port, trusted, host, password):
    """Why a client that trusts this certificate and has this password does not get in, or None."""
    try:
        Client(port, trusted, host, "till", password).close()
    except (LoginRefused, ssl.SSLError) as why:
        return why
    return None


# ---------------------------------------------------------------- anything

def drained(world, dice):
    machine = dice.choice(machines())
    kubectl("drain", machine, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=90s", timeout=100)
    kubectl("uncordon", machine)


def resized(world, _dice):
    wanted = 5 if len(world.pods()) == 3 else 3
    kubectl("scale", f"{CLUSTERS}/headwater", f"--replicas={wanted}", "-n", SPACE)


def rolled(world, _dice):
    roll_everything(world)


def flipped(_world, dice):
    durability = dice.choice([{"allowAsyncFlush": False}, {"syncMode": "interval", "syncInterval": "200ms"}, {}])
    patch(STREAMS, "orders", {"allowAsyncFlush": True, "syncMode": "always", "syncInterval": None, **durability})


def pod_crashed(world, dice):
    tell_pod("crash", SPACE, dice.choice(sorted(world.pods())))


def operator_crashed(world, _dice):
    tell_pod("crash", OPERATOR_SPACE, wait_until(TIMEOUT, "an operator leads", lambda: leading_operator(world)))


def api_server_frozen(_world, dice):
    cluster_tool("api", "freeze")
    try:
        time.sleep(dice.uniform(1, 15))
    finally:
        cluster_tool("api", "thaw")


def cable_pulled(world, dice):
    machine = dice.choice([name for name in machines() if name != world.ledger.machine])
    cluster_tool("link", machine, "down")
    try:
        time.sleep(dice.uniform(1, 5))
    finally:
        cluster_tool("link", machine, "up")


shard("rolls")


# Two things at once may cost a stream two of its three replicas.
@functools.partial(under_load, longest_gap=LONGEST_GAP_OF_TWO)
@on_our_own
def rounds_of_anything(world):
    """rounds of one thing that happens to a cluster, and of another while the first is on its way"""
    dice = random.Random(world.seed)
    for number in range(world.rounds):
        # With seed 1, as in `make test`, the first round is a flip with a cable pulled, which no other case has.
        first = dice.choice([drained, flipped, rolled, resized])
        second = dice.choice([flipped, pod_crashed, operator_crashed, api_server_frozen, cable_pulled])
        what = f"round {number} of seed {world.seed}, {first.__name__} and {second.__name__}"
        try:
            first(world, dice)
            time.sleep(dice.uniform(0, 4))
            second(world, dice)
            world.settled(240)
            say(f"        {what}: {world.account(LONGEST_GAP_OF_TWO)}")
        except Failed as failed:
            raise Failed(f"{what}: {failed}") from failed
        world.ledger.publish()
    patch(STREAMS, "orders", {"allowAsyncFlush": True, "syncMode": "always", "syncInterval": None})
    patch(CLUSTERS, "headwater", {"replicas": 3})
    return f"{world.rounds} rounds"


# ---------------------------------------------------------------- the end, and after it

def found_again(world, cluster_id):
    """What is served now is what was served before."""
    world.settled()
    now = world.cluster()["status"]["clusterId"]
    expect(now == cluster_id, f"another cluster: {now}, it was {cluster_id}")
    encryption.requires_peer_tls(world)
    return f"{world.ledger.audit(sorted(world.pods()))} confirmed, none lost"


shard("scale")

if os.environ.get("HEADWATER_LONG"):
    under_load(encryption.encryption_between_nodes_goes_off_and_on)
    under_load(encryption.encryption_survives_a_new_ca)
    case(on_our_own(scheduled_backups.a_schedule_backs_up_to_s3_and_prunes))
# It leaves HTTPS on, until the next case reinstalls the cluster.
under_load(encryption.encryption_of_the_admin_port_and_renewal)


@case
@on_our_own
def a_backup_outlives_the_namespace_and_its_volumes(world):
    """after the namespace and the nodes' volumes are deleted, a Restore over HTTPS brings back every message and a consumer's position"""
    security = {"adminTLS": {"enabled": True}, "tokenForReads": True}
    note = disaster.back_up_and_restore(world, lambda: install(world, security=security, remotes=remotes.create_secret()))
    # Here, remotes cost no rolling restart.
    remotes.mirror_reaches_its_origin()
    return note


@case
def a_reinstall_serves_the_same_data(world):
    """helm uninstall of both charts and a new install under the same name serve the same data"""
    cluster_id = world.cluster()["status"]["clusterId"]
    helm("uninstall", "headwater", "--namespace", SPACE, "--wait")
    helm("uninstall", "headwater-operator", "--namespace", OPERATOR_SPACE, "--wait")
    wait_until(90, "the pods are gone", lambda: not world.pods())
    install(world)
    return found_again(world, cluster_id)


@long_only
@case
def a_deleted_namespace_terminates_and_its_volumes_are_reused(world):
    """with the operator gone, kubectl delete namespace ends; bound anew, the volumes serve the same data, also of streams without an object"""
    cluster_id = world.cluster()["status"]["clusterId"]
    claims = json.loads(kubectl("get", "pvc", "-n", SPACE, "-o", "json")[0])["items"]
    helm("uninstall", "headwater-operator", "--namespace", OPERATOR_SPACE, "--wait")
    kubectl("delete", "namespace", SPACE, "--timeout=90s", timeout=100)
    for claim in claims:
        # Bound to the claim of that name, whichever it is: what a person does who wants the data back.
        kubectl("patch", "pv", claim["spec"]["volumeName"], "--type=merge", "-p",
                json.dumps({"spec": {"claimRef": {"uid": None, "resourceVersion": None}}}))
    install(world)
    kubectl("apply", "-n", SPACE, "-f", ROOT / "examples/orders.yaml")
    return found_again(world, cluster_id)


shard("rolls")


# Last in its shard, because it leaves two pods on one Kubernetes node.
# A publisher on the dead pod loses its connection: it waits out its pings, and may redial that pod before another.
@functools.partial(under_load, longest_gap=LONGEST_GAP_OF_TWO)
@on_our_own
def pods_on_dead_nodes_are_replaced(world):
    """rollout.replaceAfter waits for an R1 stream, keeps the old volume, and survives the node's return; in the long form so does kubectl headwater replace"""
    operator = wait_until(TIMEOUT, "an operator leads", lambda: leading_operator(world))
    replace_pods(world, world.ledger.machine, get("pod", operator, OPERATOR_SPACE)["spec"]["nodeName"])


shard("disks")


# Last of all, because it leaves no operator.
@case
@on_our_own
def the_tutorial_works_as_written(_world):
    """the commands of the Kubernetes tutorial succeed and print what it shows"""
    return tutorial.follow()
