"""Both images of `make dist`, used as Compose files and pods use `nats` and `nats:alpine`."""

import json
import os
import re
import shutil
import unittest

from containers import Image
from lib.files import scratch
from lib.processes import run
from lib.programs import ROOT
from lib.waiting import eventually
from programs import VERSION, release_files

DOCKERFILE = (ROOT / "Dockerfile").read_text()
HEALTH = "http://localhost:8222/healthz"
needs_root = unittest.skipUnless(os.geteuid() == 0, "needs root, for namespaces")


class EitherImage:
    """What both images do. A subclass names its archive, its stage of the Dockerfile and its configuration file."""

    @classmethod
    def setUpClass(cls):
        archives = list(release_files().glob(cls.ARCHIVE))
        if not archives and not os.path.exists("/usr/share/doc/busybox-static/copyright"):
            raise unittest.SkipTest("busybox-static is missing: run tests/tools/install all")
        [archive] = archives
        cls.image = Image(archive, cls.enterClassContext(scratch()))
        cls.root = cls.image.root

    def directory_of_root(self, name):
        """What a bind mount or a volume without `fsGroup` looks like."""
        (self.root / name).mkdir(0o755)
        self.addCleanup(shutil.rmtree, self.root / name)

    def test_it_is_configured_like_the_dockerfile(self):
        config = self.image.config
        expected = [
            *([f"USER {config['User']}"] if "User" in config else []),
            f"ENV {' '.join(config['Env'])}",
            f"EXPOSE {' '.join(config['ExposedPorts']).replace('/tcp', '')}",
            f"ENTRYPOINT {json.dumps(config['Entrypoint'])}",
            f"CMD {json.dumps(config['Cmd'])}",
        ]
        self.assertEqual(re.search(self.STAGE, DOCKERFILE)[1].splitlines(), expected)

    @needs_root
    def test_without_a_command_it_stores_in_data_and_has_a_monitoring_port(self):
        with self.image.node() as node:
            node.stores_messages()
            self.assertTrue((self.root / "data/wal").is_dir())
            eventually(lambda: node.exec(["headwater", "recovery", "--check"]))

    @needs_root
    def test_a_file_mounted_over_the_default_configuration_applies(self):
        file = self.root / self.CONFIG
        self.addCleanup(file.write_text, file.read_text())
        file.write_text("authorization { user: app, password: secret }\n")
        with self.image.node() as node:
            node.stores_messages("app:secret@")
            self.assertIn("login", node.exec(["headwater", "check"], 1))

    @needs_root
    def test_flags_override_the_default_configuration(self):
        with self.image.node(["-c", self.CONFIG, "-js", "-sd", "/data/given"]):
            eventually((self.root / "data/given/wal").is_dir)

    @needs_root
    def test_a_command_may_start_with_nats_server_and_a_hook_signals_it(self):
        with self.image.node(["nats-server", "-js", "-P", "/tmp/pid"]) as node:
            eventually((self.root / "tmp/pid").read_text)
            node.exec(["nats-server", "-sl=ldm=/tmp/pid"])
            self.assertEqual(node.process.wait(60), 0)


class Default(EitherImage, unittest.TestCase):
    ARCHIVE = f"headwater-{VERSION}-linux-*.oci.tar"
    STAGE = r"\nFROM scratch\nCOPY .*\n((?:.+\n)+)\Z"
    CONFIG = "nats-server.conf"

    def test_it_is_unprivileged_and_has_no_shell(self):
        self.assertEqual(self.image.config["User"], "65532:65532")
        self.assertCountEqual(os.listdir(self.root / "bin"), ["headwater", "headwater-operator", "nats-server"])

    @needs_root
    def test_it_starts_with_the_commands_of_nats_and_of_release_0_1_0(self):
        for entrypoint, command, store in (
            (None, ["node", "--name", "n1", "--store-dir", "/data/old", "--listen", "0.0.0.0:4222"], "data/old"),
            (None, ["-js"], "tmp"),
            (["/nats-server"], ["-js", "-sd", "/data/given"], "data/given"),
            (["nats-server"], [], "tmp"),
        ):
            with self.subTest(entrypoint=entrypoint, command=command), self.image.node(command, entrypoint) as node:
                node.stores_messages()
                self.assertTrue(any((self.root / store).rglob("wal")))

    @needs_root
    def test_a_store_that_belongs_to_root_is_rejected_with_advice(self):
        self.directory_of_root("mounted")
        for store in ("/mounted", "/mounted/below"):
            self.assertRegex(self.image.run(["-js", "-sd", store], 1), f"{store}.*Permission denied.*UID 65532.*chown")


class BusyBox(EitherImage, unittest.TestCase):
    ARCHIVE = f"headwater-{VERSION}-busybox-linux-*.oci.tar"
    STAGE = r"\nFROM scratch AS busybox\nCOPY .*\n((?:.+\n)+)"
    CONFIG = "etc/nats/nats-server.conf"

    def test_it_has_the_license_of_busybox_and_names_its_source(self):
        notices = self.root / "usr/share/doc/busybox"
        self.assertIn("GNU General Public License", (notices / "copyright").read_text())
        self.assertIn("Version 2, June 1991", (notices / "GPL-2").read_text())
        self.assertRegex((notices / "source").read_text(), r"busybox \(= \d")

    @needs_root
    def test_health_checks_pass_and_fail_with_the_node(self):
        checks = (
            f"wget -q --spider {HEALTH}",
            f"wget --no-verbose --tries=1 --spider {HEALTH}",
            f"wget -T 3 -qO- {HEALTH}",
            f"wget -qT3 -O /dev/null {HEALTH}",
            f"/usr/bin/wget --timeout=3 --output-document - {HEALTH}",
            "nc -z localhost 4222",
            "nc -vzw 1 localhost 4222",
        )
        with self.image.node() as node:
            eventually(lambda: node.exec(["wget", "-qO-", HEALTH]))
            for check in checks:
                for command in (check.split(), ["/bin/sh", "-c", check]):
                    with self.subTest(command):
                        node.exec(command)
                        node.exec([word.replace("222", "223") for word in command], 1)
            node.exec(["sh", "-ec", f"wget -T 3 -qO- {HEALTH} | grep ok; pidof nats-server"])
            node.exec(["sh", "-c", "echo -e PING | nc -w 1 localhost 4222 | grep -q INFO"])

    @needs_root
    def test_the_entrypoint_runs_other_commands_with_their_arguments(self):
        script = 'printf "%s|" "$0" "$@" "$(id -u)"; exit 7'
        self.assertEqual(self.image.run(["sh", "-c", script, "name", "a b", ""], 7), "name|a b||0|")
        self.assertIn(VERSION, self.image.run(["/usr/bin/env", "/usr/local/bin/nats-server", "-v"]))

    @needs_root
    def test_the_node_replaces_the_shell_that_starts_it_and_gets_its_signals(self):
        for entrypoint, command in (
            (None, []),
            (None, ["-js"]),
            (["/bin/sh", "-c"], ["echo 'port: 4222' >/tmp/made.conf && nats-server -c /tmp/made.conf"]),
        ):
            with self.subTest(command), self.image.node(command, entrypoint) as node:
                node.process.terminate()
                self.assertEqual(node.process.wait(60), 0)

    @needs_root
    def test_it_writes_where_only_root_can(self):
        self.directory_of_root("mounted")
        with self.image.node(["-sd", "/mounted", "-P", "/var/run/nats.pid", "-l", "/var/log/nats.log"]) as node:
            node.stores_messages()
            self.assertEqual(node.exec(["cat", "/var/run/nats.pid"]), str(node.process.pid))
            self.assertTrue((self.root / "mounted/wal").is_dir())


class Dockerfile(unittest.TestCase):
    def test_cargo_finds_every_source_newer_than_its_cache(self):
        directory = self.enterContext(scratch())
        source, cached = directory / "node/src/main.rs", directory / "target/lto/headwater"
        for seconds, file in enumerate((source, cached)):
            file.parent.mkdir(parents=True)
            file.touch()
            os.utime(file, (seconds, seconds))
        before_cargo = re.search(r"(?s)target=/src/target \\\n(.*?)cargo build", DOCKERFILE)[1]
        run(["env", "-C", directory, "sh", "-c", f"{before_cargo} true"])
        self.assertGreater(source.stat().st_mtime, cached.stat().st_mtime)
