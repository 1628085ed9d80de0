"""What `plan` predicts of edits and deletions, the Warning when messages are removed, and its confirmation."""

import json
import random
from typing import Any

from cases import CLUSTERS, IS_LONG, STREAMS, case, is_condition, js, publish, shard, stream_info
from harness import World
from lib.kube import TIMEOUT, condition, get, kubectl, told
from lib.waiting import expect, wait_until
from plugin import INTERVAL, resource, steps, stream, taken
from plugin_client import ROLLOUT, Space, documents, manifest, namespace, with_cluster

CONFIRM = "headwater.dev/confirm-removal"
EDITS = 40 if IS_LONG else 6


def messages(world: World, name: str) -> int:
    return int(stream_info(world, name)["state"]["messages"])


def reaches(space: Space, of: Any, type_: str, status: str, reason: str | None = None) -> str:
    """Waits for a condition of the current generation, and returns its message."""
    kind, name = resource(of), of["metadata"]["name"]

    def probe() -> Any:
        found = get(kind, name, space.name)
        is_current = found.get("status", {}).get("observedGeneration") == found["metadata"]["generation"]
        return is_current and is_condition(kind, name, type_, status, reason, space.name)()

    wait_until(TIMEOUT, f"{name} has {type_}={status}", probe)
    return str(condition(get(kind, name, space.name), type_)[2])


def confirmed(of: Any, stalled: str) -> Any:
    """The manifest with the annotation that the message of `Stalled` asks for."""
    value = json.loads(stalled.split(f"{CONFIRM}: ")[1])
    return {**of, "metadata": {**of["metadata"], "annotations": {CONFIRM: value}}}


def random_edits_of_a_stream_do_what_was_planned(world: World) -> None:
    """the steps and the removed messages of seeded edits are those that plan predicts, and each removal is a Warning"""
    dice = random.Random(6)
    choices: list[dict[str, Any]] = [
        {"maxMsgs": 25},
        {"maxBytes": 1500},
        {"maxMsgsPerSubject": 4},
        {"retention": "interest"},
        {"maxMsgs": 10, "discard": "new"},
        {"maxAge": "1h"},
        INTERVAL,
        {"allowAsyncFlush": False},
    ]
    with with_cluster(world, "edited", world.nodes) as space:
        js(world, "STREAM.CREATE.edited", {"name": "edited", "subjects": ["edited.*"], "num_replicas": 3})
        reset = {"retention": "limits", "discard": "old", "maxMsgs": -1, "maxBytes": -1, "maxMsgsPerSubject": -1}
        base = {"subjects": ["edited.*"], "syncMode": "always", "allowAsyncFlush": True, **reset}
        removing = 0
        for _ in range(EDITS):
            space.apply([stream("edited", **base)])
            space.roll_out("edited")
            for subject in dice.sample("abc", 2):
                publish(world, f"edited.{subject}", dice.randint(15, 30))
            spec = {key: value for choice in dice.sample(choices, 2) for key, value in choice.items()}
            edit = [stream("edited", **{**base, **spec})]
            before, logged = messages(world, "edited"), len(taken(world, "edited/edited"))
            item = space.plan(edit)["edited"]
            space.apply(edit)
            space.roll_out("edited")
            happened, removed = taken(world, "edited/edited")[logged:], before - messages(world, "edited")
            expect(list(dict.fromkeys(happened)) == list(dict.fromkeys(steps(item))), f"{spec}: {happened}, {item}")
            expect(bool(item["removals"]) == bool(removed), f"{spec} has removed {removed}: {item}")
            for each in item["removals"]:
                is_right = each["removed"] == removed or (each["accuracy"] != "exact" and each["removed"] > removed)
                expect(is_right and each["messages"] == before, f"{spec} has removed {removed} of {before}: {each}")
                told("edited", "MessagesRemoved", "Warning", [each["description"]], space.name)
                removing += 1
        expect(removing >= EDITS // 3, f"only {removing} edits have removed messages")


def random_edits_of_a_cluster_restart_what_was_planned(world: World) -> None:
    """a seeded edit of a StreamCluster leads to a new revision of its pods exactly if plan predicts a restart"""
    dice = random.Random(74)
    choices: dict[str, list[Any]] = {
        "image": ["headwater:a", "headwater:b"],
        "podLabels": [{}, {"team": "a"}],
        "config": [{}, {"maxPayload": "2Mi"}],
        "storage": [{"size": "10Gi"}, {"size": "20Gi"}],
        "streamPolicy": [{}, {"confirmRemovals": True}, {"minSyncMode": "always", "enforce": True}],
        "rollout": [{"paused": True}, {"paused": True, "canaryDuration": "20s"}],
    }
    spec = {field: values[0] for field, values in choices.items()}
    with namespace("revised") as space:

        def revision() -> Any:
            def probe() -> Any:
                found = get(CLUSTERS, "headwater", space.name)
                status = found.get("status", {})
                return status.get("observedGeneration") == found["metadata"]["generation"] and status.get("rollout")

            return wait_until(TIMEOUT, "the status is current", probe)["revision"]

        space.apply([manifest("StreamCluster", "headwater", replicas=1, **spec)])
        seen = set()
        for _ in range(EDITS):
            field, before = dice.choice(sorted(choices)), revision()
            spec[field] = dice.choice([value for value in choices[field] if value != spec[field]])
            edit = [manifest("StreamCluster", "headwater", replicas=1, **spec)]
            item = space.plan(edit)["headwater"]
            space.apply(edit)
            expect(item["restartsPods"] == (revision() != before), f"{field}: {item}")
            seen.add(item["restartsPods"])
        expect(len(seen) == 2, "the seed tries only one outcome")


def a_removal_waits_for_its_confirmation(world: World) -> None:
    """with confirmRemovals, an edit of a Stream or Consumer that removes messages is stalled until it is annotated"""
    with with_cluster(world, "guarded", world.nodes, streamPolicy={"confirmRemovals": True}) as space:
        reader = manifest("Consumer", "reader", streamName="guarded", deletionPolicy="Delete")
        space.apply([stream("guarded", subjects=["guarded.*"], maxMsgs=100)])
        space.roll_out("guarded")
        publish(world, "guarded.a", 12)
        publish(world, "guarded.b", 7)

        edit = stream("guarded", subjects=["guarded.*"], maxMsgs=50, retention="interest")
        text, _ = space.plugin("plan", "-f", "-", stdin=documents([edit]), code=1)
        expect("warning: removes 19 of 19 messages" in text and "1 removing messages, 1 stalled" in text, text)
        space.apply([edit])
        expect(reaches(space, edit, "Stalled", "True", "RemovalNotConfirmed") in text, text)
        expect(messages(world, "guarded") == 19, "the edit was applied")
        # With a consumer for every message, the same edit removes none.
        space.apply([reader])
        reaches(space, reader, "Ready", "True")
        kubectl("annotate", STREAMS, "guarded", "-n", space.name, "poke=1")
        reaches(space, edit, "ConfigSynced", "True")

        reader["spec"]["filterSubject"] = "guarded.b"
        stalled = space.plan([reader], code=1)["reader"]["stalled"]
        space.apply([reader])
        expect(reaches(space, reader, "Stalled", "True", "RemovalNotConfirmed") == stalled, stalled)
        item = space.plan([confirmed(reader, stalled)])["reader"]
        expect(steps(item) == ["UpdateConsumer"] and item["removals"][0]["removed"] == 12, item)
        space.apply([confirmed(reader, stalled)])
        told("reader", "MessagesRemoved", "Warning", ["removes 12 of 19 messages"], space.name)
        expect(messages(world, "guarded") == 7, "the count is wrong")

        # Each of two consumers keeps what the other gives up.
        pair = [reader, manifest("Consumer", "second", streamName="guarded", deletionPolicy="Delete")]
        space.apply(pair[1:])
        reaches(space, pair[1], "Ready", "True")
        removals = [item["removals"] for item in space.plan(pair, "--delete").values()]
        expect(not removals[0] and [each["removed"] for each in removals[1]] == [7], removals)
        for each in pair:
            each["spec"]["filterSubject"] = "guarded.c"
        space.apply(pair)

        def outcomes() -> list[str]:
            found = [get(resource(reader), name, space.name) for name in ("reader", "second")]
            current = [each for each in found if each["status"]["observedGeneration"] == each["metadata"]["generation"]]
            return sorted(condition(each, "ConfigSynced")[1] for each in current)

        wait_until(TIMEOUT, "only one is applied", lambda: outcomes() == ["InSync", "RemovalNotConfirmed"])
        expect(messages(world, "guarded") == 7, "both were applied")

        copy = stream("copy", sources=[{"name": "guarded"}], retention="limits")
        space.apply([copy])
        reaches(space, copy, "Ready", "True")
        for planned in (space.plan([copy], "--delete"), space.plan([stream("copy", sources=[])])):
            uncounted = [each["stream"] for each in planned["copy"]["removals"] if each["removed"] is None]
            expect(uncounted == ["guarded"], planned)

        planned = space.plan([edit], "--delete")
        expect([item["removals"][0]["removed"] for item in planned.values()] == [7], planned)
        expect(not get(STREAMS, "guarded", space.name)["metadata"].get("deletionTimestamp"), "plan has deleted it")
        kubectl("delete", STREAMS, "guarded", "-n", space.name, timeout=ROLLOUT)
        told("guarded", "MessagesRemoved", "Warning", ["removes 7 of 7 messages"], space.name)


def every_kind_is_planned(world: World) -> None:
    """plan has steps for Accounts, Users, Backups and Restores, stalls what the operator would, and plans deletions"""
    storage = {"persistentVolumeClaim": {"claimName": "backups"}}
    objects = [
        manifest("StreamCluster", "headwater", replicas=1, image="headwater:a", users={"enabled": True}),
        manifest("Account", "shop"),
        manifest("User", "ann", account="shop", grants={"publish": ["later"]}),
        manifest("Backup", "nightly", storage=storage, schedule="@daily", retention={"keepLast": 3}),
        manifest("Restore", "first", storage=storage),
    ]
    with namespace("nine") as space:
        planned = space.plan(objects)
        expected = [["Create"], ["WriteAuthFile"], ["WriteAuthFile", "WriteSecret"], ["ApplyWorkload", "Prune"]]
        expect([steps(item) for item in planned.values()] == [*expected, ["ApplyWorkload"]], planned)
        expect("later" in planned["ann"]["waits"][0] and "ready" in planned["first"]["waits"][0], planned)
        root = manifest("User", "root", account="$SYS")
        stalled = space.plan([*objects, root], code=1)["root"]["stalled"]
        space.apply([*objects, root])
        expect(reaches(space, root, "Stalled", "True") == stalled, stalled)
        wait_until(TIMEOUT, "ann has a login", lambda: get(resource(objects[2]), "ann", "nine")["status"].get("entry"))
        expect(not any(steps(item) for item in space.plan(objects).values()), "unchanged objects have steps")

        objects[2]["spec"]["rotation"] = {"version": 2}
        expect(steps(space.plan(objects)["ann"]) == ["WriteAuthFile", "RevokeLogin", "WriteSecret"], "no revocation")
        deleted = [steps(item) for item in space.plan(objects, "--delete").values()]
        expect(deleted == [["Delete"], ["WriteAuthFile"], ["RevokeLogin"], *[["DeleteWorkload"]] * 2], deleted)
        missing = space.plan([manifest("User", "nobody")], "--delete", code=1)["nobody"]
        expect("not found" in missing["refused"], missing)
        too_many = space.plan([stream("wide")], code=1)["wide"]["stalled"]
        expect("3 replicas need 3 nodes, and the cluster has 1" in too_many, too_many)


shard("nodes")
case(random_edits_of_a_stream_do_what_was_planned)
case(random_edits_of_a_cluster_restart_what_was_planned)
case(a_removal_waits_for_its_confirmation)
case(every_kind_is_planned)
