"""The HTTP monitoring pages."""

import json
import re
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

from harness import Transcript
from lib.waiting import poll

from .consuming import case

COUNTS = "num_pending num_ack_pending num_redelivered num_waiting"


def get(t: Transcript, path: str, node: int = 0) -> Any:
    """The page, or the status of an error."""
    try:
        with urllib.request.urlopen(f"http://{t.http[node]}{path}", timeout=10) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return error.code


def pick(value: dict[str, Any], keys: str) -> dict[str, Any]:
    return {key: value[key] for key in keys.split() if key in value}


def until(read: Callable[[], Any]) -> Any:
    return poll(read, 10)


def stream_in(page: dict[str, Any], name: str) -> dict[str, Any]:
    streams = (stream for account in page.get("account_details", []) for stream in account.get("stream_detail", []))
    return next((stream for stream in streams if stream["name"] == name), {})


def lagging_consumer(t: Transcript, stream: str) -> None:
    t.stream(stream)
    t.consumer(stream, "c", filter_subject=f"{stream}.a")
    t.fill(f"{stream}.a", 7)
    t.fill(f"{stream}.b", 2)
    first, second, _ = t.pull(stream, "c", {"batch": 3}, log=False, most=3)
    t.ack(first)
    t.ack(second, "-NAK")
    t.pull(stream, "c", {"batch": 1}, log=False, most=1)
    t.consumer_state(stream, "c")


@case("monitoring/jsz-parameters", ("single",))
def _(t: Transcript) -> None:
    before = get(t, "/jsz?raft=1")
    lagging_consumer(t, "MJ")
    totals = pick(get(t, "/jsz?raft=1"), "streams consumers messages bytes streams_leader consumers_leader")
    t.json("added: ", {key: value - before.get(key, 0) for key, value in totals.items()})
    for query in (
        *("", "accounts=1", "accounts=False", "acc=$G", "acc=other&consumers=1", "accounts=1&offset=1", "config=1"),
        *("acc=$G&offset=1", "streams=T&limit=1", "streams=1&config=1", "consumers=1&direct-consumers=1&raft=1"),
        *("acc=%24G&consumers=true&config=true", "streams=1&leader-only=1&stream-leader-only=1"),
    ):
        page = get(t, f"/jsz?{query}")
        stream = stream_in(page, "MJ")
        t.json(f"{query}: ", pick(page, "total accounts"))
        t.json("accounts: ", [pick(a, "id name reserved_storage") for a in page.get("account_details", [])])
        t.json("stream: ", pick(stream, "name created config consumer_detail stream_raft_group"))
        t.json("state: ", pick(stream.get("state", {}), "messages bytes first_seq last_seq last_ts consumer_count"))


@case("monitoring/jsz-in-a-cluster", ("cluster",))
def _(t: Transcript) -> None:
    lagging_consumer(t, "MC")
    leader = t.api("CONSUMER.INFO.MC.c", log=False)["cluster"]["leader"]
    led = 0
    for node in range(3):
        # A follower applies the consumer's creation after the leader has answered.
        until(lambda: stream_in(get(t, "/jsz?consumers=1", node), "MC").get("consumer_detail"))  # noqa: B023
        varz, page = get(t, "/varz", node), get(t, "/jsz?consumers=1&raft=1", node)
        stream = stream_in(page, "MC")
        (consumer,) = stream["consumer_detail"]
        t.check("connect_urls has every node", set(varz["connect_urls"]) == {f"{h}:{p}" for h, p in t.addresses})
        t.check("the leader is named", consumer["cluster"]["leader"] == leader)
        t.check("the Raft group is named", stream["stream_raft_group"] == stream["cluster"]["raft_group"])
        t.log(f"{page['meta_cluster']['cluster_size']} {[group['name'] for group in stream['consumer_raft_groups']]}")
        led += bool(stream_in(get(t, "/jsz?streams=1&stream-leader-only=1", node), "MC"))
        if varz["server_name"] == leader:
            counts = pick(consumer, COUNTS)
    t.json(f"{led} leader: ", counts)
    t.c.sub("routed.*", "workers")

    def routed(subs: str, key: str) -> list[Any]:
        found = (sub for route in get(t, f"/routez?subs={subs}", 1)["routes"] for sub in route.get(key, []))
        return [sub for sub in found if "routed" in str(sub)]

    t.json("routes: ", until(lambda: routed("1", "subscriptions_list")))
    t.json("routes: ", [pick(sub, "subject qgroup") for sub in routed("detail", "subscriptions_list_detail")])


@case("monitoring/connections", ("single",))
def _(t: Transcript) -> None:
    until(lambda: not get(t, "/connz")["total"])
    a, b, c = (t.connect(connect={"name": name}) for name in "abc")
    for conn, subjects, sent in ((b, "x y z", []), (c, "y", [("x", 1), ("x", 1)]), (a, "p q", [("y", 50)])):
        for subject in subjects.split():
            conn.sub(subject)
        for subject, size in sent:
            conn.pub(subject, "." * size)
        conn.flush()
    for conn in (b, a, c):
        conn.flush()
        conn.pub("unheard")
        conn.flush()
        time.sleep(0.02)
    b.flush()  # A PING is not activity.
    orders = ("cid", "start", "subs", "msgs_to", "msgs_from", "bytes_to", "bytes_from", "last", "idle", "uptime")
    for query in (
        *(f"sort={order}" for order in orders),
        *("offset=1&limit=1", "offset=9", "offset=-1&limit=-1", "sort=subs&limit=2", "state=OPEN", "acc=$G"),
        *("acc=other", "user=nobody", "mqtt_client=x", "cid=999999"),
    ):
        page = get(t, f"/connz?{query}")
        names = [conn["name"] for conn in page["connections"] or []]
        t.json(f"{query}: {names} ", pick(page, "num_connections total offset limit"))

    def show(query: str) -> None:
        (conn,) = until(lambda: get(t, f"/connz?cid={c.info['client_id']}&{query}")["connections"])
        for sub in conn.get("subscriptions_list_detail", []):
            t.check("the subscription names its connection", sub.pop("cid") == conn["cid"])
        t.check("durations", all(re.fullmatch(r"[\d.]+[µm]?s", conn.pop(key)) for key in ("rtt", "idle", "uptime")))
        t.check("address", (conn.pop("cid"), conn.pop("port")) == (c.info["client_id"], port))
        t.check("at most an error line is pending", conn.pop("pending_bytes") < 50)
        t.json(f"{query}: ", conn)

    port = c.sock.getsockname()[1]
    for query in ("", "subs=1", "subs=detail&auth=1"):
        show(query)
    c.send("PUB big 99999999\r\n")
    show("state=closed&subs=1")
    show("state=any")


@case("monitoring/subscriptions", ("single",))
def _(t: Transcript) -> None:
    for subject, queue in (("ms.*", "q"), ("ms.a", ""), ("ms.b", "")):
        t.c.sub(subject, queue)
    t.c.send("UNSUB 2 5\r\n")
    t.c.pub("ms.a")
    t.c.flush()
    for query in ("subs=1&test=ms.a", "subs=1&test=ms.c&acc=$G", "subs=1&test=ms.a&offset=2", "subs=1&acc=other", ""):
        page = get(t, f"/subsz?{query}")
        found = [pick(sub, "account subject qgroup sid msgs max") for sub in page.get("subscriptions_list", [])]
        t.json(f"{query}: ", [pick(page, "total offset limit"), sorted(found, key=lambda sub: sub["sid"])])
    t.log(f"limit=1: {len(get(t, '/subsz?subs=1&limit=1')['subscriptions_list'])}")


@case("monitoring/server", ("single",))
def _(t: Transcript) -> None:
    varz = get(t, "/varz")
    t.json(
        "", pick(varz, "max_payload max_pending max_control_line ping_interval ping_max write_deadline connect_urls")
    )
    t.check("cpu and mem", varz["cpu"] >= 0 and varz["mem"] > 0)
    t.json("", pick(get(t, "/accountz?acc=$G")["account_detail"], "account_name jetstream_enabled expired complete"))

    def received() -> Any:
        return next(a["received"]["bytes"] for a in get(t, "/accstatz?unused=1")["account_statz"] if a["acc"] == "$G")

    before = received()
    t.c.pub("unheard", "12345")
    t.log(f"received {until(lambda: received() - before)}")
    t.stream("MH")
    t.consumer("MH", "c")
    for query in (
        *("js-enabled-only=true", "js-server-only=true", "js-meta-only=1", "details=1", "account=other", "stream=MH"),
        *(
            f"account=$G&{rest}"
            for rest in ("stream=no", "consumer=c", "stream=MH&consumer=c", "stream=MH&consumer=no")
        ),
    ):
        t.json(f"healthz?{query}: ", get(t, f"/healthz?{query}"))


@case("monitoring/bad-values", ("single",))
def _(t: Transcript) -> None:
    for page, names in {
        "jsz": "consumers direct-consumers stream-leader-only raft offset limit",
        "connz": "sort auth subs offset limit cid state",
        "subsz": "subs offset limit test",
        "routez": "subs",
        "accountz": "acc",
        "accstatz": "unused",
        "healthz": "js-enabled js-enabled-only js-server-only js-meta-only details",
    }.items():
        for name in names.split():
            t.check(f"{page} rejects {name}=*", get(t, f"/{page}?{name}=*") == 400)
    for query in ("sort=stop", "sort=reason&state=any", "cid=-1", "limit=1.5", "offset=99999999999999999999"):
        t.check(f"connz rejects {query}", get(t, f"/connz?{query}") == 400)
