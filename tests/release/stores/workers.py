"""Checks a fixture of write_workers.py against its ledger, through the client API alone.

The ledger has an entry for each stream, with these keys:

- `seen`: its configuration, state, messages and consumers, as the release reported them.
- `letters`: the dead letters that its consumers have made, oldest first.
- `keys`: for each order key of its consumer, the ack subject of the `outstanding` message, and the sequences `waiting`.
"""

import asyncio
import base64
import hashlib
import json
from typing import Any

import features
import nodes
from features import Account, expect
from lib.waiting import eventually_passes

Ledger = dict[str, Any]
FROM = "headwater.dead_letters_from"
LETTER = "Headwater-Dead-Letter-"
# The targets of dead letters. The first does not exist, and the second has stored one letter and is full.
MISSING, FULL = "MISSING", "FULL"


def digest(payload: bytes) -> str:
    return hashlib.sha256(payload).hexdigest()


def is_in_memory(entry: Any) -> bool:
    return "headwater.in_memory" in entry["seen"]["info"]["config"]["metadata"]


def in_files(ledger: Ledger) -> Ledger:
    """The streams that `nats stream backup` can save."""
    return {name: entry for name, entry in ledger.items() if not is_in_memory(entry)}


async def messages(account: Account, name: str) -> list[Any]:
    """The stream's messages, with a digest in place of each payload."""
    return [each | {"data": digest(base64.b64decode(each.get("data", "")))} for each in await account.messages(name)]


async def observe(account: Account, name: str) -> Any:
    consumers = {each["name"]: each for each in (await account.api(f"CONSUMER.LIST.{name}"))["consumers"] or []}
    info = await account.api(f"STREAM.INFO.{name}", deleted_details=True, subjects_filter=">")
    return features.lasting({"info": info, "messages": await messages(account, name), "consumers": consumers})


async def audit(account: Account, ledger: Ledger, is_restored: bool = False) -> None:
    """Every stream is as the release left it, except that a restart empties those in memory."""

    async def check(name: str) -> None:
        found, wanted = await observe(account, name), ledger[name]["seen"]
        if is_in_memory(ledger[name]) and not is_restored:
            expect(f"consumers of {name}", found["consumers"], {})
            wanted = {"info": {"config": wanted["info"]["config"], "state": {"last_seq": 0}}, "messages": []}
        lines = features.differences(name, found, wanted, {"created"} if is_restored else set())
        assert not lines, "\n".join(lines)

    async def check_all() -> None:
        replicas = [replica for replica in nodes.replicas() if replica["stream"]]
        wanted = sum(entry["seen"]["info"]["config"]["num_replicas"] ** 2 for entry in ledger.values())
        expect("voters, as all replicas list them", sum(len(replica["voters"]) for replica in replicas), wanted)
        expect("phases", {replica["phase"] for replica in replicas}, {"Recovered"})
        expect("losses", [loss for replica in replicas for loss in replica["losses"]], [])
        expect("streams", set((await account.api("STREAM.NAMES"))["streams"]), set(ledger))
        await asyncio.gather(*map(check, ledger))

    await eventually_passes(check_all)


def as_letter(message: Any) -> Any:
    """A target's message in the ledger's form."""
    lines = base64.b64decode(message["hdrs"]).decode().splitlines()[1:]
    headers = dict(line.split(": ", 1) for line in lines if line)
    del headers[f"{LETTER}Position"]
    return {"subject": message["subject"], "data": message["data"], "headers": headers}


async def letters_arrive(account: Account, ledger: Ledger) -> None:
    """Once the targets can take them, every letter arrives once, whole and in order."""
    sources = [name for name, entry in ledger.items() if entry["letters"]]
    await account.api(f"STREAM.CREATE.{MISSING}", name=MISSING, num_replicas=3, metadata={FROM: ",".join(sources)})
    await account.api(f"STREAM.UPDATE.{FULL}", **ledger[FULL]["seen"]["info"]["config"] | {"max_msgs": -1})

    async def check() -> None:
        found = [as_letter(each) for target in (MISSING, FULL) for each in await messages(account, target)]
        for name in sources:
            own = [letter for letter in found if letter["headers"][f"{LETTER}Stream"] == name]
            expect(f"letters of {name}", own, ledger[name]["letters"])

    await eventually_passes(check)
    for name in sources:
        if ledger[name]["seen"]["info"]["config"]["retention"] == "workqueue":
            await account.holds(name, 0)


async def pull(account: Account, stream: str, count: int) -> dict[int, str]:
    """The ack subjects of the next messages by sequence. There must be exactly `count`."""
    inbox, found = await account.client.subscribe(account.client.new_inbox()), {}
    subject = f"$JS.API.CONSUMER.MSG.NEXT.{stream}.worker"
    for _ in range(count):
        await account.client.publish(subject, b"1", inbox.subject)
        message = await inbox.next_msg(nodes.TIMEOUT)
        expect(f"deliveries of a message of {stream}", message.metadata.num_delivered, 1)
        found[message.metadata.sequence.stream] = message.reply
    await account.client.publish(subject, json.dumps({"batch": 1, "no_wait": True}).encode(), inbox.subject)
    expect(f"one more message of {stream}", (await inbox.next_msg(nodes.TIMEOUT)).reply, "")
    await inbox.unsubscribe()
    return found


async def deliver_free_keys(account: Account, name: str, keys: dict[str, Any]) -> None:
    """Exactly the keys without an outstanding message get their oldest one. Updates `keys`."""
    free = {key["waiting"].pop(0): key for key in keys.values() if key["waiting"] and not key["outstanding"]}
    found = await pull(account, name, len(free))
    expect(f"deliveries of {name}", sorted(found), sorted(free))
    for seq, key in free.items():
        key["outstanding"] = found[seq]


async def acknowledge(account: Account, *keys: dict[str, Any]) -> None:
    for key in keys:
        if key["outstanding"]:
            await account.acknowledge(key["outstanding"])
        key["outstanding"] = None


async def keys_continue(account: Account, name: str, keys: dict[str, Any]) -> None:
    while any(key["waiting"] or key["outstanding"] for key in keys.values()):
        await deliver_free_keys(account, name, keys)
        await acknowledge(account, *keys.values())
    info = await account.api(f"CONSUMER.INFO.{name}.worker")
    expect(f"what is left for the consumer of {name}", (info["num_pending"], info["num_ack_pending"]), (0, 0))


async def finish(account: Account, ledger: Ledger, is_restored: bool = False) -> None:
    """Finishes the work that the release left, and publishes to every stream."""
    keyed = [keys_continue(account, name, entry["keys"]) for name, entry in ledger.items() if entry["keys"]]
    await asyncio.gather(letters_arrive(account, ledger), *keyed)
    for name in ledger.keys() - {FULL}:
        is_empty = is_in_memory(ledger[name]) and not is_restored
        last = 0 if is_empty else ledger[name]["seen"]["info"]["state"]["last_seq"]
        expect(f"the next sequence of {name}", (await account.publish(f"{name}.next"))["seq"], last + 1)
