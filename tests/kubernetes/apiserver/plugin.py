"""`plan` against what then happens, `rollout status`, the syncMode floor, and a pause beside Helm."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

from cases import CLUSTERS, STREAMS, case, container_says, is_condition, publish, shard, stream_info
from harness import Node, World
from lib.kube import TIMEOUT, condition, get, kubectl
from lib.programs import ROOT
from lib.waiting import expect, wait_until
from plugin_client import ROLLOUT, Space, documents, external, manifest, namespace, with_cluster

INTERVAL = {"syncMode": "interval", "syncInterval": "1s"}
FLOOR = "BelowMinSyncMode"


def stream(name: str, /, **spec: Any) -> dict[str, Any]:
    return manifest("Stream", name, **{"replicas": 3, "deletionPolicy": "Delete", **spec})


def resource(of: Any) -> str:
    return f"{of['kind'].lower()}s.headwater.dev"


def steps(item: Any) -> list[str]:
    return [step["type"] for step in item["steps"]]


def taken(world: World, owner: str) -> list[str]:
    """The steps that the operator has logged for an object."""
    return re.findall(rf'step taken .*stream={owner} step="(\w+)"', world.operators[-1].tail(100_000))


def is_stalled(space: Space, name: str, status: str = "True", kind: str = STREAMS) -> None:
    probe = is_condition(kind, name, "Stalled", status, FLOOR if status == "True" else None, space.name)
    wait_until(TIMEOUT, f"Stalled of {name} is {status}", probe)


def a_plan_says_what_then_happens(world: World) -> None:
    """plan writes nothing, and its steps, promise and removed fields are those of the apply, with or without nodes"""
    with with_cluster(world, "planned", world.nodes) as space:
        team = space.team(world)
        bucket = manifest("KeyValue", "planned-kv", replicas=3, deletionPolicy="Delete")
        reader = manifest("Consumer", "reader", streamName="planned", maxDeliver=3)
        first = [stream("planned", **INTERVAL, maxAge="1h"), bucket, reader]
        others = [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "note"}}]
        text, _ = space.plugin("plan", "-f", "-", stdin=documents(first + others))
        for wanted in ("create the consumer", "at most the last 1s", "not planned: ConfigMap"):
            expect(wanted in text and "waits" not in text, text)
        expect(not get(STREAMS, "planned", space.name), "plan has created a Stream")
        space.apply(first)
        space.roll_out()
        as_team = f"--as=system:serviceaccount:{space.name}:team"
        errors = space.plugin("discard-lost", "planned", as_team, code=1)[1]
        expect("rights of the StreamCluster's administrator" in errors and ":team" in errors, errors)
        wait_until(TIMEOUT, "it is ready", is_condition(resource(reader), "reader", "Ready", "True", None, space.name))
        kubectl("patch", STREAMS, "planned", "-n", space.name, "--type=merge", "-p", '{"spec":{"maxMsgs":7}}')
        space.roll_out("planned")

        # Client-side apply removes what the last manifest had, and keeps what was patched in.
        edit, before = [stream("planned")], len(taken(world, "planned/planned"))
        generation = get(STREAMS, "planned", space.name)["metadata"]["generation"]
        item, blind = space.plan(edit)["planned"], team.plan(edit)["planned"]
        expect(get(STREAMS, "planned", space.name)["metadata"]["generation"] == generation, "plan has changed it")
        changed = {change["field"]: change["to"] for change in item["changes"]}
        expect(changed == dict.fromkeys(("spec.maxAge", "spec.syncInterval", "spec.syncMode")), changed)
        expect(item["kept"] == [{"field": "spec.maxMsgs", "value": 7}] and not item["notes"], item)
        worst = {"fault": "power loss of all nodes", "before": "at most the last 1s", "after": "nothing"}
        expect(item["losses"][-1] == worst and item["after"]["promise"] == "always+async", item)
        expect({**blind, "notes": []} == item and "without the nodes" in blind["notes"][0], blind)
        space.apply(edit)
        team.roll_out("planned")
        found = get(STREAMS, "planned", space.name)
        expect(found["status"]["promise"]["syncMode"] == "always" and found["spec"]["maxMsgs"] == 7, found)
        # On a busy machine, the operator repeats a transfer that is slow to take effect.
        happened = taken(world, "planned/planned")[before:]
        expect(list(dict.fromkeys(happened)) == list(dict.fromkeys(steps(item))), f"{happened}, not {steps(item)}")
        expect(happened.count("GrantDurability") >= steps(item).count("GrantDurability") == 3, happened)
        expect(not steps(space.plan(edit)["planned"]), "steps are planned after the rollout")

        # The first server-side apply takes over the client-side fields; the second finds them its own.
        for spec in ({"maxAge": "2h"}, {"description": "new"}):
            edit = [manifest("Stream", "planned", deletionPolicy="Delete", **spec)]
            item = space.plan(edit, "--server-side")["planned"]
            expected = {**get(STREAMS, "planned", space.name)["spec"]}
            expected.update({change["field"].removeprefix("spec."): change["to"] for change in item["changes"]})
            space.apply(edit, "--server-side")
            stored = get(STREAMS, "planned", space.name)["spec"]
            expect(stored == {key: value for key, value in expected.items() if value is not None}, f"{stored}: {item}")

        for edit, flags, why in (
            ([stream("planned", storage="memory")], (), "storage is immutable"),
            ([stream("planned", maxMsgs=8)], ("--server-side",), "conflict"),
            ([stream("other", maxAgee="1h")], (), "maxAgee"),
            ([stream("planned", maxAgee="1h")], (), "maxAgee"),
            ([stream("other", maxAgee="1h")], ("--server-side",), "maxAgee"),
        ):
            (item,) = space.plan(edit, *flags, code=1).values()
            expect("managedFields" not in item["refused"], item)
            expect(why in item["refused"] and why in space.apply(edit, *flags, ok=False), item)
        twin = [stream("twin", name="planned")]
        stalled = space.plan(twin, code=1)["twin"]["stalled"]
        space.apply(twin)
        expect(stalled in space.roll_out("twin", code=1)[1], stalled)
        reader["spec"]["maxDeliver"] = 4
        expect(steps(space.plan([reader])["reader"]) == ["UpdateConsumer"], "the consumer is not updated")


def rollout_status_follows_many_streams(world: World) -> None:
    """rollout status groups what Streams wait for, times out, and ends when the last has switched on every pod"""

    def many(**spec: Any) -> list[Any]:
        streams = [stream(f"followed{n}", **spec) for n in range(12)]
        return [{**each, "metadata": {**each["metadata"], "labels": {"tier": "many"}}} for each in streams]

    def follow(user: Space) -> subprocess.Popen[str]:
        return user.start("rollout", "status", "-l", "tier=many", "--json", f"--timeout={ROLLOUT}s")

    def read_until(process: Any, what: str, probe: Any) -> Any:
        lines = []
        for line in process.stdout:
            lines.append(json.loads(line))
            if probe(lines[-1]):
                return lines[-1]
        return expect(False, f"never: {what}; {lines[-2:]} {process.stderr.read()}")

    with with_cluster(world, "followed", world.nodes) as space:
        team = space.team(world)
        expect("matches" in space.roll_out("-l", "tier=many", code=1)[1], "nothing is selected, yet it passes")
        expect("there is no keyvalue/x" in space.roll_out("keyvalue/x", code=1)[1], "a missing object passes")
        space.apply(many())
        expect("13 of 13 rolled out" in space.roll_out()[0], "the cluster and its Streams have not rolled out")
        held = ["followed0", "followed1"]
        kubectl("annotate", STREAMS, *held, "-n", space.name, "headwater.dev/paused=true")
        space.apply(many(**INTERVAL))
        followers = {True: follow(space), False: follow(team)}
        try:
            for is_live, process in followers.items():

                def is_held(seen: Any, is_live: bool = is_live) -> bool:
                    pods = [(pod["switched"], pod["replicas"], pod["live"]) for pod in seen["pods"]]
                    return bool(seen["done"] == 10 and pods == [(10, 12, is_live)] * 3)

                seen = read_until(process, "ten have switched on every pod", is_held)
                expect([cause["objects"] for cause in seen["waiting"]] == [held], seen)
            errors = space.plugin("rollout", "status", "-A", "-l", "tier=many", "--watch=false", code=1)[1]
            expect("followed/followed0, followed/followed1: changes are paused" in errors, errors)
            expect("timed out" in team.plugin("rollout", "status", "--timeout=1s", code=1)[1], "no timeout")
            kubectl("annotate", STREAMS, *held, "-n", space.name, "headwater.dev/paused-")
            for process in followers.values():
                read_until(process, "all are done", lambda seen: seen["done"] == 12)
                expect(process.wait() == 0, "it fails after the rollout")
        finally:
            for process in followers.values():
                process.terminate()
                process.communicate()
        promises = {each["status"]["promise"]["syncMode"] for each in get(STREAMS, "", space.name)["items"]}
        expect(promises == {"interval"}, promises)


def the_floor_stalls_what_asks_for_less(world: World) -> None:
    """below minSyncMode nothing is created or weakened; a running stream serves, and can be tightened or deleted"""

    def floor(mode: str) -> list[Any]:
        return [external(world.nodes, streamPolicy={"minSyncMode": mode})]

    def mode_on_nodes(name: str) -> str:
        return str(stream_info(world, name)["config"]["metadata"]["headwater.sync_mode"])

    with with_cluster(world, "floored", world.nodes) as space:
        space.apply([stream("weak", syncMode="noWait"), stream("doomed", syncMode="noWait"), stream("strong")])
        space.roll_out()
        planned = space.plan(floor("interval"), code=1)
        expect({name for name, item in planned.items() if item["stalled"]} == {"weak", "doomed"}, planned)
        space.apply(floor("interval"))
        is_stalled(space, "weak")
        found = get(STREAMS, "weak", space.name)
        message = condition(found, "Stalled")[2]
        expect(message == planned["weak"]["stalled"] and condition(found, "Ready")[0] == "True", found)
        expect("spec.syncMode" in message and "spec.streamPolicy.minSyncMode" in message, message)
        publish(world, "weak", 1)

        edits = [stream("strong", syncMode="noWait"), manifest("KeyValue", "unborn", syncMode="noWait")]
        planned = space.plan(edits, code=1)
        expect(all(item["stalled"] == message and not item["steps"] for item in planned.values()), planned)
        space.apply(edits)
        is_stalled(space, "strong")
        is_stalled(space, "unborn", kind=resource(edits[1]))
        expect(message in space.roll_out("strong", code=1)[1], "rollout status does not say why")
        expect(mode_on_nodes("strong") == "always" and not stream_info(world, "KV_unborn"), "the floor gave way")

        kubectl("delete", STREAMS, "doomed", "-n", space.name, timeout=ROLLOUT)
        expect(not stream_info(world, "doomed"), "the stream was not deleted")
        kubectl("delete", resource(edits[1]), "unborn", "-n", space.name)
        space.apply([stream("weak", **INTERVAL)])
        space.roll_out("weak")
        space.apply([external(world.nodes)])
        is_stalled(space, "strong", "False")
        space.roll_out()
        expect([mode_on_nodes("weak"), mode_on_nodes("strong")] == ["interval", "noWait"], "the modes are wrong")


def the_plugin_follows_a_reference_to_another_namespace(world: World) -> None:
    """plan, status and transfer-leader find a Stream's cluster and account elsewhere; a transfer releases the fence"""
    auth = Path(world.dir, "lent.toml")
    auth.write_text('[accounts.GUEST]\n[[users]]\nuser = "guest"\npassword = "not needed here"\naccount = "GUEST"\n')
    node: Any = Node(world, "lent-0")
    node.start(f"--auth-file={auth}", alone=True)
    allowed = [{"name": "guest", "account": "GUEST"}]
    try:
        with with_cluster(world, "lender", [node]) as lender, namespace("guest") as guest:
            own = [manifest("Stream", "lent", clusterRef={"name": "headwater", "namespace": "lender"})]
            expect("does not allow namespace guest" in guest.plan(own, code=1)["lent"]["stalled"], "it is allowed")
            lender.apply([external([node], allowedNamespaces=allowed)])
            expect(steps(guest.plan(own)["lent"]) == ["CreateStream"], "it is not created")
            guest.apply(own)
            wait_until(TIMEOUT, "it is ready", is_condition(STREAMS, "lent", "Ready", "True", namespace="guest"))
            expect(not steps(guest.plan(own)["lent"]), "the stream is not found in its account")
            shown = guest.plugin("status")[0]
            expect(shown.count("lender/headwater") == 2 and "GUEST" in shown, shown)
            expect("-A includes them" in lender.plugin("status")[1], "the guest's Streams are omitted in silence")
            expect(lender.plan([external([node])], code=1)["lent"]["action"] == "affected", "the guest is forgotten")
            moved = json.loads(guest.plugin("transfer-leader", "lent", "--to", node.name, "--json")[0])
            expect(moved["account"] == "GUEST", moved)
            lender.plugin("transfer-leader", "--from", node.name)
            status, answer = node.post("/v1/fence", {"holder": "someone else", "ttl_ms": 1})
            expect(status == 200, f"the fence is still held: {answer}")
    finally:
        node.process.kill()


def a_pause_takes_no_field_from_helm(world: World) -> None:
    """helm upgrade works during a pause, --resume undoes only the plugin's, and plan foresees each new revision"""

    def helm(*values: str, ok: bool = True) -> str:
        sets = [f"--set=cluster.{value}" for value in ("replicas=1", "rollout.paused=false", *values)]
        command = ["helm", "upgrade", "--install", "paused", str(ROOT / "charts/headwater"), "-n", "paused", *sets]
        run = subprocess.run(command, capture_output=True, text=True, check=False)
        expect((run.returncode == 0) == ok, f"helm {values}: {run.stdout}{run.stderr}")
        return run.stderr

    def current() -> Any:
        def probe() -> Any:
            found = get(CLUSTERS, "headwater", "paused")
            status = found.get("status", {})
            return status.get("observedGeneration") == found["metadata"]["generation"] and status.get("rollout")

        return wait_until(TIMEOUT, "the status is current", probe)

    def pod() -> Any:
        return wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "headwater-0", "paused"))["metadata"]["uid"]

    with namespace("paused") as space:
        helm("image=headwater:a")
        first = pod()
        space.plugin("roll", "--pause")
        user = json.loads(kubectl("auth", "whoami", "-o", "json")[0])["status"]["userInfo"]["username"]
        wait_until(TIMEOUT, "the status says who paused", lambda: current().get("pausedBy") == user)
        managers = {each["manager"] for each in get(CLUSTERS, "headwater", "paused")["metadata"]["managedFields"]}
        expect("kubectl-headwater" in managers and "unknown" not in managers, managers)
        # Without the pause, the operator would replace this pod at once.
        broken = json.dumps({"status": {"containerStatuses": container_says({"reason": "InvalidImageName"})}})
        kubectl("patch", "pod", "headwater-0", "-n", "paused", "--subresource=status", "--type=merge", "-p", broken)

        spec: dict[str, Any] = {"replicas": 1, "rollout": {"paused": False}, "image": "headwater:a"}
        values = ["image=headwater:a"]
        for field, value, written in (
            ("streamPolicy", {"minSyncMode": "always"}, "streamPolicy.minSyncMode=always"),
            ("image", "headwater:b", "image=headwater:b"),
        ):
            spec[field], revision = value, current()["revision"]
            values.append(written)
            edit = [manifest("StreamCluster", "headwater", **spec)]
            item = space.plan(edit, "--server-side", "--field-manager=helm")["headwater"]
            expect(not any("meta.helm.sh" in change["field"] for change in item["changes"]), item)
            helm(*values)
            expect(item["restartsPods"] == (current()["revision"] != revision) == (field == "image"), item)
        expect(f"paused by {user}" in item["waits"][0], item)
        probe = is_condition(CLUSTERS, "headwater", "RolloutComplete", "False", "Paused", "paused", (user,))
        wait_until(TIMEOUT, "the roll is paused", probe)
        expect(pod() == first, "the pod was replaced during the pause")
        space.plugin("roll", "--resume")
        wait_until(TIMEOUT, "the roll continues", lambda: pod() != first)

        # As the plugin of release 0.1.0 paused.
        patch = ["--field-manager=unknown", "--type=merge", "-p", '{"spec":{"rollout":{"paused":true}}}']
        kubectl("patch", CLUSTERS, "headwater", "-n", "paused", *patch)
        expect("conflict" in helm(*values, ok=False), "Helm fails for another reason")
        space.plugin("roll", "--resume")
        helm(*values, "rollout.paused=true")
        errors = space.plugin("roll", "--resume", code=1)[1]
        expect("spec.rollout.paused, which helm set" in errors, errors)
        expect(current()["pausedBy"] == "spec.rollout.paused", current())


shard("nodes")
case(a_plan_says_what_then_happens)
case(rollout_status_follows_many_streams)
case(the_floor_stalls_what_asks_for_less)
case(the_plugin_follows_a_reference_to_another_namespace)
case(a_pause_takes_no_field_from_helm)
