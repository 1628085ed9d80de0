"""Writes a fixture of features.py with a released binary: write_features.py BINARY FORMAT_LEVEL FILE.tar.xz

The archive holds three stores, backups of both kinds, and a ledger of what the release reported. The first round ends
in a clean stop, which writes checkpoints. The second ends in `kill -9`, so it must be replayed.
Needs `nats` on the PATH.
"""

import asyncio
import json
import shutil
import signal
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path

import features
import nodes
from lib.waiting import eventually_passes

# Longer than writing the fixture takes.
TIMER_SECONDS = 90


def assign_zone() -> None:
    url = f"http://{nodes.HOSTS['n1']}:{nodes.HTTP_PORT}/v1/nodes/n1/topology"
    body = json.dumps({"zone": features.ZONE}).encode()
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"}, method="PUT")
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=nodes.TIMEOUT).close()


async def leave_marker(account: features.Account, number: int) -> None:
    subject = f"TTLS.{number}.expired"
    seq = (await account.publish(subject, {"Nats-TTL": "1s"}))["seq"]

    async def is_replaced() -> None:
        assert (await account.api("STREAM.MSG.GET.TTLS", last_by_subj=subject))["message"]["seq"] > seq

    await eventually_passes(is_replaced)


async def write(binary: str, level: int, root: Path) -> None:
    started = time.monotonic()
    for number, stop in enumerate((signal.SIGTERM, signal.SIGKILL)):
        async with features.running(binary, root, level, stop) as accounts:
            default = accounts["$G"]
            if number == 0:
                await features.create(accounts)
                assign_zone()
            await features.work(accounts, number)
            if number == 0:
                strict = features.stream_config("CHANGED") | {"metadata": {"headwater.sync_mode": "always"}}
                await default.api("STREAM.UPDATE.CHANGED", **strict)
                await nodes.until("CHANGED is in sync", lambda: "noWait" not in str(modes("CHANGED")))
            await features.start_timers(default, number, TIMER_SECONDS)
            await leave_marker(default, number)
            if number == 0:
                # The later backup shares objects with this one.
                features.backup(binary, root, "create", features.ADMIN)
            await nodes.until("all replicas are current", nodes.has_settled)
            ledger = await features.observe(accounts)
            marks = [replica["watermarks"] for replica in nodes.replicas() if replica["stream"] in ("JOBS", "ORDERS")]
    if {0 < mark["persisted"] < mark["applied"] for mark in marks} != {True}:
        sys.exit(f"the streams need a checkpoint and a WAL to replay on every node, but have {marks}")
    # A backup writes checkpoints, so it is taken from a copy.
    copy = Path(shutil.copytree(root, root / "copy", ignore=shutil.ignore_patterns("copy", "backups")))
    async with features.running(binary, copy, level, signal.SIGKILL) as accounts:
        await features.audit(accounts, ledger)
        features.backup(binary, root, "create", features.ADMIN)
        features.nats_cli(root, "stream", "backup", features.SNAPSHOT, "snapshot")
    if time.monotonic() - started > TIMER_SECONDS:
        sys.exit("the timers fired before the fixture was complete")
    (root / "ledger.json").write_text(json.dumps({"format_level": level, "streams": ledger}))


def modes(stream: str) -> list[object]:
    return [replica["promise"] for replica in nodes.replicas() if replica["stream"] == stream]


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, level, file = sys.argv[1:]
    with tempfile.TemporaryDirectory() as root:
        asyncio.run(write(binary, int(level), Path(root)))
        with tarfile.open(file, "x:xz") as archive:
            for name in ("ledger.json", "backups", "snapshot", *nodes.HOSTS):
                archive.add(Path(root, name), name)


if __name__ == "__main__":
    main()
