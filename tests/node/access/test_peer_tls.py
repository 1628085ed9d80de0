"""TLS on the cluster, client and admin ports, whose connections pass through relays that record them."""

import contextlib
import itertools
import secrets
import shutil
import signal
import socket
import threading
import time
import unittest
import urllib.request

from lib.certificates import PEER_NAME, Authority, tls_flags
from lib.client import Client
from lib.connection import Closed
from lib.files import replace, scratch
from lib.logins import Nodes, user
from lib.waiting import eventually

# Long enough not to occur in ciphertext by chance.
ACCOUNT = "ONLINE_SHOP"


class Relay:
    """Forwards to one port of a node."""

    def __init__(self, port):
        self.recorded, self._port = [], port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, caller):
        with caller, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as node:
            back = threading.Thread(target=self._copy, args=[node, caller], daemon=True)
            back.start()
            self._copy(caller, node)
            back.join()

    def _copy(self, source, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                self.recorded.append(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


class Publisher(threading.Thread):
    """Publishes through any node, and records what was acknowledged."""

    def __init__(self, nodes):
        super().__init__(daemon=True)
        self.nodes, self.acknowledged, self.stopped = nodes, {}, threading.Event()

    def run(self):
        for node in itertools.takewhile(lambda _: not self.stopped.is_set(), itertools.cycle(range(3))):
            with contextlib.suppress(OSError, Closed), self.nodes.client(node, "app") as client:
                for _ in range(20):
                    payload = "plain-payload-" + secrets.token_hex(200)
                    answer = client.request("S", payload)
                    if isinstance(answer, dict) and "error" not in answer:
                        self.acknowledged[answer["seq"]] = payload
            time.sleep(0.05)

    def until_progress(self):
        before = len(self.acknowledged)
        eventually(lambda: len(self.acknowledged) > before + 20)


class ClientAndAdminTls(unittest.TestCase):
    def readable(self, tls):
        """The secrets that a capture shows, for the client port and for the admin port."""
        directory = self.enterContext(scratch())
        (directory / "token").write_text("admin-token")
        flags, context = [f"--admin-token-file={directory / 'token'}", "--admin-token-for-reads"], None
        if tls:
            authority = Authority(directory)
            certificate, context = authority.sign("node", "IP:127.0.0.1"), authority.trusted_by()
            flags += tls_flags("tls", certificate, None) + tls_flags("http-tls", certificate, None)
        nodes = self.enterContext(Nodes(directory, 1, 'token = "client-token"', *flags))
        clients, admin = (self.enterContext(contextlib.closing(Relay(port))) for port in nodes.ports[0][:2])

        def get(path):
            url = f"{'https' if tls else 'http'}://{admin.address}{path}"
            request = urllib.request.Request(url, headers={"Authorization": "Bearer admin-token"})
            with urllib.request.urlopen(request, context=context, timeout=15) as response:
                return response.read()

        eventually(lambda: get("/readyz"))
        with Client(clients.port, tls=context, auth_token="client-token") as client:
            sid = client.subscribe("plain-subject")
            client.publish("plain-subject", "plain-payload")
            self.assertEqual(client.next(sid).payload, b"plain-payload")
            eventually(lambda: b"plain-subject" in get("/connz?subs=1"))
        words = (b"client-token", b"admin-token", b"plain-subject", b"plain-payload")
        return [[word for word in words if word in b"".join(relay.recorded)] for relay in (clients, admin)]

    def test_without_tls_a_capture_shows_payloads_and_tokens(self):
        expected = [[b"client-token", b"plain-subject", b"plain-payload"], [b"admin-token", b"plain-subject"]]
        self.assertEqual(self.readable(tls=False), expected)

    def test_with_tls_a_capture_shows_neither(self):
        self.assertEqual(self.readable(tls=True), [[], []])


class PeerTls(unittest.TestCase):
    def setUp(self):
        self.directory = self.enterContext(scratch())
        self.authority = Authority(self.directory)
        self.certificate = self.authority.sign("node", f"DNS:{PEER_NAME}")
        self.bundle = shutil.copy(self.authority.certificate, self.directory / "bundle.crt")
        self.nodes = Nodes(self.directory, 3, user("app", f'account = "{ACCOUNT}"'))
        self.relays = [self.enterContext(contextlib.closing(Relay(ports[2]))) for ports in self.nodes.ports]
        command = self.nodes._command
        peers = ",".join(f"n{node + 1}={relay.address}" for node, relay in enumerate(self.relays))
        self.nodes._command = lambda *node: [peers if word.startswith("n1=") else word for word in command(*node)]
        self.plain = self.nodes.flags[0]
        self.required = self.plain + tls_flags("cluster-tls", self.certificate, self.bundle)

    def start(self, flags):
        self.nodes.flags = [flags] * 3
        self.enterContext(self.nodes).until_healthy()
        with self.nodes.client(0, "app") as client:
            eventually(lambda: client.api("STREAM.CREATE.S", {"name": "S", "num_replicas": 3, "allow_direct": True}))
        self.publisher = Publisher(self.nodes)
        self.addCleanup(self.publisher.stopped.set)
        self.publisher.start()
        self.publisher.until_progress()

    def restart(self, node, flags, wipe=False):
        self.nodes.kill(node, signal.SIGTERM)
        if wipe:
            shutil.rmtree(self.nodes.directory / f"n{node + 1}" / "store")
        self.nodes.flags[node] = flags
        self.nodes.start(node)

    def roll(self, flags):
        for node in range(3):
            self.restart(node, flags)
            self.nodes.until_healthy()
            self.publisher.until_progress()

    def captured(self):
        """What has crossed the cluster ports since the last call."""
        return b"".join(relay.recorded.pop(0) for relay in self.relays for _ in range(len(relay.recorded)))

    def assert_nothing_lost(self):
        self.publisher.stopped.set()
        self.publisher.join()
        for node in range(3):
            with self.nodes.client(node, "app") as client:
                last = max(self.publisher.acknowledged)
                eventually(lambda: client.request("$JS.API.DIRECT.GET.S", {"seq": last}).startswith("plain"))  # noqa: B023
                read = {
                    seq: client.request("$JS.API.DIRECT.GET.S", {"seq": seq}) for seq in self.publisher.acknowledged
                }
            self.assertEqual(read, self.publisher.acknowledged)

    def test_a_running_cluster_turns_tls_on_in_two_rolls(self):
        self.start(self.plain)
        words, captured = [b"plain-payload", ACCOUNT.encode(), b"node_name"], self.captured()
        self.assertEqual([word for word in words if word in captured], words)
        self.roll([*self.required, "--cluster-tls-mode=optional"])
        self.roll(self.required)
        self.captured()
        # A restart puts handshakes into the capture.
        self.restart(0, self.required)
        self.nodes.until_healthy()
        for _ in range(4):
            self.publisher.until_progress()
        captured = self.captured()
        self.assertGreater(len(captured), 50_000)
        self.assertEqual([word for word in words if word in captured], [])
        self.assert_nothing_lost()

    def test_the_ca_and_the_certificates_are_replaced_under_load(self):
        self.start(self.required)
        new = Authority(self.directory, "new")
        renewed = new.sign("renewed", f"DNS:{PEER_NAME}")
        steps = [
            {self.bundle: self.authority.certificate.read_text() + new.certificate.read_text()},
            {self.certificate.with_suffix(end): renewed.with_suffix(end).read_text() for end in (".crt", ".key")},
            {self.bundle: new.certificate.read_text()},
        ]
        for count, files in enumerate(steps, 1):
            for path, text in files.items():
                replace(path, text)
            for node in range(3):
                eventually(lambda: self.nodes.page(node, "/v1/config")["files"][-1]["reloads"] == count)  # noqa: B023
        # An empty node makes new connections, and copies the stream over them.
        self.restart(2, self.required, wipe=True)
        self.nodes.until_healthy()
        self.publisher.until_progress()
        self.assert_nothing_lost()
        self.assertFalse(b"plain-payload" in self.captured())

    def test_a_node_without_the_right_certificate_is_kept_out(self):
        other = Authority(self.directory, "other")
        strangers = [
            ([], "requires TLS between nodes"),
            (tls_flags("cluster-tls", other.sign("a", f"DNS:{PEER_NAME}"), other.certificate), "TLS handshake failed"),
            (
                [*tls_flags("cluster-tls", self.authority.sign("b", "DNS:b"), self.bundle), "--cluster-tls-name=b"],
                "TLS handshake failed",
            ),
        ]
        for flags, why in strangers:
            shutil.rmtree(self.nodes.directory, ignore_errors=True)
            self.nodes.flags = [self.required, self.required, self.plain + flags]
            with self.subTest(why), self.nodes:
                eventually(lambda: why in self.nodes.log(2) and "peer refused" in self.nodes.log(0))  # noqa: B023
                eventually(lambda: self.nodes.page(0, "/varz")["routes"] == 1)
                self.assertNotIn("peer link up", self.nodes.log(2))

    def test_a_client_certificate_of_the_same_ca_does_not_make_a_node(self):
        self.nodes.flags = [self.required] * 3
        self.enterContext(self.nodes).until_healthy()
        context = self.authority.trusted_by(self.authority.sign("client", "DNS:client"))
        plain = socket.create_connection(("127.0.0.1", self.nodes.ports[0][2]), timeout=15)
        with context.wrap_socket(plain, server_hostname=PEER_NAME) as secured:
            secured.sendall(b"HWP2" + bytes(8))
            self.assertIn(b"lacks the name", secured.recv(1000))
