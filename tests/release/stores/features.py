"""A workload with the features of format level 3, in numbered rounds whose results depend on all rounds before.

A release runs the first rounds for a fixture, and the build under test continues on its stores or backups. The fixtures
hold the results of `create` and `work`, so changes to those must stay true for them.
"""

import asyncio
import contextlib
import json
import signal
import subprocess
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import nats
import nodes
from lib.waiting import eventually_passes
from nats.aio.client import Client
from nats.aio.msg import Msg

# A fixture has this many rounds: one in checkpoints, and one in the WAL.
ROUNDS = 2
# A fixture must not expire.
CENTURY_HOURS = 100 * 365 * 24
CENTURY = CENTURY_HOURS * 3600 * 10**9
FAR = "2200-01-01T00:00:00Z"
ADMIN = f"--url=http://{nodes.HOSTS['n1']}:{nodes.HTTP_PORT}"
ZONE = "assigned"
# The stream that `nats stream backup` saves.
SNAPSHOT = "EVENTS"
AUTH = """no_auth_user = "app"
users = [{ user = "app", no_password = true }, { user = "shop", password = "fixture", account = "SHOP" }]
accounts.SHOP.max_storage = "1GiB"
"""
STREAMS: dict[str, dict[str, Any]] = {
    "JOBS": {"retention": "workqueue"},
    "JOBS1": {"retention": "workqueue", "num_replicas": 1},
    "EVENTS": {"retention": "interest"},
    "COUNTS": {"allow_msg_counter": True},
    "TTLS": {"allow_msg_ttl": True, "subject_delete_marker_ttl": CENTURY, "max_msgs_per_subject": 1},
    "PLANS": {"allow_msg_schedules": True},
    "DUE": {"allow_msg_schedules": True, "allow_msg_ttl": True},
    "PLACED": {"num_replicas": 1, "placement": {"tags": ["n2"]}, "allow_atomic": True},
    "CHANGED": {"metadata": {"headwater.sync_mode": "noWait"}},
    "ORDERS": {
        "first_seq": 1000,
        "duplicate_window": CENTURY,
        "subject_transform": {"src": "ORDERS.*", "dest": "ORDERS.in.{{wildcard(1)}}"},
        "republish": {"src": "ORDERS.>", "dest": "copies.>"},
    },
    "MIRROR": {"subjects": [], "mirror": {"name": "ORDERS"}, "mirror_direct": True},
    "ALL": {
        "subjects": [],
        "sources": [
            {"name": "ORDERS", "filter_subject": "ORDERS.in.0"},
            {"name": "PLACED", "subject_transforms": [{"src": "PLACED.>", "dest": "placed.>"}]},
        ],
    },
}
GROUP = {"priority_groups": ["main"]}
CONSUMERS: dict[str, dict[str, Any]] = {
    "JOBS.worker": {},
    "JOBS1.worker": {},
    "EVENTS.fast": {},
    "EVENTS.slow": {"filter_subject": "EVENTS.a"},
    "ORDERS.push": {"deliver_subject": "pushed", "deliver_group": "workers", "sample_freq": "50%"},
    "ORDERS.pinned": {"priority_policy": "pinned_client", "priority_timeout": CENTURY, **GROUP},
    "ORDERS.overflow": {"priority_policy": "overflow", **GROUP},
    "ORDERS.paused": {"pause_until": FAR, "replay_policy": "original"},
    "ORDERS.reset": {},
}
# These describe the running cluster, or the build that answers.
VOLATILE = {"ts", "cluster", "last_active", "num_waiting", "push_bound", "pause_remaining", "active", "lag", "error"}
VOLATILE |= {"pinned_client_id", "pinned_ts", "alternates", "type", "_nats.ver", "_nats.level"}


def expect(what: str, found: object, wanted: object) -> None:
    assert found == wanted, f"{what}: found {found!r}, wanted {wanted!r}"


@dataclass
class Account:
    client: Client

    async def request(self, subject: str, body: bytes, headers: dict[str, str] | None = None) -> Any:
        answer = json.loads((await self.client.request(subject, body, nodes.TIMEOUT, headers=headers)).data)
        assert "error" not in answer, f"{subject}: {answer}"
        return answer

    async def api(self, subject: str, **body: object) -> Any:
        return await self.request(f"$JS.API.{subject}", json.dumps(body).encode() if body else b"")

    async def publish(self, subject: str, headers: dict[str, str] | None = None) -> Any:
        return await self.request(subject, f"for {subject} ".encode() * 40, headers)

    async def fetch(self, consumer: str, sequences: list[int], **options: object) -> list[Msg]:
        """Pulls messages, which must have these sequences."""
        inbox = await self.client.subscribe(self.client.new_inbox())
        body = json.dumps({"batch": len(sequences), **options}).encode()
        await self.client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{consumer}", body, inbox.subject)
        messages = [await inbox.next_msg(nodes.TIMEOUT) for _ in sequences]
        await inbox.unsubscribe()
        expect(consumer, [message.reply and message.metadata.sequence.stream for message in messages], sequences)
        return messages

    async def acknowledge(self, *replies: str, kind: bytes = b"+ACK") -> None:
        for reply in replies:
            await self.client.request(reply, kind, nodes.TIMEOUT)

    async def messages(self, stream: str) -> list[Any]:
        found: list[Any] = []
        for _ in range((await self.api(f"STREAM.INFO.{stream}"))["state"]["messages"]):
            seq = found[-1]["seq"] + 1 if found else 1
            found.append((await self.api(f"STREAM.MSG.GET.{stream}", seq=seq, next_by_subj=">"))["message"])
        return found

    async def holds(self, stream: str, count: int) -> None:
        async def check() -> None:
            expect(f"messages in {stream}", (await self.api(f"STREAM.INFO.{stream}"))["state"]["messages"], count)

        await eventually_passes(check)


Accounts = dict[str, Account]


@contextlib.asynccontextmanager
async def running(binary: str, root: Path, level: int | None, stop: signal.Signals) -> AsyncIterator[Accounts]:
    (root / "auth.toml").write_text(AUTH)
    async with (
        nodes.running(binary, root, level, stop, ["--auth-file=auth.toml", "--tags={name}", "--balance=none"]),
        await nats.connect(nodes.URLS[0]) as default,
        await nats.connect(nodes.URLS[2], user="shop", password="fixture") as shop,
    ):
        yield {"$G": Account(default), "SHOP": Account(shop)}


def backup(binary: str, root: Path, *arguments: str) -> None:
    command = [str(Path(binary).resolve()), "backup", *arguments, f"--storage={root / 'backups'}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=nodes.TIMEOUT, check=False)
    assert done.returncode == 0, done


def nats_cli(root: Path, *arguments: str) -> None:
    command = ["nats", "--no-context", f"--server={nodes.URLS[0]}", *arguments, "--no-progress"]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=nodes.TIMEOUT, check=False)
    assert done.returncode == 0, done


def zone_of_n1() -> object:
    found = nodes.ask_all("/v1/topology")[0]["nodes"]
    return next(node["assigned"].get("zone") for node in found if node["name"] == "n1")


def stream_config(name: str) -> dict[str, Any]:
    return {"name": name, "subjects": [f"{name}.>"], "num_replicas": 3, "allow_direct": True, **STREAMS[name]}


async def create(accounts: Accounts) -> None:
    default, shop = accounts["$G"], accounts["SHOP"]
    for name in STREAMS:
        await default.api(f"STREAM.CREATE.{name}", **stream_config(name))
    for path, options in CONSUMERS.items():
        stream, name = path.split(".")
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": CENTURY, **options}
        await default.api(f"CONSUMER.CREATE.{path}", stream_name=stream, config=config)
    await shop.api("STREAM.CREATE.ORDERS", name="ORDERS", subjects=["ORDERS.>"], num_replicas=3)
    await shop.client.jetstream(timeout=nodes.TIMEOUT).create_key_value(bucket="carts", history=2)


async def work(accounts: Accounts, number: int) -> None:
    default = accounts["$G"]
    steps = [work_queue(default, name, number) for name in ("JOBS", "JOBS1")]
    steps += [step(default, number) for step in (interest, headers, orders)]
    await asyncio.gather(*steps, other_account(accounts["SHOP"], number))


async def work_queue(account: Account, name: str, number: int) -> None:
    """Leaves one message pending, and acknowledges the one from two rounds ago."""
    sequences = [(await account.publish(f"{name}.job"))["seq"] for _ in range(4)]
    expect(name, sequences, [4 * number + each for each in (1, 2, 3, 4)])
    first, _, third, fourth = await account.fetch(f"{name}.worker", sequences)
    await account.acknowledge(first.reply, fourth.reply)
    await account.acknowledge(third.reply, kind=b"+TERM")
    if number >= 2:
        seq = 4 * (number - 2) + 2
        await account.acknowledge(f"$JS.ACK.{name}.worker.1.{seq}.{seq}.0.0")
    await account.holds(name, min(number + 1, 2))


async def interest(account: Account, number: int) -> None:
    """The slow consumer falls behind by one message a round, which the stream must keep."""
    sequences = [(await account.publish(f"EVENTS.{token}"))["seq"] for token in "abab"]
    messages = await account.fetch("EVENTS.fast", sequences) + await account.fetch("EVENTS.slow", [2 * number + 1])
    await account.acknowledge(*(message.reply for message in messages))
    await account.holds("EVENTS", number + 1)


async def headers(account: Account, number: int) -> None:
    total = await account.request("COUNTS.large", b"", {"Nats-Incr": f"+{10**20}"})
    expect("the counter", total["val"], str((number + 1) * 10**20))
    for ttl in ("never", f"{CENTURY_HOURS}h"):
        await account.publish(f"TTLS.{number}.{ttl}", {"Nats-TTL": ttl})
    # The first replaces the last round's.
    for name, schedule in (("once", f"@at {FAR}"), (f"every{number}", f"@every {CENTURY_HOURS}h")):
        await account.publish(f"PLANS.{name}", {"Nats-Schedule": schedule, "Nats-Schedule-Target": "PLANS.out"})
    await account.holds("PLANS", number + 2)
    expect("CHANGED", (await account.publish("CHANGED.x"))["seq"], number + 1)


async def orders(account: Account, number: int) -> None:
    """Transforms, republishing, message ids, atomic batches, copies, erasure, and every kind of consumer."""
    client, first = account.client, 1000 + 3 * number
    pushed, copies = await client.subscribe("pushed", "workers"), await client.subscribe("copies.>")
    for each in range(3):
        ack = await account.publish(f"ORDERS.{each}", {"Nats-Msg-Id": f"{number}-{each}"})
        expect("ORDERS", ack["seq"], first + each)
        expect("the republished copy", (await copies.next_msg(nodes.TIMEOUT)).subject, f"copies.in.{each}")
        message = await pushed.next_msg(nodes.TIMEOUT)
        expect("the pushed message", message.metadata.sequence.stream, first + each)
        if each != 1:
            await account.acknowledge(message.reply)
    await pushed.unsubscribe()
    await copies.unsubscribe()
    for earlier in range(number):
        ack = await account.publish("ORDERS.0", {"Nats-Msg-Id": f"{earlier}-0"})
        expect("a duplicate", (ack.get("duplicate"), ack["seq"]), (True, 1000 + 3 * earlier))
    await account.api("CONSUMER.UNPIN.ORDERS.pinned", group="main")
    for name in ("pinned", "overflow"):
        messages = await account.fetch(f"ORDERS.{name}", [first, first + 1, first + 2], group="main")
        await account.acknowledge(messages[0].reply, messages[2].reply)
    await account.api("CONSUMER.RESET.ORDERS.reset", seq=first + 1)
    await account.fetch("ORDERS.reset", [first + 1])

    batch = {"Nats-Batch-Id": f"batch-{number}"}
    await client.publish("PLACED.a", b"first", headers=batch | {"Nats-Batch-Sequence": "1"})
    ack = await account.publish("PLACED.b", batch | {"Nats-Batch-Sequence": "2", "Nats-Batch-Commit": "1"})
    expect("the batch", ack["seq"], 2 * number + 2)
    expect("the node of PLACED", (await account.api("STREAM.INFO.PLACED"))["cluster"]["leader"], "n2")
    await account.holds("MIRROR", 3 * number + 3)
    await account.holds("ALL", 3 * number + 3)
    # Erasing writes a checkpoint, which would leave a fixture's last round nothing to replay.
    await account.api("STREAM.MSG.DELETE.ORDERS", seq=first + 2, no_erase=number == ROUNDS - 1)


async def other_account(account: Account, number: int) -> None:
    expect("SHOP's ORDERS", (await account.publish("ORDERS.0"))["seq"], number + 1)
    update = await account.publish("$KV.carts.mine", {"Nats-Expected-Last-Subject-Sequence": str(number)})
    expect("the key's revision", update["seq"], number + 1)


async def start_timers(account: Account, number: int, seconds: int) -> None:
    """A TTL and a schedule that become due only after the fixture is written."""
    due = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + seconds))
    await account.publish(f"DUE.expires.{number}", {"Nats-TTL": str(seconds)})
    await account.publish(
        f"DUE.plan.{number}", {"Nats-Schedule": f"@at {due}", "Nats-Schedule-Target": f"DUE.{number}"}
    )


async def timers_have_fired(accounts: Accounts) -> None:
    async def check() -> None:
        subjects = sorted(message["subject"] for message in await accounts["$G"].messages("DUE"))
        expect("DUE", subjects, [f"DUE.{number}" for number in range(ROUNDS)])

    await eventually_passes(check)


def lasting(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: lasting(inner) for key, inner in value.items() if key not in VOLATILE}
    return [lasting(inner) for inner in value] if isinstance(value, list) else value


async def observe(accounts: Accounts) -> dict[str, Any]:
    """Every stream's configuration, state, messages and consumers."""

    async def stream(account: Account, name: str) -> Any:
        consumers = {each["name"]: each for each in (await account.api(f"CONSUMER.LIST.{name}"))["consumers"] or []}
        info = await account.api(f"STREAM.INFO.{name}", deleted_details=True, subjects_filter=">")
        return lasting({"info": info, "messages": await account.messages(name), "consumers": consumers})

    found: dict[str, Any] = {}
    for owner, account in accounts.items():
        names = [name for name in (await account.api("STREAM.NAMES"))["streams"] if name != "DUE"]
        streams = await asyncio.gather(*(stream(account, name) for name in names))
        found |= {f"{owner}/{name}": each for name, each in zip(names, streams, strict=True)}
    return found


def differences(path: str, found: Any, wanted: Any, ignored: set[str]) -> list[str]:
    """A later build may report more fields."""
    if path.endswith((" info sources", " info mirror")):
        return []  # A copy's position advances in the background. The next round shows whether it is right.
    if isinstance(found, dict) and isinstance(wanted, dict):
        pairs = [(key, found.get(key), wanted[key]) for key in wanted if key not in ignored]
    elif isinstance(found, list) and isinstance(wanted, list) and len(found) == len(wanted):
        pairs = list(zip(range(len(found)), found, wanted, strict=True))
    else:
        return [] if found == wanted else [f"{path}: found {found!r}, wanted {wanted!r}"]
    return [line for key, *values in pairs for line in differences(f"{path} {key}", values[0], values[1], ignored)]


async def audit(accounts: Accounts, ledger: dict[str, Any], is_restored: bool = False) -> None:
    async def check() -> None:
        replicas = [replica for replica in nodes.replicas() if replica["stream"]]
        configs = [stream_config("DUE"), *(stream["info"]["config"] for stream in ledger.values())]
        wanted = sum(config["num_replicas"] ** 2 for config in configs)
        expect("voters, as all replicas list them", sum(len(replica["voters"]) for replica in replicas), wanted)
        expect("phases", {replica["phase"] for replica in replicas}, {"Recovered"})
        expect("losses", [loss for replica in replicas for loss in replica["losses"]], [])
        found = await observe(accounts)
        expect("streams", set(found), set(ledger))
        lines = differences("", found, ledger, {"created"} if is_restored else set())
        assert not lines, "\n".join(lines)

    # A stream that is still electing its leader answers with an error.
    await eventually_passes(check)
