"""Opens every archive in fixtures/ with HEADWATER_BIN, and audits it against the ledger in it.

Arguments select the tests whose name or fixture, such as `workers/0.2.0-level-4.tar.xz`, contains one of them.
"""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

import features
import nats
import nodes
import workers
from nats.js.errors import NotFoundError

# A direct get adds these.
DIRECT_HEADERS = {"Nats-Stream", "Nats-Subject", "Nats-Sequence", "Nats-Time-Stamp"}


def expect(what, found, wanted):
    assert found == wanted, f"{what}: found {found!r}, wanted {wanted!r}"


async def read(js, name, seq):
    try:
        message = await js.get_msg(name, seq, direct=True)
    except NotFoundError:
        return None
    headers = {key: value for key, value in message.headers.items() if key not in DIRECT_HEADERS}
    return {"subject": message.subject, "payload": (message.data or b"").hex(), "headers": headers}


def undelivered(ledger):
    return sorted(seq for seq in map(int, ledger["messages"]) if seq > ledger["delivered"])


async def audit(js, name, ledger):
    info, messages = await js.stream_info(name), ledger["messages"]
    for key, wanted in ledger["config"].items():
        found = getattr(info.config, key)
        expect(f"{name} {key}", {k: found.get(k) for k in wanted} if key == "metadata" else found, wanted)
    state = (info.state.messages, info.state.first_seq, info.state.last_seq)
    expect(f"{name} count, first and last", state, (len(messages), min(map(int, messages)), ledger["last_seq"]))
    for seq in range(1, ledger["last_seq"] + 2):
        expect(f"{name} message {seq}", await read(js, name, seq), messages.get(str(seq)))
    worker = await js.consumer_info(name, "worker")
    expect(f"{name} delivered", worker.delivered.stream_seq, ledger["delivered"])
    expect(f"{name} pending acks", worker.num_ack_pending, len(ledger["unacknowledged"]))
    expect(f"{name} undelivered", worker.num_pending, len(undelivered(ledger)))


async def continue_work(client, name, ledger):
    """Deduplication, the sequence and the consumer continue where they were. Updates the ledger."""
    js, subject = client.jetstream(timeout=nodes.TIMEOUT), f"{name}.orders.new"
    for seq, message in ledger["messages"].items():
        if message["headers"]:
            ack = await js.publish(subject, b"again", headers=dict(message["headers"]))
            expect(f"{name} duplicate of {seq}", (ack.duplicate, ack.seq), (True, int(seq)))
    ledger["last_seq"] += 1
    payload = b"compressible " * 200
    expect(f"{name} next sequence", (await js.publish(subject, payload)).seq, ledger["last_seq"])
    ledger["messages"][str(ledger["last_seq"])] = {"subject": subject, "payload": payload.hex(), "headers": {}}
    for reply in ledger["unacknowledged"].values():
        await client.request(reply, b"-NAK", nodes.TIMEOUT)
    wanted = [(int(seq), 2) for seq in ledger["unacknowledged"]] + [(seq, 1) for seq in undelivered(ledger)]
    worker, found = await js.pull_subscribe_bind("worker", name), []
    while len(found) < len(wanted):
        for message in await worker.fetch(len(wanted) - len(found), nodes.TIMEOUT):
            found.append((message.metadata.sequence.stream, message.metadata.num_delivered))
            await message.ack_sync(nodes.TIMEOUT)
    expect(f"{name} deliveries and their counts", sorted(found), sorted(wanted))
    ledger.update(unacknowledged={}, delivered=ledger["last_seq"])


async def opens_whole(root):
    """At the store's own format level first, then twice at the newest, with new writes in between."""
    fixture = json.loads((root / "ledger.json").read_text())
    ledgers = fixture["streams"]
    replicas = len(nodes.HOSTS) + sum(ledger["config"]["num_replicas"] for ledger in ledgers.values())
    for level, stop in ((fixture["format_level"], signal.SIGTERM), (None, signal.SIGKILL), (None, signal.SIGKILL)):
        async with nodes.running(os.environ["HEADWATER_BIN"], root, level, stop):
            await nodes.until(
                "all replicas are open", lambda: len(nodes.replicas()) == replicas and nodes.has_settled()
            )
            for url in nodes.URLS:
                async with await nats.connect(url) as client:
                    js = client.jetstream(timeout=nodes.TIMEOUT)
                    expect("streams", {info.config.name for info in await js.streams_info()}, set(ledgers))
                    for name, ledger in ledgers.items():
                        await audit(js, name, ledger)
            async with await nats.connect(nodes.URLS[0]) as client:
                for name, ledger in ledgers.items():
                    await continue_work(client, name, ledger)


async def keeps_its_features(root):
    """At the store's own format level, then at the newest. Each start finds what the one before it left."""
    fixture = json.loads((root / "ledger.json").read_text())
    ledger = fixture["streams"]
    for number, level in enumerate((fixture["format_level"], None), start=features.ROUNDS):
        async with features.running(os.environ["HEADWATER_BIN"], root, level, signal.SIGKILL) as accounts:
            await features.audit(accounts, ledger)
            expect("assigned topology", features.zone_of_n1(), features.ZONE)
            await features.timers_have_fired(accounts)
            await features.work(accounts, number)
            ledger = await features.observe(accounts)


async def restores_whole(root):
    """Both kinds of backup, into a new cluster."""
    binary, ledger = os.environ["HEADWATER_BIN"], json.loads((root / "ledger.json").read_text())["streams"]
    for name in nodes.HOSTS:
        shutil.rmtree(root / name)
    async with features.running(binary, root, None, signal.SIGKILL) as accounts:
        features.backup(binary, root, "verify")
        features.backup(binary, root, "restore", features.ADMIN)
        await features.audit(accounts, ledger, is_restored=True)
        await features.timers_have_fired(accounts)
        await accounts["$G"].api(f"STREAM.DELETE.{features.SNAPSHOT}")
        features.nats_cli(root, "stream", "restore", "snapshot")
        await features.audit(accounts, ledger, is_restored=True)
        await features.work(accounts, features.ROUNDS)


async def finishes_its_work(root):
    """At the store's own format level, as in a cluster that is pinned."""
    fixture = json.loads((root / "ledger.json").read_text())
    async with features.running(os.environ["HEADWATER_BIN"], root, fixture["format_level"], signal.SIGKILL) as accounts:
        await workers.audit(accounts["$G"], fixture["streams"])
        await workers.finish(accounts["$G"], fixture["streams"])


async def finishes_its_work_after_an_upgrade(root):
    """At the newest level, after this build has replayed the store, purged held messages, and written checkpoints."""
    binary, ledger = os.environ["HEADWATER_BIN"], json.loads((root / "ledger.json").read_text())["streams"]
    async with features.running(binary, root, None, signal.SIGKILL) as accounts:
        await workers.audit(accounts["$G"], ledger)
        await accounts["$G"].api("STREAM.PURGE.STORED")
        ledger["STORED"]["seen"] = await workers.observe(accounts["$G"], "STORED")
    async with features.running(binary, root, None, signal.SIGTERM) as accounts:
        await workers.audit(accounts["$G"], ledger)
    async with features.running(binary, root, None, signal.SIGKILL) as accounts:
        await workers.audit(accounts["$G"], ledger)
        await workers.finish(accounts["$G"], ledger)


async def finishes_restored_work(root, restore):
    """In a new cluster. `restore` returns the ledger of the streams that it has restored."""
    binary, ledger = os.environ["HEADWATER_BIN"], json.loads((root / "ledger.json").read_text())["streams"]
    for name in nodes.HOSTS:
        shutil.rmtree(root / name)
    async with features.running(binary, root, None, signal.SIGKILL) as accounts:
        ledger = restore(binary, ledger)
        await workers.audit(accounts["$G"], ledger, is_restored=True)
        await workers.finish(accounts["$G"], ledger, is_restored=True)


async def finishes_the_work_in_its_backup(root):
    def restore(binary, ledger):
        features.backup(binary, root, "restore", features.ADMIN)
        return ledger

    await finishes_restored_work(root, restore)


async def finishes_the_work_in_its_snapshots(root):
    """Those of streams that hold letters have Headwater's format, and the others nats-server's."""

    def restore(_, ledger):
        for name in workers.in_files(ledger):
            features.nats_cli(root, "stream", "restore", f"snapshots/{name}", f"--timeout={nodes.TIMEOUT}s")
        return workers.in_files(ledger)

    await finishes_restored_work(root, restore)


TESTS = {
    "stores": [opens_whole],
    "features": [keeps_its_features, restores_whole],
    "workers": [
        finishes_its_work,
        finishes_its_work_after_an_upgrade,
        finishes_the_work_in_its_backup,
        finishes_the_work_in_its_snapshots,
    ],
}


def logged_no_error(root):
    # A replica that could not read its files would be repaired from its peers and pass the audit.
    lines = [line for log in root.glob("*.log") for line in log.read_text().splitlines()]
    expect("errors in the logs", [line for line in lines if "ERROR" in line or "panicked" in line], [])


def main():
    found = {kind: sorted(Path(__file__).with_name("fixtures").glob(f"{kind}/*.tar.xz")) for kind in TESTS}
    tests, failed = [(fixture, test) for kind in TESTS for test in TESTS[kind] for fixture in found[kind]], 0
    if words := sys.argv[1:]:
        names = [f"{test.__name__} {fixture.parent.name}/{fixture.name}" for fixture, test in tests]
        tests = [test for test, name in zip(tests, names, strict=True) if any(word in name for word in words)]
    for fixture, test in tests:
        root = Path(tempfile.mkdtemp(prefix="headwater-stores-"))
        try:
            subprocess.run(["tar", "-xf", fixture, "-C", root], check=True)
            asyncio.run(test(root))
            logged_no_error(root)
        except Exception:
            failed += 1
            print(f"FAILED {test.__name__} {fixture.name}; logs and stores are in {root}\n{traceback.format_exc()}")
        else:
            shutil.rmtree(root)
    print(f"stores: {len(tests) - failed} passed, {failed} failed")
    return 1 if failed or not tests or not all(found.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
