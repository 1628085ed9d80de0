"""JSON output, closed pipes, control characters and passwords, against one node and a mock API server."""

import json
import os
import shutil
import tempfile
import unittest
from pathlib import Path

from api_server import api_server
from binaries import HEADWATER, OPERATOR, PLUGIN, run
from lib.cluster import Cluster
from lib.connection import js_api
from lib.ports import free_port
from lib.programs import ROOT

ESCAPES = "a\x1b[2J\x9bb\u202ec"
NACK = "{apiVersion: jetstream.nats.io/v1beta2, kind: Stream, metadata: {name: a}, spec: {}}"


def kubernetes_object(name, ready):
    condition = {
        "type": "Ready",
        "status": ready,
        "reason": "Test",
        "message": ESCAPES,
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }
    return {"metadata": {"name": name, "namespace": "default"}, "spec": {}, "status": {"conditions": [condition]}}


class Output(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dir = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        with Cluster("headwater", HEADWATER, 1, cls.dir) as stopped:
            stopped.wait_ready()
            answer = js_api(stopped.client_ports[0], f"STREAM.CREATE.{ESCAPES}", {"name": ESCAPES, "subjects": ["a"]})
            assert "error" not in answer, answer
        cls.store = shutil.copytree(next(cls.dir.rglob("hard-state")).parent, cls.dir / "copy")
        cls.node = cls.enterClassContext(Cluster("headwater", HEADWATER, 1, cls.dir))
        cls.node.wait_ready()
        cls.url = f"--url=http://127.0.0.1:{cls.node.ports[0][1]}"

        objects = {
            "streamclusters": [kubernetes_object("headwater", "True")],
            "streams": [kubernetes_object("orders", "True")],
            "keyvalues": [kubernetes_object("carts", "False")],
            "pods": [],
        }
        cls.enterClassContext(api_server(cls.dir / "kubeconfig", objects))
        cls.reports = [
            [HEADWATER, "nodes", cls.url],
            [HEADWATER, "recovery", cls.url],
            [HEADWATER, "recover", "--all", "--voters=n1", cls.url],
            [HEADWATER, "check", "--msgs=1", "--server", cls.node.urls],
            [HEADWATER, "inspect", cls.store],
            [HEADWATER, "dev", "--dry-run", "-f", ROOT / "examples/orders.yaml"],
            [PLUGIN, "convert", "-"],
            [PLUGIN, "status"],
            [PLUGIN, "why-blocked"],
            [PLUGIN, "recovery"],
            [PLUGIN, "roll", "--dry-run"],
        ]

    def command(self, *args, **more):
        return run(*args, stdin=NACK, kubeconfig=str(self.dir / "kubeconfig"), **more)

    def closed_pipe(self):
        reader, writer = os.pipe()
        os.close(reader)
        self.addCleanup(os.close, writer)
        return writer

    def test_every_report_has_json_and_no_control_characters(self):
        for command in self.reports:
            with self.subTest(command):
                text, data = self.command(*command), self.command(*command, "--json")
                self.assertEqual(text.returncode, data.returncode)
                self.assertTrue([json.loads(line) for line in data.stdout.splitlines()], data.stderr)
                self.assertNotRegex(text.stdout + text.stderr + data.stdout, "[\x1b\x9b\u202e]")
        self.assertNotRegex(self.node.get(0, "/metrics") + (self.dir / "n1/log").read_text(), "[\x1b\x9b]")

    def test_a_usage_error_escapes_the_argument(self):
        done = run(HEADWATER, "nodes", ESCAPES)
        self.assertEqual(done.returncode, 2)
        self.assertNotRegex(done.stderr, "[\x1b\x9b\u202e]")

    def test_check_shows_headwaters_version(self):
        version = run(HEADWATER, "--version").stdout.split()[1]
        shown = run(HEADWATER, "check", "--msgs=1", "--server", self.node.urls).stdout
        self.assertIn(f"connected to n1 (Headwater {version})", shown)

    def test_why_blocked_lists_only_objects_with_problems(self):
        def items(command):
            found = json.loads(self.command(PLUGIN, command, "--json").stdout)["items"]
            return [(item["kind"], item["name"], [each["message"] for each in item["problems"]]) for item in found]

        self.assertEqual(
            items("status"),
            [("StreamCluster", "headwater", []), ("Stream", "orders", []), ("KeyValue", "carts", [ESCAPES])],
        )
        self.assertEqual(items("why-blocked"), [("KeyValue", "carts", [ESCAPES])])

    def test_inspect_names_the_damaged_file(self):
        store = shutil.copytree(self.store, self.dir / "damaged")
        (store / "hard-state").write_text("garbage")
        done = run(HEADWATER, "inspect", store, "--json")
        entries = json.loads(done.stdout)["entries"]
        self.assertEqual(done.returncode, 1)
        self.assertEqual([(each["path"], each["bytes"]) for each in entries if each["damaged"]], [("hard-state", 7)])
        self.assertEqual(
            [line for each in entries for line in each["lines"]], run(HEADWATER, "inspect", store).stdout.splitlines()
        )

    def test_a_closed_pipe_changes_no_exit_code(self):
        others = [
            [OPERATOR, "crds"],
            [HEADWATER, "inspect", self.dir / "missing"],
            [HEADWATER, "node", "--config", self.dir / "missing"],
        ]
        others += [[binary, flag] for binary in (HEADWATER, OPERATOR, PLUGIN) for flag in ("--help", "--wrong")]
        pipe = self.closed_pipe()
        for command in self.reports + others:
            with self.subTest(command):
                self.assertEqual(
                    self.command(*command, stdout=pipe, stderr=pipe).returncode, self.command(*command).returncode
                )

    def test_a_closed_pipe_ends_a_watch(self):
        for command in ([HEADWATER, "recovery", self.url], [PLUGIN, "recovery"]):
            self.assertEqual(self.command(*command, "--watch", stdout=self.closed_pipe()).stderr, "")

    def test_a_full_disk_is_an_error(self):
        for command in self.reports:
            with self.subTest(command), open("/dev/full", "w") as full:
                done = self.command(*command, stdout=full)
                self.assertEqual(done.returncode, 1)
                self.assertIn("cannot write to standard output", done.stderr)

    def test_common_errors_say_what_to_do_next(self):
        closed, taken = f"127.0.0.1:{free_port()}", f"127.0.0.1:{self.node.client_ports[0]}"
        file, unlockable = self.dir / "kubeconfig", self.dir / "unlockable"
        (unlockable / "lock").mkdir(parents=True)
        addresses = [f"--{flag}=127.0.0.1:{free_port()}" for flag in ("listen", "http", "cluster-listen")]
        node = ["node", "--name=n1", *addresses]
        for command, advice in [
            ([*node, "--store-dir", file / "store"], "this user can write to"),
            ([*node, "--store-dir", unlockable], "this user can write to"),
            ([*node, "--store-dir", self.dir / "n1/store"], "is another node using it"),
            (["dev", "--dir", file / "dev"], "choose a writable directory"),
            (["migrate", f"--from=nats://{closed}", f"--to=nats://{taken}"], "--from is its client address"),
            (["migrate", f"--from=nats://{taken}", f"--to=nats://{closed}"], "--to is its client address"),
            (["nodes", "--url", closed], "--url is its HTTP address"),
            (["recovery", "--url", taken], "--url is its HTTP address"),
            (["recover", "--all", "--voters=n1", "--url", closed], "--url is its HTTP address"),
            (["check", "--server", closed], "--server is its client address"),
            (["node", "--listen", taken, "--store-dir", self.dir / "second"], "stop the process that uses the port"),
            (["inspect", self.dir / "missing"], "--store-dir"),
        ]:
            self.assertIn(advice, run(HEADWATER, *command).stderr)
        self.assertIn("status -A", self.command(PLUGIN, "roll", "missing", "--pause").stderr)
        with api_server(self.dir / "no-crds", {}):
            self.assertIn("install the", run(PLUGIN, "status", kubeconfig=str(self.dir / "no-crds")).stderr)

    def test_errors_hide_the_password_of_a_url(self):
        port = free_port()
        for command in ("check", "check --msgs", "check --server", "nodes --url", "recovery --json --url", "dev -f"):
            for password in ("SECRET", "SECRET/x", "SECRET,x", "x@SECRET"):
                scheme = "nats" if "check" in command else "http"
                done = run(HEADWATER, *command.split(), f"{scheme}://ann:{password}@127.0.0.1:{port}")
                self.assertIn(done.returncode, (1, 2))
                self.assertNotIn("SECRET", done.stdout + done.stderr)
