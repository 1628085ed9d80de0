"""No request ends a node, and what a request made can be restarted, backed up, restored and deleted.

HEADWATER_LONG=1 runs more seeds, and HEADWATER_SEED=N only that one.
"""

import contextlib
import itertools
import json
import os
import tarfile
import unittest
from pathlib import Path
from unittest import mock

from extremes import Extremes
from fixtures import Storage, leader, names
from lib.client import until_routed
from lib.files import scratch
from lib.logins import Nodes
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually

SEEDS = range(40 if os.environ.get("HEADWATER_LONG") else 1)
if "HEADWATER_SEED" in os.environ:
    SEEDS = [int(os.environ["HEADWATER_SEED"])]
# Written by 85af755, which had no limits. Stream WIDE has 10,001 subjects and the metadata key `_headwater.pending`.
# Stream DEEP has a subject of 100,000 tokens, and its consumer `c` has such a filter.
ABOVE_LIMITS = Path(__file__).with_name("above-limits.tar.xz")
_inboxes = itertools.count()


class Site(Nodes):
    """Started from nats-server's configuration file, because only that can raise the limit on control lines."""

    def __init__(self, directory, count):
        super().__init__(directory, count, "max_control_line: 131072\nmax_payload: 8MB\n", kind="nats-server")
        self.binary, self.token = find_headwater(), directory / "token"
        self.token.write_text("the-token-of-this-test\n")

    def start(self, node):
        with mock.patch.dict(os.environ, HEADWATER_ADMIN_TOKEN_FILE=str(self.token)):
            super().start(node)


@contextlib.contextmanager
def nodes(count):
    with scratch() as directory, Site(directory, count) as site:
        until_ready(site)
        yield site
        site.check_alive()
        for node in range(count):
            assert "panicked" not in site.log(node), site.log(node)


def until_ready(site):
    site.until_healthy()
    for node in range(len(site.ports)):
        eventually(lambda node=node: site.page(node, "/v1/nodes")["format_level"] >= 3)
        eventually(lambda node=node: site.page(node, "/varz")["routes"] == len(site.ports) - 1)


def restart(site):
    site.check_alive()
    for step in (site.kill, site.start):
        for node in range(len(site.ports)):
            step(node)
    until_ready(site)


def admin(site):
    return f"--url=http://127.0.0.1:{site.ports[0][1]}", f"--admin-token-file={site.token}"


def ask(client, subject, body="", headers=None, inbox=""):
    """The first reply, which must come. It is parsed unless it has headers."""
    inbox = f"_INBOX.ask{next(_inboxes)}{inbox}"
    sid = client.subscribe(inbox)
    block = "NATS/1.0\r\n" + "".join(f"{k}: {v}\r\n" for k, v in headers.items()) + "\r\n" if headers else ""
    if block:
        client.send(f"HPUB {subject} {inbox} {len(block)} {len(block) + len(body)}\r\n{block}{body}")
    else:
        client.publish(subject, body, inbox)
    reply = client.next(sid)
    client.send(f"UNSUB {sid}")
    return reply.headers if reply.headers else json.loads(reply.payload or "{}")


def api(client, subject, body):
    return ask(client, f"$JS.API.{subject}", json.dumps(body) if body else "")


def configurations(client):
    """Of every stream and its consumers."""

    def of(stream):
        consumers = client.api(f"CONSUMER.LIST.{stream}")["consumers"]
        return client.api(f"STREAM.INFO.{stream}")["config"], [consumer["config"] for consumer in consumers]

    return eventually(lambda: [{stream: of(stream) for stream in names(client)}])[0]


class Case(unittest.TestCase):
    def assert_same(self, client, before):
        """Without a diff, which would take minutes."""
        after = configurations(client)
        self.assertEqual([name for name in before | after if before.get(name) != after.get(name)], [])

    def delete_all(self, client):
        for stream, (_, consumers) in configurations(client).items():
            for consumer in consumers[:1]:
                client.api(f"CONSUMER.DELETE.{stream}.{consumer['durable_name']}")
            client.api(f"STREAM.DELETE.{stream}")
        self.assertEqual(names(client), [])

    def check_life_cycle(self, site):
        backup = Storage(self.enterContext(scratch()))
        with site.client(0) as client:
            before = configurations(client)
        restart(site)
        with site.client(0) as client:
            self.assert_same(client, before)
            backup("create", *admin(site), "--verify")
            self.delete_all(client)
            backup("restore", *admin(site))
            self.assert_same(client, before)
            self.delete_all(client)
        restart(site)


class Seeded(Case):
    def test_extreme_requests_are_answered_and_what_they_make_can_be_restored(self):
        for seed in SEEDS:
            count = 3 if seed % 2 else 1
            with self.subTest(seed=seed), nodes(count) as site:
                with site.client(count - 1) as client:
                    self.send_requests(client, Extremes(seed), count)
                self.check_life_cycle(site)

    def send_requests(self, client, make, replicas):
        streams, origins, consumers = 0, [], 0
        while streams < 5:
            name = f"S{streams}"
            config = make.stream(name, origins) | {"num_replicas": make.pick([1, replicas])}
            if "error" in api(client, f"STREAM.CREATE.{name}", config):
                continue
            for consumer in "abcde":
                request = {"stream_name": name, "config": make.consumer(name, consumer)}
                consumers += "error" not in api(client, f"CONSUMER.CREATE.{name}.{consumer}", request)
            for _ in range(10):
                subject = make.subject(name, most=70_000)
                ask(client, subject, headers=make.headers(config))
                consumer = make.pick("abcde")
                client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{name}.{consumer}", make.pull(), "_INBOX.pulls")
                client.publish(*make.ack(name, consumer), make.subject("_INBOX.pulls", most=70_000))
                api(client, *make.query(name, consumer))
            config = api(client, f"STREAM.UPDATE.{name}", config | make.stream(name, origins)).get("config", config)
            client.subscribe("_INBOX.pulls")
            client.subscribe(make.subject(name, ("*",), 70_000))
            streams += 1
            # Any other origin would get a consumer for each copy, at a time that the test cannot know.
            origins += [name] if config.get("retention", "limits") == "limits" else []
        self.assertGreater(consumers, 2, "too few requests are valid to test anything")


class Limits(Case):
    def test_what_is_above_a_limit_can_be_kept_but_not_made(self):
        site, directory = self.enterContext(nodes(1)), self.enterContext(scratch())
        with tarfile.open(ABOVE_LIMITS) as archive:
            for member in filter(tarfile.TarInfo.isfile, archive):
                (directory / member.name).parent.mkdir(parents=True, exist_ok=True)
                (directory / member.name).write_bytes(archive.extractfile(member).read())
        Storage(directory / "backups")("restore", *admin(site))
        with site.client(0) as client:
            found = configurations(client)
            (wide, _), (deep, [consumer]) = found["WIDE"], found["DEEP"]
            for config in (wide, deep):
                client.api(f"STREAM.UPDATE.{config['name']}", config | {"max_msgs": 5})
            client.api("CONSUMER.CREATE.DEEP.c", {"stream_name": "DEEP", "config": consumer | {"max_deliver": 5}})

            copy = {"stream_name": "DEEP", "config": consumer | {"name": "d", "durable_name": "d"}}
            rejected = [
                ("STREAM.UPDATE.WIDE", wide | {"subjects": [*wide["subjects"], "more"]}, "10002 items"),
                ("STREAM.CREATE.NEW", wide | {"name": "NEW"}, "10001 items, maximum allowed is 10000"),
                ("STREAM.CREATE.NEW", deep | {"name": "NEW"}, "bytes, maximum allowed is 4096"),
                ("STREAM.CREATE.NEW", {"name": "NEW", "metadata": {"_headwater.pending": "1"}}, "is reserved"),
                ("CONSUMER.CREATE.DEEP.d", copy, "filter_subject: a subject has"),
            ]
            for subject, body, why in rejected:
                self.assertIn(why, api(client, subject, body).get("error", {}).get("description", "accepted"))

            run(site.cli("", "stream", "backup", "WIDE", directory / "wide", "--no-progress"))
            client.api("STREAM.DELETE.WIDE")
            request = json.loads((directory / "wide" / "backup.json").read_text())
            for more, code in ((["more"], 1), ([], 0)):
                config = request["config"] | {"subjects": wide["subjects"] + more}
                (directory / "wide" / "backup.json").write_text(json.dumps(request | {"config": config}))
                output = run(site.cli("", "stream", "restore", directory / "wide", "--no-progress"), code)
                self.assertEqual("10002 items" in output, bool(more))
        self.check_life_cycle(site)


class Cluster(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(nodes(3))

    def create(self, name, **config):
        """Returns clients of the new stream's leader and of a follower."""
        with self.site.client(0) as client:
            client.api(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": 3, **config})
            node = leader(client, name)
        return [self.enterContext(self.site.client((node + n) % 3)) for n in range(2)]

    def test_a_subject_beyond_16_bits_is_answered_on_every_node(self):
        near, far = self.create("LONG", subjects=["long.>"], allow_direct=True, allow_batched=True)
        long = "x" * 70_000
        for client in (near, far):
            self.assertEqual(ask(client, f"long.{long}")["error"]["err_code"], 10054)
            self.assertIn("seq", ask(client, "long.a", inbox=long))
            self.assertIn("longer than", api(client, f"CONSUMER.CREATE.LONG.c.{long}", "")["error"]["description"])
            self.assertIn(b"503", api(client, f"DIRECT.GET.LONG.{long}", ""))
            self.assertIn(b"503", ask(client, "$JS.API.CONSUMER.MSG.NEXT.LONG.c", inbox=long))
        self.assertEqual(ask(far, "long.a", inbox=f"{long}.10.ok.1.0.$FI")["error"]["err_code"], 10054)
        self.assertEqual(ask(far, "long." + "x" * 65_530)["seq"], 3)

    def test_a_subject_beyond_16_bits_is_never_cut_between_nodes(self):
        sender, receiver = (self.enterContext(self.site.client(node)) for node in range(2))
        longest = "core." + "x" * 65_529
        receiver.subscribe("core.>")
        receiver.subscribe(f"{longest}xx")
        receiver.subscribe(f"core.> {longest}x")
        self.assertEqual(receiver.take_errors(), ["Invalid Subject"])
        until_routed(sender, receiver)
        for subject, reply in ((f"{longest}xx", ""), ("core.a", f"{longest}x"), (longest, "")):
            sender.publish(subject, "body", reply)
        self.assertEqual(sender.take_errors(), ["Invalid Publish Subject"] * 2)
        message = receiver.next("1")
        self.assertTrue((message.subject, message.payload) == (longest, b"body"))

    def test_a_rejection_that_quotes_a_long_header_is_json_through_a_follower(self):
        _, far = self.create("ROLLUP", allow_rollup_hdrs=True)
        answer = ask(far, "ROLLUP", headers={"Nats-Rollup": "\x01" * 60_000})
        self.assertIn("rollup value invalid", answer["error"]["description"])

    def test_a_missing_consumer_moves_no_leader(self):
        _, far = self.create("STEP")
        self.assertEqual(api(far, "CONSUMER.LEADER.STEPDOWN.STEP.c", "").get("error", {}).get("err_code"), 10014)
        far.api("CONSUMER.CREATE.STEP.c", {"stream_name": "STEP", "config": {"durable_name": "c"}})
        eventually(lambda: far.api("CONSUMER.LEADER.STEPDOWN.STEP.c"))

    def test_the_error_of_a_mirror_is_not_the_error_of_the_request(self):
        for node in range(3):
            client, name = self.enterContext(self.site.client(node)), f"M{node}"

            def errors(node=node):
                return self.site.page(node, "/jsz")["api"]["errors"]

            before = errors()
            client.api(f"STREAM.CREATE.{name}", {"name": name, "mirror": {"name": "missing"}})
            eventually(lambda client=client, name=name: "error" in client.api(f"STREAM.INFO.{name}")["mirror"])
            self.assertIn("error", api(client, "STREAM.INFO.missing", ""))
            self.assertEqual(errors(), before + 1)
            eventually(lambda node=node, name=name: f"STREAM.CREATE.{name}" in self.site.log(node))
