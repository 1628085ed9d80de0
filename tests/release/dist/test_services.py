"""Validates the compose file and the systemd unit, and runs their commands with other ports and paths."""

import collections
import json
import re
import unittest

from lib.files import scratch
from lib.ports import free_port
from lib.processes import run
from lib.waiting import eventually
from programs import HEADWATER, PACKAGING, serving, stores_messages, tool


class Services(unittest.TestCase):
    def setUp(self):
        self.directory = self.enterContext(scratch())
        self.ports = collections.defaultdict(free_port)

    def on_loopback(self, host, text):
        """Gives each address in a setting of `host` a free port."""

        def address(match):
            return f"127.0.0.1:{self.ports[match[1] or host, int(match[2])]}"

        return re.sub(r"(?:(n\d)|0\.0\.0\.0|127\.0\.0\.1):(\d+)", address, text)

    def test_the_compose_services_form_a_cluster(self):
        config = run([tool("docker-compose"), "-f", PACKAGING / "compose.yaml", "config", "--format=json"])
        services = json.loads(config)["services"]
        for name, service in services.items():
            self.assertEqual(service["image"].split(":"), run([HEADWATER, "--version"]).split())
            for port in service["ports"]:
                self.ports[name, int(port["published"])] = self.ports[name, port["target"]]
            env = {key: self.on_loopback(name, value) for key, value in service["environment"].items()}
            volumes = {volume["target"]: str(self.directory / volume["source"]) for volume in service["volumes"]}
            env["HEADWATER_STORE_DIR"] = volumes[env["HEADWATER_STORE_DIR"]]
            self.enterContext(serving([HEADWATER, *(self.on_loopback(name, word) for word in service["command"])], env))
        probe = [self.on_loopback("n3", word) for word in services["n3"]["healthcheck"]["test"][2:]]
        eventually(lambda: run([HEADWATER, *probe]))
        stores_messages(self.ports["n1", 4222], replicas=3)

    def test_the_unit_starts_and_stops_a_node(self):
        unit, config = self.directory / "headwater.service", self.directory / "node.toml"
        paths = {"/usr/local/bin": HEADWATER.parent, "/etc/headwater": self.directory, "/var/lib": self.directory}
        for file in (unit, config):
            text = re.sub("|".join(paths), lambda match: str(paths[match[0]]), (PACKAGING / file.name).read_text())
            file.write_text(self.on_loopback("n1", text))
        # An unknown key is only a warning.
        self.assertNotIn(unit.name, run([tool("systemd-analyze"), "verify", unit]))
        settings = dict(re.findall(r"(?m)^(\w+)=(.*)", unit.read_text()))
        with serving(settings["ExecStart"].split()) as node:
            stores_messages(self.ports["n1", 4222])
            node.terminate()
            self.assertEqual(node.wait(int(settings["TimeoutStopSec"])), 0)
        self.assertTrue((self.directory / settings["StateDirectory"] / "wal").is_dir())
        config.write_text("no-such-key = 1\n")
        run(settings["ExecStart"].split(), int(settings["RestartPreventExitStatus"]))
