"""Runs the commands under "Try it" in each guide."""

import os
import re
import unittest
from pathlib import Path

from fixtures import cluster
from lib.builds import execute
from lib.programs import ROOT, find_nats_cli, tools_python


class Guides(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(cluster())

    def follow(self, guide):
        section = (ROOT / "docs" / guide).read_text().split("\n## Try it\n")[1].split("\n## ")[0]
        script = "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL))
        # The guides use the ports of `headwater dev`.
        ports = {
            first + node: own[at] for node, own in enumerate(self.site.ports) for at, first in enumerate((4222, 8222))
        }
        script = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(ports[int(port[0])]), script)
        path = os.pathsep.join(
            [str(Path(tools_python()).parent), str(Path(find_nats_cli()).parent), os.environ["PATH"]]
        )
        # An empty configuration directory keeps the user's `nats` contexts out.
        env = {"PATH": path, "NATS_URL": self.site.urls.split(",")[0], "XDG_CONFIG_HOME": str(self.site.directory)}
        return execute(["bash", "-euo", "pipefail", "-c", script], ROOT, 60, **env)

    def test_order_per_key(self):
        steps = re.findall(r"^worker \d: (\w+) (\w+)$", self.follow("order-per-key.md"), re.MULTILINE)
        for customer in "ada", "bob", "cy":
            self.assertEqual([step for who, step in steps if who == customer], ["created", "paid", "shipped"], steps)

    def test_read_after_write(self):
        self.assertRegex(self.follow("read-after-write.md"), r"blue\s*blue\s*$")

    def test_consumer_lag(self):
        output = self.follow("consumer-lag.md")
        for oldest in "oldest_undelivered", "oldest_unacknowledged":
            self.assertRegex(output, rf'"{oldest}": *"20')
            [age] = re.findall(rf"^headwater_consumer_{oldest}\w+{{.*MAIL.*}} (\S+)$", output, re.MULTILINE)
            self.assertGreater(float(age), 0)
