"""Writes a fixture for workers.py with a released binary: write_workers.py BINARY FORMAT_LEVEL FILE.tar.xz

The archive holds three stores with held dead letters, deferred order keys, in-memory streams and sideloaded entries,
backups of both kinds, and a ledger. The first round ends in a clean stop, which writes checkpoints. The second ends in
`kill -9`, so it must be replayed. Needs `nats` on the PATH, GNU tar and `fallocate`.
"""

import asyncio
import json
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import features
import nodes
import workers
from features import CENTURY, Account, expect
from lib.waiting import eventually_passes
from workers import FROM, FULL, LETTER, MISSING, Ledger

R1 = {"num_replicas": 1}
IN_MEMORY = {"storage": "memory", "max_msgs_per_subject": 5, "metadata": {"headwater.in_memory": "true"}}
STREAMS: dict[str, dict[str, Any]] = {
    FULL: {"max_msgs": 1, "discard": "new", "metadata": {FROM: "BLOCKED"}},
    # Their letters refer to stored messages.
    "STORED": {},
    "QUEUE": {"retention": "workqueue"},
    "BLOCKED": {},
    # Their letters' messages were removed before the checkpoint, and in LIMITED after it too.
    "PURGED": {},
    "PURGED1": R1,
    "LIMITED": {"max_msgs": 2},
    # Their purge is in no checkpoint.
    "REPLAYED": {},
    "REPLAYED1": R1,
    "KEYS": {},
    "KEYQUEUE": {"retention": "workqueue", **R1},
    "CACHE": IN_MEMORY,
    "CACHE1": IN_MEMORY | R1,
    "BULK": {},
}
HELD = {"metadata": {"headwater.dead_letter_stream": MISSING}}
ORDERED = {"metadata": {"headwater.order_key": "2"}}
CONSUMERS: dict[str, dict[str, Any]] = {
    **{f"{name}.worker": HELD for name in ("STORED", "QUEUE", "PURGED", "PURGED1", "LIMITED", "REPLAYED", "REPLAYED1")},
    "STORED.once": HELD | {"max_deliver": 1},
    "LIMITED.other": HELD,
    "BLOCKED.worker": {"metadata": {"headwater.dead_letter_stream": FULL}},
    "KEYS.worker": ORDERED,
    "KEYQUEUE.worker": ORDERED,
}
# Large enough to be sideloaded in `always`. Its period is too long for a frame's compression, but not for xz.
BULK = random.Random(1).randbytes(66_000) * 4


def text(name: str, seq: int) -> bytes:
    return f"<message {seq} of {name}>".encode()


async def add_consumer(account: Account, path: str, options: dict[str, Any]) -> None:
    stream, name = path.split(".")
    config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": CENTURY, **options}
    await account.api(f"CONSUMER.CREATE.{path}", stream_name=stream, config=config)


async def create(account: Account) -> None:
    for name, options in STREAMS.items():
        config = {"name": name, "subjects": [f"{name}.>"], "num_replicas": 3, **options}
        await account.api(f"STREAM.CREATE.{name}", **config)
    for path, options in CONSUMERS.items():
        await add_consumer(account, path, options)


async def publish(account: Account, name: str, seq: int, repeats: int = 3) -> Any:
    """Returns the part of a letter that the message determines."""
    subject, payload, headers = f"{name}.job.{seq}", text(name, seq) * repeats, {"Trace": f"t {seq}"} if seq % 2 else {}
    expect(f"the sequence in {name}", (await account.request(subject, payload, dict(headers) or None))["seq"], seq)
    time = (await account.api(f"STREAM.MSG.GET.{name}", seq=seq))["message"]["time"]
    headers |= {f"{LETTER}Stream": name, f"{LETTER}Sequence": str(seq), f"{LETTER}Time": time}
    return {"subject": subject, "data": workers.digest(payload), "headers": headers}


def letter(message: Any, **headers: str) -> Any:
    return message | {"headers": message["headers"] | {LETTER + key: value for key, value in headers.items()}}


async def terminate(account: Account, ledger: Ledger, name: str, number: int, repeats: int = 3) -> None:
    """Makes two letters. In STORED, a second consumer makes its own of the same messages."""
    for seq in (2 * number + 1, 2 * number + 2):
        message = await publish(account, name, seq, repeats)
        detail = {} if seq % 2 else {"Detail": f"bad input {seq}"}
        (delivered,) = await account.fetch(f"{name}.worker", [seq])
        await account.acknowledge(delivered.reply, kind=" ".join(["+TERM", *detail.values()]).encode())
        ledger[name]["letters"].append(
            letter(message, Consumer="worker", Deliveries="1", Reason="terminated", **detail)
        )
        if name == "STORED":
            (delivered,) = await account.fetch("STORED.once", [seq])
            await account.acknowledge(delivered.reply, kind=b"-NAK")
            await until_settled(account, "STORED.once")
            ledger[name]["letters"].append(letter(message, Consumer="once", Deliveries="1", Reason="max_deliver"))


async def until_settled(account: Account, consumer: str) -> None:
    async def check() -> None:
        expect(f"pending acks of {consumer}", (await account.api(f"CONSUMER.INFO.{consumer}"))["num_ack_pending"], 0)

    await eventually_passes(check)


async def displace(account: Account, ledger: Ledger, recent: list[Any], number: int) -> None:
    """`max_msgs` removes messages that neither consumer has received."""
    for seq in range(4 * number + 1, 4 * number + 5):
        recent.append(await publish(account, "LIMITED", seq))
        if len(recent) > 2:
            message = recent.pop(0)
            for consumer in ("worker", "other"):
                ledger["LIMITED"]["letters"].append(
                    letter(message, Consumer=consumer, Deliveries="0", Reason="max_msgs")
                )


async def defer(account: Account, name: str, keys: dict[str, Any], number: int) -> None:
    """Key `a` stays blocked. Key `b` is left free with messages that wait, and the consumer reads past both."""
    last = f"last{number}"
    for key in (*"aababb", last):
        seq = (await account.publish(f"{name}.{key}"))["seq"]
        keys.setdefault(key, {"outstanding": None, "waiting": []})["waiting"].append(seq)
    await workers.deliver_free_keys(account, name, keys)
    await workers.acknowledge(account, keys["b"], keys[last])
    expect(
        f"the position in {name}", (await account.api(f"CONSUMER.INFO.{name}.worker"))["delivered"]["stream_seq"], seq
    )


async def fill_caches(account: Account) -> None:
    for name in ("CACHE", "CACHE1"):

        async def is_open(name: str = name) -> None:
            await add_consumer(account, f"{name}.reader", {})

        await eventually_passes(is_open)
        for seq in (1, 2):
            await publish(account, name, seq)
        await account.fetch(f"{name}.reader", [1])


async def work(account: Account, ledger: Ledger, recent: list[Any], number: int) -> None:
    await fill_caches(account)
    for name in ("STORED", "QUEUE", "BLOCKED", "REPLAYED", "REPLAYED1"):
        await terminate(account, ledger, name, number)
        if name == "BLOCKED":
            await account.holds(FULL, 1)
    if number == 0:
        # Together, these two letters are larger than one batch to a target.
        await terminate(account, ledger, "PURGED", number, repeats=27_000)
        await terminate(account, ledger, "PURGED1", number)
        await account.api("CONSUMER.DELETE.PURGED1.worker")
    for name in ("REPLAYED", "REPLAYED1") if number else ("PURGED", "PURGED1"):
        await account.api(f"STREAM.PURGE.{name}")
    await displace(account, ledger, recent, number)
    for name in ("KEYS", "KEYQUEUE"):
        await defer(account, name, ledger[name]["keys"], number)
    for each in range(8):
        await account.request("BULK.data", text("BULK", 8 * number + each + 1) + BULK)


def check_store(binary: str, store: Path) -> None:
    """Fails unless the files hold what the fixture is for."""
    dump = subprocess.check_output([Path(binary).resolve(), "inspect", store], text=True)
    checkpoints = b"".join(path.read_bytes() for path in store.glob("streams/*/checkpoint"))
    copied = {name.decode() for name in re.findall(rb"<message \d+ of (\w+)>", checkpoints)}
    expect(f"streams with letters' bodies in the checkpoints of {store}", copied - {"PURGED1"}, {"PURGED", "LIMITED"})
    for wanted in ("kept in memory", "reference group", ".link"):
        assert wanted in dump, f"{store} lacks {wanted!r}"


async def write(binary: str, level: int, root: Path) -> None:
    ledger: Ledger = {name: {"letters": [], "keys": {}} for name in STREAMS}
    recent: list[Any] = []
    for number, stop in enumerate((signal.SIGTERM, signal.SIGKILL)):
        async with features.running(binary, root, level, stop) as accounts:
            account = accounts["$G"]
            await (workers.audit(account, ledger) if number else create(account))
            await work(account, ledger, recent, number)
            await nodes.until("all replicas are current", nodes.has_settled)
            for name, entry in ledger.items():
                entry["seen"] = await workers.observe(account, name)
            replayed = ("STORED", "LIMITED", "REPLAYED", "KEYS", "BULK")
            marks = [replica["watermarks"] for replica in nodes.replicas() if replica["stream"] in replayed]
    if {0 < mark["persisted"] < mark["applied"] for mark in marks} != {True}:
        sys.exit(f"the streams need a checkpoint and a WAL to replay on every node, but have {marks}")
    for name in nodes.HOSTS:
        check_store(binary, root / name)
    # A backup writes checkpoints, so it is taken from a copy.
    copy = Path(shutil.copytree(root, root / "copy", ignore=shutil.ignore_patterns("copy")))
    async with features.running(binary, copy, level, signal.SIGKILL) as accounts:
        await workers.audit(accounts["$G"], ledger)
        await fill_caches(accounts["$G"])
        for name in ("CACHE", "CACHE1"):
            ledger[name]["seen"] = await workers.observe(accounts["$G"], name)
        features.backup(binary, root, "create", features.ADMIN)
        (root / "snapshots").mkdir()
        for name in workers.in_files(ledger):
            features.nats_cli(root, "stream", "backup", name, f"snapshots/{name}")
    (root / "ledger.json").write_text(json.dumps({"format_level": level, "streams": ledger}))


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, level, file = sys.argv[1:]
    with tempfile.TemporaryDirectory() as root:
        asyncio.run(write(binary, int(level), Path(root)))
        # Without the preallocated zeros, the copies of a message are close enough for xz to find them.
        for path in Path(root).glob("n?/wal/*"):
            subprocess.run(["fallocate", "--dig-holes", path], check=True)
        pack = ["tar", "--create", "--xz", "--sparse", "--directory", root]
        with open(file, "xb") as archive:
            subprocess.run([*pack, "ledger.json", "backups", "snapshots", *nodes.HOSTS], stdout=archive, check=True)


if __name__ == "__main__":
    main()
