"""The WebSocket port of one node, frame by frame. What nats-server does too is tried on both."""

import random
import select
import signal
import socket

from frames import BINARY, CLOSE, DEFLATE, FIN, PING, RSV1, TEXT, Socket, deflated, frame, header
from launch import HEADWATER, NATS, Case, page
from lib.certificates import Authority
from lib.client import Client
from lib.waiting import eventually


def conf(more="", top=""):
    return f"http_port: 8222\n{top}\nwebsocket {{ port: 8080, no_tls: true\n{more}\n}}"


def admits(headers=None, tls=None, **login):
    try:
        with Socket(headers, tls=tls) as client:
            return client.login(**login)
    except OSError, IndexError, ValueError:
        return False


def admits_on_tcp(name="", **login):
    try:
        with Client(4222, name, **login):
            return True
    except OSError:
        return False


class Port(Case):
    def serve(self, text, binary=HEADWATER):
        self.write("n.conf", text)
        server = self.start("-js -c n.conf", binary)
        server.until()
        return server

    def on_both(self, text, observe):
        """What `observe` returns, which must be the same for both servers."""
        seen = []
        for binary in (NATS, HEADWATER):
            server = self.serve(text, binary)
            seen.append(observe())
            server.kill()
        self.assertEqual(*seen)
        return seen[0]

    def test_operations_may_span_frames_and_frames_may_hold_many(self):
        def observe():
            with Socket(DEFLATE) as client, Client(4222) as other:
                client.login()
                other.subscribe("a")
                other.flush()
                parts = [frame(TEXT, b"SUB a 1\r\nPU"), frame(FIN | PING, b"hi"), frame(FIN, b"B a 1\r\nx\r\nPUB a 9")]
                client.sock.sendall(b"".join(parts) + deflated(b"00\r\n" + b"y" * 900 + b"\r\n"))
                lines, kinds = client.flush(), [it["type"] for it in page("/connz")["connections"]]
                payloads = [message.payload for message in other.take_messages()]
                return lines, client.pongs, client.compressed_frames > 0, payloads, kinds, client.info["port"]

        big = b"y" * 900
        lines = [b"MSG a 1 1", b"x", b"MSG a 1 900", big]
        expected = (lines, [b"hi"], True, [b"x", big], ["websocket", "nats"], 8080)
        self.assertEqual(self.on_both(conf("compression: true"), observe), expected)

    def test_the_upgrade_checks_origins_and_adds_headers(self):
        def observe():
            requests = [{}, {"Origin": "https://app.example"}, {"Origin": "https://other.example"}, {"Origin": "null"}]
            requests += [{"Sec-WebSocket-Version": "8"}, {"Upgrade": "h2c"}, DEFLATE]
            answers = [self.enterContext(Socket(headers)) for headers in requests]
            answers.append(self.enterContext(Socket(path="/mqtt")))
            return (
                [it.status for it in answers],
                answers[0].headers["x-own"],
                "sec-websocket-extensions" in answers[6].headers,
            )

        text = conf('allowed_origins: ["https://app.example"], headers { X-Own: "a b" }')
        self.assertEqual(self.on_both(text, observe), ([101, 101, 403, 403, 400, 400, 101, 404], "a b", False))

    def test_an_origin_with_a_wildcard_matches_no_host_and_gets_a_warning(self):
        text = conf('allowed_origins: ["https://*.example.com"]')
        origin = {"Origin": "https://a.example.com"}
        self.assertEqual(self.on_both(text, lambda: self.enterContext(Socket(origin)).status), 403)
        self.serve(text).until('the allowed origin "https://*.example.com" is no pattern')

    def test_a_refused_upgrade_says_why(self):
        server = self.serve(conf('same_origin: true, handshake_timeout: "1s"'))
        with Socket({"Origin": "https://other.example"}) as client:
            self.assertEqual(client.body, 'the origin "https://other.example" is not that of this port\n')
        server.until("is not that of this port")
        with Socket({"Cookie": "a" * 40_000}) as client:
            self.assertEqual(client.status, 431)
        with socket.create_connection(("127.0.0.1", 8080), 30) as silent:
            self.assertIn(b" 408 ", silent.recv(1000))
        eventually(lambda: page("/varz")["connections"] == 0)

    def test_the_port_has_logins_of_its_own(self):
        tries = [{}, {"auth_token": "tcp"}, {"auth_token": "web"}]

        def observe():
            by_cookie = admits({"Cookie": 'x=1; t="web"'})
            return [admits(**it) for it in tries], [admits_on_tcp(**it) for it in tries], by_cookie

        own = "token_cookie: t, authorization { token: web }"
        seen = self.on_both(conf(own, "authorization { token: tcp }"), observe)
        self.assertEqual(seen, ([False, False, True], [False, True, False], True))
        self.assertEqual(self.on_both(conf(own), observe), ([False, False, True], [True] * 3, True))

    def test_guests_and_connection_types(self):
        users = """authorization { users: [
            {user: guest, permissions: {publish: open}, allowed_connection_types: [WEBSOCKET]}
            {user: tcp, password: pw-tcp, allowed_connection_types: [STANDARD, MQTT]}
            {user: mqtt, password: pw-mqtt, allowed_connection_types: [MQTT]}
            {user: any, password: pw-any} ] }"""

        def observe():
            with Socket() as guest:
                guest.login()
                guest.send("PUB open 0\r\n\r\nPUB closed 0\r\n\r\n")
                errors = guest.flush()
            names = ("tcp", "mqtt", "any")
            on_websocket = [admits(user=name, **{"pass": f"pw-{name}"}) for name in names]
            return errors, on_websocket, [admits_on_tcp(name) for name in ("", *names)], admits_on_tcp(user="guest")

        errors = [b"-ERR 'Permissions Violation for Publish to \"closed\"'"]
        seen = self.on_both(conf("no_auth_user: guest", users), observe)
        self.assertEqual(seen, (errors, [False, False, True], [False, True, False, True], False))

    def test_a_forbidden_connection_type_is_not_logged_as_wrong_credentials(self):
        users = "authorization { users: [{user: tcp, password: p, allowed_connection_types: [STANDARD]}] }"
        server = self.serve(conf(top=users))
        self.assertFalse(admits(user="tcp", **{"pass": "p"}))
        self.assertNotIn("wrong credentials", server.until("its user may not use this connection type"))
        self.assertFalse(admits(user="tcp", **{"pass": "other"}))
        server.until("wrong credentials")

    def test_a_reload_closes_a_revoked_client_and_never_widens_the_guest(self):
        users = "authorization { users: [{user: guest, password: p, permissions: {publish: %s}}, %s] }"
        server = self.serve(conf("no_auth_user: guest", users % ("open", "{user: a, password: p}")))
        with Socket() as guest, Socket() as named:
            self.assertTrue(guest.login() and named.login(user="a", **{"pass": "p"}))
            # Each new file is safe only with a change of the port, which waits for a restart.
            for more, key in [("", "no_auth_user"), ("no_auth_user: guest, same_origin: true", "same_origin")]:
                self.write("n.conf", conf(more, users % ('">"', "")))
                server.process.send_signal(signal.SIGHUP)
                server.until(f"{key}: changing it needs a restart")
                guest.send("PUB closed 0\r\n\r\n")
                self.assertIn(b"Permissions Violation", guest.flush()[0])
            self.assertEqual(named.end(), (1008, "Authentication Failure"))

    def test_a_certificate_is_a_login_only_where_the_port_maps_it(self):
        ca = Authority(self.directory)
        ca.sign("node", "IP:127.0.0.1")
        app = ca.sign("app", "DNS:app")
        tls = "tls { cert_file: node.crt, key_file: node.key, ca_file: ca.crt, %s: true }"
        top = tls % "verify_and_map" + "\nauthorization { users: [{user: app}] }"

        def observe():
            with Socket(tls=ca.trusted_by(app)) as client:
                return client.status, client.login(), admits(tls=ca.trusted_by())

        for check, is_admitted in [("verify_and_map", True), ("verify", False)]:
            seen = self.on_both(f"{top}\nwebsocket {{ port: 8080, {tls % check} }}", observe)
            self.assertEqual(seen, (101, is_admitted, False))
        self.write("n.conf", f"{top}\nwebsocket {{ port: 8080, no_auth_user: app, {tls % 'verify_and_map'} }}")
        self.assertIn("no_auth_user: cannot be combined with verify_and_map", self.finish("-t -c n.conf")[1])

    def test_own_flags_share_the_client_certificates_unless_told_not_to(self):
        ca = Authority(self.directory)
        ca.sign("node", "IP:127.0.0.1")
        app = ca.sign("app", "DNS:app")
        flags = "node --tls-cert-file node.crt --tls-key-file node.key --tls-ca-file ca.crt"
        for more, expected in [("", [True, False, False]), ("--websocket-no-tls", [False, False, True])]:
            server = self.start(f"{flags} --websocket-listen 127.0.0.1:8080 {more}")
            eventually(lambda: page("/readyz"))
            self.assertEqual([admits(tls=it) for it in (ca.trusted_by(app), ca.trusted_by(), None)], expected)
            server.kill()

    def test_mistakes_in_the_settings_are_named(self):
        own = "node --websocket-listen 127.0.0.1:8080"
        for flags, why in [
            ("node --websocket-compression", "--websocket-listen: missing; --websocket-compression needs it"),
            ("node --websocket-listen 127.0.0.1:4222", "the same address as --listen"),
            (f"{own} --websocket-allowed-origins app.example", 'origins "app.example": use URLs like'),
            (f"{own} --websocket-allowed-origins=", 'origins "": use URLs like'),
            (f"{own} --websocket-no-auth-user a", "--auth-file: missing"),
            (f"{own} --websocket-tls-key-file k", "--websocket-tls-cert-file: missing"),
        ]:
            code, output = self.finish(flags)
            self.assertTrue(code == 2 and why in output, output)
        for text, why in [
            ("websocket { port: 8080 }", "n.conf:1: websocket: needs a tls block, or no_tls: true"),
            (conf("no_auth_user: a"), "n.conf:4: no_auth_user: no user has this name"),
            (conf("origins: [a]"), 'n.conf:4: origins "a": use URLs'),
            (conf("headers { Upgrade: x }"), 'the header "Upgrade"'),
            (conf("jwt_cookie: j"), "n.conf:4: jwt_cookie: JWT operator mode"),
            (conf("authorization { token: t }", "authorization { users: [{user: a, pass: b}] }"), "lists of users"),
        ]:
            self.write("n.conf", text)
            code, output = self.finish("-t -c n.conf")
            self.assertTrue(code == 1 and why in output, output)

    def test_what_is_malformed_or_too_large_is_closed_with_a_reason_and_others_stay(self):
        self.serve(conf("compression: true"))
        bystander = self.enterContext(Socket())
        bystander.login()
        bystander.send("SUB a 1\r\n")
        for sent, expected in [
            (bytes([FIN | BINARY, 1]) + b"x", (1002, "a client must mask its frames")),
            (frame(FIN | 3, b""), (1002, "unknown opcode")),
            (header(FIN | BINARY, 1 << 62), (1009, "a frame is larger than 1 GiB")),
            (frame(FIN | RSV1 | BINARY, b"\xff" * 9), (1007, "a compressed message does not inflate")),
            (frame(FIN | BINARY, b"PUB a 2000000\r\n" + bytes(2_000_000)), (1009, "Maximum Message Payload Exceeded")),
            (deflated(b"PUB " + b"a" * 100_000_000), (1009, "Maximum Control Line Exceeded")),
            (frame(FIN | BINARY, b"PUB a 5\r\nab") + frame(FIN | CLOSE, b"\x0f\xa0"), (4000, "")),
            (frame(FIN | TEXT, b"HELLO\r\n"), (1002, "Protocol Violation")),
        ]:
            with Socket(DEFLATE) as client:
                client.login()
                client.sock.sendall(sent)
                self.assertEqual(client.end(), expected)
        self.assertEqual(bystander.flush(), [])
        eventually(lambda: page("/varz")["connections"] == 1)

    def test_unfinished_compressed_messages_lose_their_memory_to_an_active_client(self):
        server = self.start("node --websocket-listen 127.0.0.1:8080 --websocket-compression --memory-limit 128Mi")
        eventually(lambda: page("/readyz"))
        clients = [self.enterContext(Socket(DEFLATE)) for _ in range(500)]
        for client in clients:
            client.sock.sendall(header(FIN | RSV1 | BINARY, 100))
        server.until("the node is short of memory")
        by_socket = {client.sock: client for client in clients}
        closed = select.select(by_socket, [], [], 30)[0]
        self.assertEqual(by_socket[closed[0]].end(), (1013, "the node is short of memory"))
        listed = eventually(lambda: page("/connz?state=closed")["connections"])
        self.assertEqual({it["reason"] for it in listed}, {"Insufficient Memory"})
        with Socket(DEFLATE) as other:
            self.assertTrue(other.login())
            other.sock.sendall(deflated(b"PUB a 50000\r\n" + random.Random(1).randbytes(50_000) + b"\r\n"))
            self.assertEqual(other.flush(), [])
        # Stalled clients keep at most two shares for input, which hold about 85 inflaters.
        eventually(lambda: page("/varz")["connections"] < 100)

    def test_both_ports_share_the_limit_of_connections(self):
        self.serve(conf(top="max_connections: 2"))
        with Client(4222), Socket() as admitted:
            with Socket() as refused:
                self.assertEqual(refused.end(), (1013, "Maximum Connections Exceeded"))
                self.assertIn(b"maximum connections exceeded", refused.stream)
            self.assertFalse(admits_on_tcp())
            self.assertTrue(admitted.login())

    def test_a_client_that_does_not_read_is_a_slow_consumer(self):
        self.serve(conf(top="max_pending: 2MB"))
        with Socket() as slow, Client(4222) as publisher:
            slow.login()
            slow.send("SUB a 1\r\n")
            slow.flush()
            for _ in range(200):
                publisher.publish("a", "x" * 100_000)
            publisher.flush()
            eventually(lambda: [page("/varz")[key] for key in ("slow_consumers", "connections")] == [1, 1])

    def test_a_stop_is_announced_and_closes_as_going_away(self):
        server = self.serve(conf())
        with Socket() as client:
            client.login()
            server.process.terminate()
            eventually(lambda: client.next_info().get("ldm"))
            self.assertEqual(client.end(), (1001, "Server Shutdown"))
        self.assertEqual(server.process.wait(60), 0)
