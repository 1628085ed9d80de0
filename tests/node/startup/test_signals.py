"""`-sl`, lame duck mode, and the name nats-server."""

import signal

from launch import HEADWATER, Case, page
from lib.client import Client
from lib.connection import Closed
from lib.waiting import eventually

LAME_DUCK = 'pid_file: pid, lame_duck_grace_period: "%s", lame_duck_duration: "10m"'


def is_open(client):
    try:
        client.flush()
    except OSError:
        return False
    return True


class Signals(Case):
    def test_a_node_is_found_by_its_id_its_file_or_as_the_only_one(self):
        self.assertEqual(
            self.finish("-sl reload"), (1, "headwater: -sl: found no node that was started with nats-server's flags\n")
        )
        self.start("node --listen 127.0.0.1:4000")
        server = self.start("nats-server -js -P pid")
        server.until()
        pid = server.process.pid
        for count, flags in enumerate(["-sl reload", f"--signal reload={pid}", "-sl=reload=pid", "-sl reload=*"], 1):
            self.assertEqual(self.finish(flags), (0, ""))
            eventually(lambda count=count: server.log.read_text().count("Reloaded server") == count)
        (self.directory / "nats-server").symlink_to(HEADWATER)
        other = self.start("-p 4223", str(self.directory / "nats-server"))
        other.until()
        self.assertIn(f"add =PID with one of [{pid}, {other.process.pid}]", self.finish("-sl quit")[1])
        self.finish(f"-sl stop={other.process.pid}")
        self.assertEqual(other.process.wait(60), -signal.SIGKILL)
        self.finish("-sl term")
        self.assertEqual(server.process.wait(60), 0)

    def test_a_target_that_is_no_single_process_is_rejected(self):
        self.write("empty", "")
        self.write("group", "-1\n")
        for target in ("", "0", "-1", "empty", "group", "99999999999", "/dev/zero"):
            code, output = self.finish(f"-sl reopen={target}")
            self.assertTrue(code == 1 and "neither a process id nor a file" in output, output)
        for flags, why in [
            ("-sl reopen=none", "none: No such file"),
            ("-sl halt", "use ldm, "),
            ("-sl ldm 1", "argument 3"),
        ]:
            self.assertIn(why, self.finish(flags)[1])

    def test_lame_duck_mode_serves_its_clients_through_sigterm_and_admits_no_more(self):
        self.write("n.conf", LAME_DUCK % "5m")
        server = self.start("-js -m 8222 -c n.conf")
        server.until()
        with Client(4222, protocol=1) as client:
            self.assertEqual(self.finish("-sl=ldm=pid"), (0, ""))
            server.process.terminate()
            server.until("SIGTERM is ignored")
            eventually(lambda: is_open(client) and client._conn.info.get("ldm"))
            self.assertRaises(ConnectionRefusedError, Client, 4222)
            with self.assertRaisesRegex(OSError, "503") as unready:
                page("/readyz")
            unready.exception.close()
            client.api("STREAM.CREATE.S", {"name": "S"})
            self.assertEqual(client.request("S", "x")["seq"], 1)
        # Without clients, nothing is left to wait for.
        self.assertEqual(server.process.wait(60), 0)

    def test_lame_duck_mode_closes_clients_one_after_another(self):
        self.write("n.conf", LAME_DUCK % "100ms")
        server = self.start("-js -c n.conf")
        server.until()
        clients = [self.enterContext(Client(4222)) for _ in range(20)]
        server.process.send_signal(signal.SIGUSR2)
        self.assertRaises(Closed, clients[0].next, "never")
        self.assertTrue(is_open(clients[-1]))
        self.assertRaises(Closed, clients[1].next, "never")
        for client in clients:
            client.close()
        self.assertEqual(server.process.wait(60), 0)

    def test_a_lame_duck_leads_nothing_and_sigint_ends_it(self):
        self.write("n.conf", LAME_DUCK % "5m")
        routes = ",".join(f"nats://127.0.0.1:622{n}" for n in (1, 2, 3))
        flags = (
            "-js -c n.conf -n n{0} -sd d{0} -p 422{0} -m 822{0} --cluster nats://127.0.0.1:622{0} --routes " + routes
        )
        servers = {f"n{n}": self.start(flags.format(n)) for n in (1, 2, 3)}
        eventually(lambda: all(page("/readyz", 8220 + n) for n in (1, 2, 3)))
        with Client(4221) as client:
            config = {"name": "S", "num_replicas": 3}
            leader = eventually(lambda: client.api("STREAM.CREATE.S", config)["cluster"].get("leader"))
        with Client(4220 + int(leader[1])) as client:
            eventually(lambda: all(it["current"] for it in client.api("STREAM.INFO.S")["cluster"]["replicas"]))
            servers[leader].process.send_signal(signal.SIGUSR2)
            eventually(lambda: client.api("STREAM.INFO.S")["cluster"].get("leader", leader) != leader)
            self.assertEqual(client.request("S", "x")["seq"], 1)
            servers[leader].process.send_signal(signal.SIGINT)
            self.assertEqual(servers[leader].process.wait(60), 0)
