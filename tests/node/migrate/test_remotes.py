"""Mirrors and sources of streams in another cluster."""

import json
import os
import threading
import time
import unittest
from unittest import mock

from jwts import Key, operator_mode
from lib.certificates import Authority
from lib.files import replace, scratch
from lib.logins import user
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually
from proxy import proxy
from streams import Record, Streams, cluster, headers, migrate, until_same
from test_migrate import with_created, with_times


def remote(urls, **settings):
    settings = {"name": "east", "urls": urls.split(","), **settings}
    return "[[remotes]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())


def origin(name, **more):
    return {"name": name, "external": {"api": "$JS.east.API"}, **more}


def records(count):
    return [Record(f"s.{'abc'[n % 3]}", b"%d" % n, b"" if n % 5 else headers(b"B:1", b"A: 2")) for n in range(count)]


def until_error(client, stream, text):
    def has_it():
        mirror = str(client.stream(stream).get("mirror"))
        assert text in mirror, mirror
        return mirror

    return eventually(has_it)


class Remotes(unittest.TestCase):
    def setUp(self):
        self.directory = self.enterContext(scratch())
        self.file = self.directory / "remotes.toml"

    def local(self, remotes, count=1, auth=""):
        self.file.write_text(remotes)
        return self.enterContext(cluster("headwater", count, f"--remotes-file={self.file}", auth=auth))

    def connect(self, nodes, name="", node=0, **how):
        return self.enterContext(Streams(nodes.client_ports[node], name, **how))

    def test_a_mirror_survives_kills_and_is_promoted(self):
        far = self.enterContext(cluster("nats-server"))
        killed = threading.Event()
        self.addCleanup(killed.set)
        # The copy cannot pass this message before the kills.
        held = (b"\r\n1500\r\n", b'"seq":1501,')
        url = self.enterContext(proxy(far.client_ports[0], lambda m: not any(x in m for x in held) or killed.wait()))
        near = self.local(remote(url), 3)
        old, new = self.connect(far), self.connect(near)
        old.create("S")
        old.store(records(3000))
        old.api("STREAM.UPDATE.S", {**old.stream("S")["config"], "description": "updated"})
        old.delete("S", [1, 50, 51, 3000])
        new.create("M", mirror=origin("S"), num_replicas=3)
        eventually(lambda: new.stream("M")["state"]["messages"])
        leader = int(new.stream("M")["cluster"]["leader"][1:]) - 1
        near.kill(leader)
        far.kill(0)
        killed.set()
        new = self.connect(near, node=(leader + 1) % 3)
        until_error(new, "M", "remote east: cannot connect")
        self.assertLess(eventually(lambda: new.stream("M"))["state"]["last_seq"], 1501)
        far.start(0)
        far.until_healthy()
        old = self.connect(far)
        old.store(records(10))
        until_same(new, "M", old.dump("S"))
        eventually(lambda: (mirror := new.stream("M")["mirror"])["lag"] == 0 and not mirror.get("error"))
        far.kill(0)
        eventually(lambda: new.api("STREAM.UPDATE.M", {"name": "M", "subjects": ["s.>"], "num_replicas": 3}))
        self.assertEqual(list(new.store([Record("s.a")])), [3011])

    def behind_proxy(self, passes):
        """Returns clients of a remote and of a node that reaches it through a proxy."""
        far = self.enterContext(cluster("nats-server"))
        self.near = self.local(remote(self.enterContext(proxy(far.client_ports[0], passes))))
        return self.connect(far), self.connect(self.near)

    def test_a_mirror_waits_for_a_future_timestamp_and_reports_the_skew(self):
        old, new = self.behind_proxy(with_times(times := {3: time.time() + 10**6}))
        old.create("S")
        old.store(records(4))
        new.create("M", mirror=origin("S"), max_age=3600 * 10**9)
        self.assertRegex(until_error(new, "M", "check the clocks"), r"message 3 of the origin is \d+ s ahead")
        eventually(lambda: list(new.dump("M")) == [1, 2])
        times[3] = time.time() + 2
        eventually(lambda: "error" not in new.stream("M")["mirror"])
        self.assertEqual(new.ledger("M"), old.ledger("S"))
        self.assertIn(time.strftime("%T", time.gmtime(times[3])), new.dump("M")[3][1])

    def test_a_stalled_remote_does_not_delay_a_local_mirror(self):
        gets = []
        old, new = self.behind_proxy(lambda message: b"msg_get_response" not in message or gets.append(message))
        for client in (old, new):
            client.create("S")
        old.store(records(1))
        new.create("LOCAL", mirror={"name": "S"})
        # More sources than slots.
        new.create("FAR", sources=[origin("S", filter_subject=f"s.{n}") for n in range(200)])
        eventually(lambda: gets and all(source["lag"] for source in new.stream("FAR")["sources"]))
        new.store([Record("s.x", bytes(100_000))])
        eventually(lambda: new.stream("LOCAL")["state"]["messages"], 15)

    def test_a_copy_that_stops_deletes_its_consumer(self):
        deleted = []
        old, new = self.behind_proxy(lambda message: b"consumer_delete" not in message or not deleted.append(message))
        old.create("S")
        old.store([Record("s.x", bytes(1500))] * 2100)
        new.create("M", mirror=origin("S"), max_msgs=100, discard="new")
        eventually(lambda: deleted)
        self.assertEqual(old.stream("S")["state"]["consumer_count"], 0)

    def test_an_overlong_line_ends_the_pull_and_is_logged(self):
        old, new = self.behind_proxy(lambda message: b" $JS.ACK." not in message or b"x" * 200_000)
        old.create("S")
        old.store(records(2100))
        new.create("M", mirror=origin("S"))
        until_same(new, "M", old.dump("S"))
        self.assertRegex(self.near.log(0), "using slower requests.*does not follow the NATS protocol")

    def test_an_empty_key_and_missing_system_cas_are_named(self):
        far, _ = self.with_tls("verify", "token: hunter2")
        (empty := self.directory / "tls.key").write_text("")
        error = migrate(far.urls, far.urls, f"--from-tls-dir={self.directory}", code=1)["error"]
        self.assertIn("tls.key: the file is empty", error)
        with scratch() as nothing, mock.patch.dict(os.environ, SSL_CERT_FILE=str(empty), SSL_CERT_DIR=str(nothing)):
            self.assertIn("no CA certificates", migrate(far.urls.replace("nats:", "tls:"), far.urls, code=1)["error"])

    def check_selections(self, kind):
        far = self.enterContext(cluster(kind))
        old, new = self.connect(far), self.connect(self.local(remote(far.urls)))
        old.create("S", retention="workqueue")
        old.store(records(60))
        selections = {
            "ONE": ({"filter_subject": "s.a"}, range(1, 91, 3)),
            "TWO": ({"subject_transforms": [{"src": "s.a"}, {"src": "s.b"}]}, [n for n in range(1, 91) if n % 3]),
            "TIME": ({"opt_start_time": old.dump("S")[37][1]}, range(37, 91)),
            "FUTURE": ({"opt_start_seq": 80}, range(80, 91)),
        }
        for name, (selection, _) in selections.items():
            new.create(name, mirror=origin("S", **selection))
        new.create("ALL", sources=[origin("S")])
        eventually(lambda: new.stream("ALL")["state"]["messages"] == 60)
        old.store(records(30))
        stored = old.dump("S")
        for name, (_, seqs) in selections.items():
            until_same(new, name, {seq: stored[seq] for seq in seqs})
        eventually(lambda: new.stream("ALL")["state"]["messages"] == 90)
        self.assertEqual(old.dump("S"), stored)

        old.api("STREAM.DELETE.S")
        old.create("S")
        old.store(records(100))
        until_error(new, "ONE", "created again")
        self.assertEqual(new.stream("ONE")["state"]["messages"], 30)
        eventually(lambda: new.stream("ALL")["state"]["messages"] == 190)

    def test_a_changed_creation_time_is_not_another_stream(self):
        far, times = self.enterContext(cluster("nats-server")), []
        near = self.local(remote(self.enterContext(proxy(far.client_ports[0], with_created(times)))))
        old, new = self.connect(far), self.connect(near)
        old.create("S")
        new.create("M", mirror=origin("S"))
        new.create("ALL", sources=[origin("S")])
        new.create("SOME", sources=[origin("S", filter_subject="s.a")])

        def store(count, mirrored, sourced):
            old.store(records(count))
            expected = [mirrored, sourced, sourced // 3]
            eventually(lambda: [new.stream(name)["state"]["last_seq"] for name in ("M", "ALL", "SOME")] == expected)

        store(6, 6, 6)
        times.append(old.stream("S")["ts"])
        store(3, 9, 9)

        # The new time precedes messages that are copied, and the origin no longer has the last of them.
        between = old.stream("S")["ts"]
        store(3, 12, 12)
        old.delete("S", [12])
        times.append(between)
        store(3, 15, 15)

        # After a restart, only the stored copies are left to compare.
        near.kill(0)
        times.append(old.stream("S")["ts"])
        near.start(0)
        near.until_healthy()
        new = self.connect(near)
        store(3, 18, 18)

        # A stream that was really recreated is told by its times, even with the same payloads.
        near.kill(0)
        old.api("STREAM.DELETE.S")
        times.clear()
        old.create("S")
        for count in (6, 3, 3, 3, 3):
            old.store(records(count))
        near.start(0)
        near.until_healthy()
        new = self.connect(near)
        store(0, 18, 36)
        until_error(new, "M", "created again")

    def test_selections_from_nats_server(self):
        self.check_selections("nats-server")

    def test_selections_from_headwater(self):
        self.check_selections("headwater")

    def test_tls_logins_accounts_and_reloads(self):
        authority = Authority(self.directory)
        own, nkey = authority.sign("tls", "IP:127.0.0.1"), Key(self.directory / "seed", "user").public
        config = f"""
            tls {{cert_file: "{own}", key_file: "{own.with_suffix(".key")}"
                ca_file: "{authority.certificate}", verify: true}}
            authorization {{users: [
                {{user: app, password: pw-app}}
                {{nkey: {nkey}, permissions: {{publish: ["$JS.API.STREAM.INFO.S", "$JS.API.STREAM.MSG.GET.S"]}}}}
            ]}}
        """
        far = self.enterContext(cluster("nats-server", auth=config))
        old = self.connect(far, "app", tls=authority.trusted_by(own))
        old.create("S")
        old.store(records(2100))
        common = {"account": "A", "ca_file": "ca.crt", "cert_file": "tls.crt", "key_file": "tls.key"}
        auth = user("a", 'account = "A"') + user("b", 'account = "B"')
        near = self.local(remote(far.urls, user="app", password="hunter2", **common), auth=auth)
        new = self.connect(near, "a")
        with self.assertRaisesRegex(AssertionError, "names no remote of this account"):
            self.connect(near, "b").create("M", mirror=origin("S"))
        new.create("M", mirror=origin("S"))
        self.assertNotIn("hunter2", until_error(new, "M", "authorization violation") + near.log(0))

        replace(self.file, remote(far.urls, nkey_file="seed", **common))
        until_same(new, "M", old.dump("S"))
        new.create("DENIED", mirror=origin("T"))
        until_error(new, "DENIED", "Permissions Violation")
        replace(self.file, "")
        source, target = far.urls.replace("//", "//app:pw%2Dapp@"), near.urls.replace("//", "//b:pw-b@")
        tls = f"--from-tls-dir={self.directory}"
        self.assertEqual(migrate(source, target, tls)["S"]["copied"], 2100)
        error = migrate(source.replace("pw%2D", "hunter2"), target, tls, code=1)["error"]
        self.assertRegex(error, "^source: .*authorization violation")
        self.assertNotIn("hunter2", error)
        (other := self.directory / "other").mkdir()
        Authority(other)
        self.assertIn("certificate", migrate(source, target, f"--from-tls-dir={other}", code=1)["error"])
        until_error(new, "M", "names no remote")
        eventually(lambda: far.page(0, "/connz")["num_connections"] == 1)
        new.api("STREAM.UPDATE.M", {**new.stream("M")["config"], "max_msgs": 9})

    def check_backlog(self, far, old, **settings):
        """A backlog arrives unchanged and through a consumer, whose connection is then closed."""
        odd = [b"A:1 ", b"A:\t1", b"Latin: \xe9", b"no colon", b"A: 1\r2", b"Z: 1\r\nA: 2\r\nZ: 3"]
        blocks = [*map(headers, odd), headers(), b"NATS/1.0 404 No Messages\r\n\r\n"]
        old.create("S")
        old.store(Record("s.x", b"%d" % n, blocks[n % len(blocks)]) for n in range(2100))
        stored, before = old.dump("S"), far.page(0, "/varz")["in_msgs"]
        new = self.connect(self.local(remote(far.urls, **settings)))
        new.create("M", mirror=origin("S"))
        until_same(new, "M", stored)
        self.assertLess(far.page(0, "/varz")["in_msgs"] - before, 500)
        eventually(lambda: far.page(0, "/connz")["num_connections"] == 2)
        eventually(lambda: old.stream("S")["state"]["consumer_count"] == 0)

    def test_a_backlog_from_headwater_with_a_password(self):
        far = self.enterContext(cluster("headwater", auth=user("app")))
        self.check_backlog(far, self.connect(far, "app"), user="app", password="pw-app")

    def test_a_backlog_with_a_credentials_file(self):
        config, jwt = operator_mode(creds := self.directory / "app.creds")
        far = self.enterContext(cluster("nats-server", auth=config))
        self.check_backlog(far, self.connect(far, jwt=jwt), credentials_file="app.creds")
        target, flags = self.enterContext(cluster("headwater")), ["--dry-run", f"--from-creds={creds}"]
        text = creds.read_text()
        creds.write_text(text.strip(), encoding="utf-8-sig", newline="\r\n")
        self.assertEqual(migrate(far.urls, target.urls, *flags)["S"]["messages"], 2100)
        creds.write_text(text[:-50])
        self.assertIn("app.creds: not a NATS credentials file", migrate(far.urls, target.urls, *flags, code=1)["error"])

    def with_tls(self, option, authorization):
        authority = Authority(self.directory)
        own = authority.sign("tls", "IP:127.0.0.1")
        files = f'cert_file: "{own}", key_file: "{own.with_suffix(".key")}", ca_file: "{authority.certificate}"'
        config = f"tls {{{files}, {option}: true}}\nauthorization {{{authorization}}}"
        return self.enterContext(cluster("nats-server", auth=config)), authority.trusted_by(own)

    def test_a_backlog_with_a_token_and_tls_first(self):
        far, tls = self.with_tls("handshake_first", "token: hunter2")
        old = self.connect(far, tls=tls, tls_first=True, auth_token="hunter2")
        self.check_backlog(far, old, token="hunter2", tls_first=True, ca_file="ca.crt")
        source, target = far.urls.replace("//", "//hunter2@"), self.enterContext(cluster("headwater")).urls
        report = migrate(source, target, "--dry-run", "--from-tls-first", f"--from-tls-dir={self.directory}")
        self.assertEqual(report["S"]["messages"], 2100)

    def test_a_backlog_with_an_nkey_a_certificate_and_the_systems_cas(self):
        nkey = Key(self.directory / "seed", "user").public
        far, tls = self.with_tls("verify", f"users: [{{user: app, password: pw-app}}, {{nkey: {nkey}}}]")
        self.enterContext(mock.patch.dict(os.environ, SSL_CERT_FILE=str(self.directory / "ca.crt")))
        self.check_backlog(
            far, self.connect(far, "app", tls=tls), nkey_file="seed", cert_file="tls.crt", key_file="tls.key"
        )

    def test_a_bad_file_is_explained_without_its_secrets(self):
        url = "nats://127.0.0.1:1"
        for text, why in [
            (remote(url) + "password = hunter2", "line 4"),
            (remote(url, token=["hunter2"]), "line 4: token: must be text"),
            (remote(url, pasword="hunter2"), "pasword: unknown key"),
            (remote(url, password="hunter2"), "given together"),
            (remote(url, token="hunter2", nkey_file="x"), "more than one login"),
            (remote("nats://a:hunter2/@127.0.0.1"), "URL 1"),
            (remote("nats://:hunter2@127.0.0.1"), "URL 1"),
            (remote(url, name="import"), "reserved"),
            (remote(url, name="a.b"), "name: must be"),
            (remote(url) * 2, "line 4: remote east: account $G already has"),
            ("\n[[remotes]]", "line 2: this remote has no name"),
            ("[remotes.east]", "[[remotes]]"),
        ]:
            self.file.write_text(text)
            output = run([find_headwater(), "node", f"--remotes-file={self.file}", "--listen=invalid"], code=2)
            self.assertIn(why, output)
            self.assertNotIn("hunter2", output)
