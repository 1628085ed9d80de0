"""A cluster that is closed to strangers: its nodes have a secret, its clients log in over TLS. Then one node is told to stop."""

import contextlib
import json
import re
import socket
import ssl
import subprocess
import time
import urllib.error

from commands import Failed, attempt_in_order, command, expect, wait_until
from lib.cluster import Cluster
from lib.files import replace

SECRETS = ["first-secret-0123456789", "other-secret-0123456789"]


class Authority:
    """Signs certificates for 127.0.0.1."""

    def __init__(self, directory):
        self.directory = directory
        self.ca = self.make("ca", "-x509", "-addext", "keyUsage=critical,keyCertSign")

    def make(self, name, *how):
        key, certificate = self.directory / f"{name}.key", self.directory / f"{name}.crt"
        done = command(
            "openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2",
            "-subj", f"/CN={name}", "-keyout", key, "-out", certificate, *how)
        expect(done.returncode == 0, done.stdout)
        return certificate

    def sign(self, name):
        ca = ["-x509", "-CA", self.ca, "-CAkey", self.ca.with_suffix(".key"), "-addext", "subjectAltName=IP:127.0.0.1"]
        return self.make(name, *ca, "-addext", "basicConstraints=critical,CA:FALSE")


class Closed:
    """Three nodes, of which the third has another secret at first."""

    def __init__(self, nats, binary, directory):
        directory.mkdir()
        self.nats, self.directory = nats, directory
        self.authority = Authority(directory)
        self.auth = directory / "auth.toml"
        self.users(app="first password")
        node = self.authority.sign("node")
        self.cluster = Cluster("headwater", binary, 3, directory)
        for i, secret in enumerate([SECRETS[0], SECRETS[0], SECRETS[1]]):
            self.secret(i).write_text(f"{secret}\n")
            self.cluster.flags.append([
                "--cluster-secret-file", str(self.secret(i)), "--auth-file", str(self.auth),
                "--secrets-backup-file", str(directory / f"backup{i + 1}"),
                "--tls-cert-file", str(node), "--tls-key-file", str(node.with_suffix(".key"))])

    def secret(self, i):
        return self.directory / f"secret{i + 1}"

    def users(self, **passwords):
        replace(self.auth, "".join(f'[[users]]\nuser = "{user}"\npassword = "{password}"\n' for user, password in passwords.items()))

    def log(self, i):
        return re.sub(r"\x1b\[[\d;]*m", "", (self.directory / f"n{i + 1}" / "log").read_text(errors="replace"))

    def logs(self):
        return "\n".join(f"n{i + 1}: {line}" for i in range(3) for line in self.log(i).splitlines()[-15:])

    def ready(self, i):
        try:
            return self.cluster.get(i, "/readyz") != ""
        except urllib.error.HTTPError:
            return False

    def run(self, *args, password="first password", user="app", ca=True, url=None):
        """A command of the real CLI."""
        login = ["--user", user, "--password", password] if user else []
        trust = ["--tlsca", self.authority.ca] if ca else []
        return command(self.nats, "--no-context", "-s", url or self.cluster.urls, "--timeout", "5s", *login, *trust, *args)

    def must(self, *args, **how):
        done = self.run(*args, **how)
        expect(done.returncode == 0, done.stdout)
        return done.stdout

    # ---- the steps, each on the ones before

    def keeps_out_a_node_with_another_secret(self):
        wait_until(20, "n1 and n2 are linked", lambda: "peer link up peer=n2" in self.log(0))
        for i in range(3):
            wait_until(20, f"n{i + 1} says why", lambda: "the two nodes have different cluster secrets" in self.log(i))
        # A new cluster is founded by all of its nodes.
        expect(not any(self.ready(i) for i in range(3)) and "peer link up" not in self.log(2), "n3 was let in")
        expect(self.log(0).count("peer refused") <= 2, "the refusals fill the log")
        expect(not any(re.search("first-secret|other-secret", self.log(i)) for i in range(3)), "a secret is in a log")

    def takes_it_in_once_the_secret_is_right(self):
        # As a secret is replaced without a gap: two nodes need one in common.
        for i in (0, 1):
            replace(self.secret(i), "\n".join(SECRETS) + "\n")
        wait_until(40, "three nodes are a cluster", lambda: all(self.ready(i) for i in range(3)))
        wait_until(20, "a stream on all of them", lambda: self.must("stream", "add", "CLOSED", "--subjects", "closed", "--replicas", "3", "--defaults"))

    def serves_who_may_connect_and_nobody_else(self):
        for url in self.cluster.urls.split(","):
            self.must("pub", "-J", "closed", "one", url=url)
        for how, why in [
            ({"password": "first"}, r"(?i)authorization violation"), ({"user": "eve"}, r"(?i)authorization violation"),
            ({"user": None}, r"(?i)authorization violation"), ({"ca": False}, r"certificate"),
        ]:
            done = self.run("pub", "-J", "closed", "none", **how)
            expect(done.returncode != 0 and re.search(why, done.stdout), f"{how}: exit status {done.returncode}: {done.stdout}")

    def follows_a_change_of_the_passwords(self):
        listener = subprocess.Popen(
            [self.nats, "--no-context", "-s", self.cluster.urls, "--tlsca", self.authority.ca, "--user", "app", "--password", "first password", "sub", "x"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        try:
            connected = lambda: sum(json.loads(self.cluster.get(i, "/varz"))["connections"] for i in range(3))
            wait_until(10, "a client is connected", lambda: connected() == 1)
            self.users(app="second password")
            wait_until(10, "the new password opens", lambda: self.must("pub", "-J", "closed", "two", password="second password"))
            wait_until(10, "whoever has the old one is out", lambda: connected() == 0)
        finally:
            listener.kill()
            listener.wait(10)
        for url in self.cluster.urls.split(","):
            wait_until(10, f"{url} accepts the new password", lambda: self.must("pub", "x", "probe", password="second password", url=url))
        done = self.run("pub", "-J", "closed", "none")
        expect(done.returncode != 0 and "authorization violation" in done.stdout.lower(), f"with the old password: {done.stdout}")
        refused = [line for i in range(3) for line in self.log(i).splitlines() if "wrong credentials" in line]
        expect(refused and not any("password" in line for line in refused), f"refusals are logged as {refused}")

    def shows_a_new_certificate(self):
        node = self.authority.sign("renewed")
        for suffix in (".key", ".crt"):
            replace(self.directory / f"node{suffix}", node.with_suffix(suffix).read_text())
        def subject():
            with Client(self, 0) as client:
                return client.subject
        wait_until(10, "n1 shows the new certificate", lambda: subject() == "renewed")

    def restarts_with_the_last_valid_files(self):
        key, backup = self.directory / "node.key", self.directory / "backup1"
        valid = key.read_text()
        errors = lambda: [files["flags"][0] for files in json.loads(self.cluster.get(0, "/v1/config"))["files"] if files["reload_error"]]
        expect(not errors(), f"rejected: {errors()}")
        wait_until(10, "the renewal is backed up", lambda: backup.stat().st_mtime > key.stat().st_mtime)
        expect(not re.search(b"password|PRIVATE", backup.read_bytes()), "the backup is not encrypted")
        replace(key, "not a key")
        self.auth.unlink()
        wait_until(10, "both failed reloads are reported", lambda: errors() == ["--auth-file", "--tls-cert-file"])
        self.cluster.kill(0)
        self.cluster.start(0)
        wait_until(20, "n1 is ready again", lambda: self.ready(0))
        expect("headwater_config_reload_errors 2" in self.cluster.get(0, "/metrics"), "the metric does not count them")
        with Client(self, 0) as client:
            expect(client.subject == "renewed", f"the certificate of {client.subject}")
        expect(self.run("pub", "x", "none", url=self.cluster.urls.split(",")[0]).returncode, "the revoked password is back")
        replace(key, valid)
        self.users(app="second password")
        wait_until(10, "the corrected files are loaded", lambda: not errors())

    def hands_over_when_told_to_stop(self):
        leader = re.search(r"Leader: +n(\d)", self.must("stream", "info", "CLOSED", password="second password"))
        expect(leader, "the stream has no leader")
        leader = int(leader[1]) - 1
        others = ",".join(url for i, url in enumerate(self.cluster.urls.split(",")) if i != leader)
        process, started = self.cluster.processes[leader], time.monotonic()
        with Client(self, leader) as client:
            process.terminate()
            info = client.next_info()
            expect(info.get("ldm") is True, f"told at the stop: {info}")
            with contextlib.suppress(OSError):  # It may have exited already.
                expect(not self.ready(leader), "it is still ready")
            self.must("pub", "-J", "closed", "three", password="second password", url=others)
            self.must("stream", "add", "NEXT", "--subjects", "next", "--defaults", password="second password", url=others)
            confirmed = time.monotonic() - started
            expect(client.ends(), "the client is left connected")
        code = process.wait(60)
        took = time.monotonic() - started
        expect(code == 0 and took < 20, f"exit status {code} after {took:.1f} s")
        expect(confirmed < 5, f"nothing was confirmed for {confirmed:.1f} s")
        expect("flushed=true synced=true" in self.log(leader), "the stop was not clean")


class Client:
    """A client that sees what the node says. Use as a context manager."""

    def __init__(self, closed, i):
        plain = socket.create_connection(("127.0.0.1", closed.cluster.client_ports[i]), timeout=10)
        first = b""
        while not first.endswith(b"\n"):
            byte = plain.recv(1)
            expect(byte, f"the connection was closed after {first!r}")
            first += byte
        info = json.loads(first[5:])
        expect(info.get("tls_required") and info.get("auth_required"), f"INFO is {info}")
        self.socket = ssl.create_default_context(cafile=closed.authority.ca).wrap_socket(plain, server_hostname="127.0.0.1")
        self.subject = dict(pair for (pair,) in self.socket.getpeercert()["subject"])["commonName"]
        self.lines = self.socket.makefile("rb")
        login = json.dumps({"verbose": False, "protocol": 1, "user": "app", "pass": "second password"})
        self.socket.sendall(f"CONNECT {login}\r\nPING\r\n".encode())
        expect(self.lines.readline() == b"PONG\r\n", "no PONG")
        self.next_info()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def next_info(self):
        line = self.lines.readline()
        expect(line.startswith(b"INFO "), f"{line!r} instead of INFO")
        return json.loads(line[5:])

    def ends(self):
        """Whether the node closes the connection in order."""
        self.socket.settimeout(30)
        return all(line.startswith((b"INFO ", b"PING")) for line in self.lines)


def security(t, binary, directory):
    try:
        closed = Closed(t.nats, binary, directory / "security")
    except Failed as failed:
        t.record("security", [str(failed)], "")
        return
    with closed.cluster:
        attempt_in_order(t, [
            ("a node with another secret is kept out", closed.keeps_out_a_node_with_another_secret),
            ("it is taken in once the secret is right", closed.takes_it_in_once_the_secret_is_right),
            ("clients need TLS and a login", closed.serves_who_may_connect_and_nobody_else),
            ("a change of the passwords is followed", closed.follows_a_change_of_the_passwords),
            ("a new certificate is shown", closed.shows_a_new_certificate),
            ("a node restarts with its last valid files", closed.restarts_with_the_last_valid_files),
            ("a node that is told to stop hands over", closed.hands_over_when_told_to_stop),
        ], closed.logs)
