"""Faults known from the field (docs/reference/tests.md#fault-coverage). They run last, and leave nothing behind; the very last
takes our kinds away."""

import json
import time

from cases import CLUSTERS, STREAMS, case, create, current, is_condition, js, long_case, patch, publish, ready, replicas, settled, shard, stream_info
from harness import apply
from lib.kube import TIMEOUT, get, kubectl, told
from lib.waiting import expect, wait_until
from manifests import cluster, stream


def messages(world, name):
    """How many a stream holds, None where there is no such stream."""
    info = stream_info(world, name)
    return info and info["state"]["messages"]


def calls(world, call):
    """How often the operator has made this call to a node."""
    lines = world.http(world.operator.port, "/metrics").splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith(f'headwater_operator_node_calls_total{{call="{call}"'))


shard("reports")


@case
def every_subject_answers_after_each_change(world):
    """subjects that come, go and come again, with the number of replicas changing meanwhile, all take messages"""
    apply(stream("fields", name="FIELDS", subjects=["fields.a", "fields.b"], replicas=3))
    settled("fields")
    count = 0
    for change in ({"subjects": ["fields.a"]}, {"replicas": 1}, {"subjects": ["fields.a", "fields.b"]}, {"replicas": 3}, {"description": "x"}):
        patch("fields", change)
        settled("fields")
        for subject in current("fields")["spec"]["subjects"]:
            publish(world, subject, 2)
            count += 2
    found = (messages(world, "FIELDS"), stream_info(world, "FIELDS")["config"]["num_replicas"])
    expect(found == (count, 3), f"{count} messages and 3 replicas wanted, found {found}")
    kubectl("delete", STREAMS, "fields")


@case
def the_last_replica_has_everything_after_a_shrink(world):
    """kill -9 of the node that keeps the only copy, as soon as status says that the others are gone, costs nothing"""
    apply(stream("last-copy", name="LAST_COPY", subjects=["last-copy"], replicas=3))
    settled("last-copy")
    publish(world, "last-copy", 500)
    patch("last-copy", {"replicas": 1})
    left = wait_until(TIMEOUT, "one replica is left", lambda: (lambda names: names if len(names) == 1 else None)(list(replicas(current("last-copy")))))
    node = next(node for node in world.nodes if node.name == left[0])
    node.process.kill()
    node.start()
    wait_until(TIMEOUT, f"{node.name} serves", node.serving)
    settled("last-copy")
    expect(messages(world, "LAST_COPY") == 500, f"{messages(world, 'LAST_COPY')} of 500 messages")
    kubectl("delete", STREAMS, "last-copy")


@case
def a_vanished_object_does_not_delete_its_stream(world):
    """an object that vanished while no operator ran, or is deleted and made anew at once, costs no message, even with policy Delete"""
    spec = {"name": "ABSENT", "subjects": ["absent"], "deletionPolicy": "Delete"}
    apply(stream("absent", **spec))
    settled("absent")
    publish(world, "absent", 7)
    created = stream_info(world, "ABSENT")["created"]
    expect(world.operator.stop() == 0, "the operator did not stop in order")
    # As a reinstall, or the end of a namespace by force, does.
    kubectl("patch", STREAMS, "absent", "--type=merge", "-p", '{"metadata": {"finalizers": null}}')
    kubectl("delete", STREAMS, "absent", f"--timeout={TIMEOUT}s")
    world.operator = world.start_operator()
    wait_until(TIMEOUT, "the operator leads", lambda: "headwater_operator_leader 1" in world.http(world.operator.port, "/metrics"))
    time.sleep(3)
    expect(messages(world, "ABSENT") == 7, "the stream went with its object")
    apply(stream("absent", **{**spec, "deletionPolicy": "Retain"}))
    settled("absent")
    # A hook of helm's that deletes before it creates.
    kubectl("delete", STREAMS, "absent")
    apply(stream("absent", **{**spec, "deletionPolicy": "Retain"}))
    settled("absent")
    found = (messages(world, "ABSENT"), stream_info(world, "ABSENT")["created"])
    expect(found == (7, created), f"7 messages of {created} wanted, found {found}")
    kubectl("delete", STREAMS, "absent")


@case
def a_restarted_operator_changes_nothing(world):
    """an operator that starts anew sends no change to streams that are as their objects say"""
    create(world, "BY_HAND", num_replicas=3, max_age=3_600_000_000_000, metadata={"team": "blue"})
    apply(stream("by-hand", name="BY_HAND"))
    settled("by-hand")
    before = stream_info(world, "BY_HAND")["config"]
    world.operator.stop()
    world.operator = world.start_operator()
    wait_until(TIMEOUT, "it has looked at every stream", lambda: calls(world, "observe") > 0 and reconciled(world) >= len(objects()))
    time.sleep(2)
    for call in ("put_stream", "delete_stream", "durability_step"):
        expect(calls(world, call) == 0, f"{calls(world, call)} calls {call} although nothing had changed")
    expect(stream_info(world, "BY_HAND")["config"] == before, f"{before} became {stream_info(world, 'BY_HAND')['config']}")
    kubectl("delete", STREAMS, "by-hand")


def objects():
    """All Streams there are."""
    return json.loads(kubectl("get", STREAMS, "-A", "-o", "json")[0])["items"]


def reconciled(world):
    """Passes over Streams that the operator has ended."""
    lines = world.http(world.operator.port, "/metrics").splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith('headwater_operator_reconciles_total{kind="stream"'))


@case
def a_stream_deleted_outside_the_operator_is_reported_as_lost(world):
    """a stream deleted behind the operator's back is made anew, and the loss stays in status"""
    apply(stream("gone", name="GONE", subjects=["gone"]))
    settled("gone")
    publish(world, "gone", 3)
    answer = js(world, "STREAM.DELETE.GONE")
    expect(answer.get("success"), f"STREAM.DELETE.GONE: {answer}")
    wait_until(TIMEOUT, "the loss is told", is_condition(STREAMS, "gone", "DataLost", "True", "StreamRecreated"))
    ready("gone")
    expect(messages(world, "GONE") == 0, "the messages are back?")
    told("gone", "StreamCreated")
    kubectl("delete", STREAMS, "gone")


@long_case
def an_unreachable_cluster_delays_no_other_cluster(world):
    """with 40 Streams on their way out of a cluster that does not answer, those of another one still come and go"""
    kubectl("create", "namespace", "dead")
    dead = cluster("headwater", clientURL=f"nats://127.0.0.1:{world.refusing_port}", adminURLs=[f"http://127.0.0.1:{world.refusing_port}"])
    dead["metadata"]["namespace"] = "dead"
    apply(dead)
    many = [{**stream(deletionPolicy="Delete"), "metadata": {"name": f"dead-{number}", "namespace": "dead"}} for number in range(40)]
    kubectl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": many}))
    wait_until(TIMEOUT, "all have their finalizer", lambda: all(each["metadata"].get("finalizers") for each in objects() if each["metadata"]["namespace"] == "dead"))
    kubectl("delete", STREAMS, "--all", "-n", "dead", "--wait=false")
    begun = time.monotonic()
    apply(stream("alive", name="ALIVE", subjects=["alive"], deletionPolicy="Delete"))
    ready("alive")
    kubectl("delete", STREAMS, "alive", f"--timeout={TIMEOUT}s")
    seconds = time.monotonic() - begun
    expect(seconds < 25, f"a Stream came and went in {seconds:.1f} s, as if it had waited for the others' reconciles")
    held = len(get(STREAMS, "", "dead")["items"])
    expect(held == 40, f"only {held} of 40 Streams were still waiting for their cluster")
    # Once their cluster's object is gone, too, nobody is waited for.
    kubectl("delete", CLUSTERS, "headwater", "-n", "dead")
    kubectl("delete", "namespace", "dead", "--timeout=60s", timeout=70)
    return f"in {seconds:.1f} s"


@case
def removing_the_crds_deletes_no_message(world):
    """both CRDs are deleted while the operator is at work, and every object with them: the messages of a stream stay"""
    apply(stream("kept", name="KEPT", subjects=["kept"]))
    settled("kept")
    publish(world, "kept", 4)
    kubectl("delete", "crd", STREAMS, CLUSTERS, f"--timeout={TIMEOUT}s")
    time.sleep(2)
    expect(messages(world, "KEPT") == 4, f"{messages(world, 'KEPT')} of 4 messages are left")
    expect(world.operator.running(), "the operator has ended")
