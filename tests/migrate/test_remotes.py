"""Mirrors and sources of streams in another cluster."""

import json
import unittest

from servers import find_headwater, find_nats_cli
from streams import Record, Streams, cluster, headers, migrate, until_same
from world import Authority, eventually, replace, run, scratch, user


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
        near = self.local(remote(far.urls), 3)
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
        new = self.connect(near, node=(leader + 1) % 3)
        until_error(new, "M", "remote east: cannot connect")
        far.start(0)
        far.until_healthy()
        old = self.connect(far)
        old.store(records(10))
        until_same(new, "M", old.dump("S"))
        eventually(lambda: (mirror := new.stream("M")["mirror"])["lag"] == 0 and not mirror.get("error"))
        far.kill(0)
        eventually(lambda: new.api("STREAM.UPDATE.M", {"name": "M", "subjects": ["s.>"], "num_replicas": 3}))
        self.assertEqual(list(new.store([Record("s.a")])), [3011])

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

    def test_selections_from_nats_server(self):
        self.check_selections("nats-server")

    def test_selections_from_headwater(self):
        self.check_selections("headwater")

    def test_tls_logins_accounts_and_reloads(self):
        authority = Authority(self.directory)
        own, seed = authority.sign("tls", "IP:127.0.0.1"), self.directory / "seed"
        run([find_nats_cli(), "auth", "nkey", "gen", "user", "--output", seed])
        nkey = run([find_nats_cli(), "auth", "nkey", "show", seed]).strip()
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
        old.store(records(5))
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
        replace(self.file, "")
        source, target = far.urls.replace("//", "//app:pw%2Dapp@"), near.urls.replace("//", "//b:pw-b@")
        tls = f"--from-tls-dir={self.directory}"
        self.assertEqual(migrate(source, target, tls)["S"]["copied"], 5)
        error = migrate(source.replace("pw%2D", "hunter2"), target, tls, code=1)["error"]
        self.assertRegex(error, "^source: .*authorization violation")
        self.assertNotIn("hunter2", error)
        (other := self.directory / "other").mkdir()
        Authority(other)
        self.assertIn("certificate", migrate(source, target, f"--from-tls-dir={other}", code=1)["error"])
        until_error(new, "M", "names no remote")
        eventually(lambda: far.page(0, "/connz")["num_connections"] == 1)
        new.api("STREAM.UPDATE.M", {**new.stream("M")["config"], "max_msgs": 9})

    def test_a_bad_file_is_explained_without_its_secrets(self):
        url = "nats://127.0.0.1:1"
        for text, why in [
            (remote(url) + "password = hunter2", "line 4"),
            (remote(url, token=["hunter2"]), "remote 1: token: must be text"),
            (remote(url, pasword="hunter2"), "pasword: unknown key"),
            (remote(url, password="hunter2"), "given together"),
            (remote(url, token="hunter2", nkey_file="x"), "more than one login"),
            (remote("nats://a:hunter2/@127.0.0.1"), "URL 1"),
            (remote(url, name="import"), "reserved"),
            (remote(url, name="a.b"), "name: must be"),
            (remote(url) * 2, "remote 2: account $G already has"),
            ("[remotes.east]", "[[remotes]]"),
        ]:
            self.file.write_text(text)
            output = run([find_headwater(), "node", f"--remotes-file={self.file}", "--listen=invalid"], code=2)
            self.assertIn(why, output)
            self.assertNotIn("hunter2", output)
