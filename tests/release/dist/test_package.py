"""What `make dist` writes, packaged from the binaries under test."""

import json
import os
import re
import subprocess
import tomllib
import unittest

from lib.files import scratch
from lib.processes import run
from lib.programs import ROOT
from lib.waiting import eventually
from programs import BINARIES, PACKAGING, PATH, serving, tool

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
SUBCOMMANDS = {"headwater": "node", "headwater-operator": "run", "kubectl-headwater": "why-blocked"}
# Does what bash does at a tab after the arguments.
TAB = """source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); [[ $(complete -p "$1") =~ -F\\ ([^ ]+) ]]
"${BASH_REMATCH[1]}" "$1" "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}" """


def package(binaries, out, code=0):
    return run(["env", f"PATH={PATH}", "GZIP_LEVEL=1", PACKAGING / "package", binaries, out], code)


class Package(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = cls.enterClassContext(scratch())
        cls.out, cls.prefix, cls.image = (directory / name for name in ("with space", "prefix", "image"))
        package(BINARIES, cls.out)
        for suffix, target, depth in (("tar.gz", cls.prefix, 1), ("oci.tar", cls.image, 0)):
            [archive] = cls.out.glob(f"headwater-{VERSION}-linux-*.{suffix}")
            target.mkdir()
            run(["tar", "-C", target, "-xf", archive, f"--strip-components={depth}"])

    def blob(self, descriptor):
        path = self.image / "blobs" / descriptor["digest"].replace(":", "/")
        self.assertEqual((run(["sha256sum", path])[:64], path.stat().st_size), (path.name, descriptor["size"]))
        return path

    def config_and_layer(self):
        [entry] = json.loads((self.image / "index.json").read_text())["manifests"]
        manifest = json.loads(self.blob(entry).read_text())
        return json.loads(self.blob(manifest["config"]).read_text())["config"], manifest["layers"][0]

    def test_every_file_has_a_checksum(self):
        checked = re.findall(r"(.+): OK", run(["env", "-C", self.out, "LC_ALL=C", "sha256sum", "-c", "SHA256SUMS"]))
        self.assertCountEqual([*checked, "SHA256SUMS"], os.listdir(self.out))

    def test_the_archive_runs_the_demo_outside_the_checkout(self):
        command = ["bin/headwater", "demo", "--msgs=2000", "--json"]
        done = subprocess.run(command, cwd=self.prefix, env={}, capture_output=True, text=True, timeout=300)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        result = json.loads(done.stdout)
        self.assertEqual((result["acknowledged"] >= 2000, result["lost"], result["findings"]), (True, 0, []), result)

    def test_help_is_a_subcommand(self):
        for program, subcommand in SUBCOMMANDS.items():
            binary = self.prefix / "bin" / program
            self.assertEqual(run([binary, "help", subcommand]), run([binary, subcommand, "--help"]))

    def test_bash_completes_subcommands_and_their_flags(self):
        for program, subcommand in SUBCOMMANDS.items():
            tab = ["bash", "-c", TAB, self.prefix / "share/bash-completion/completions" / program, program]
            self.assertIn(subcommand, run([*tab, subcommand[:2]]).split())
            self.assertIn("--name", run([*tab, subcommand, "--na"]), program)

    def test_kubectl_completes_the_plugin(self):
        tab = ["env", "-i", f"PATH={self.prefix}/bin:/usr/bin:/bin", tool("kubectl"), "__complete", "headwater"]
        self.assertIn("why-blocked", run([*tab, ""]).split())
        self.assertIn("--dry-run", run([*tab, "roll", "--d"]).split())

    def test_packaged_charts_render_like_their_sources(self):
        for chart in ("headwater", "headwater-operator", "headwater-crds"):
            forms = (self.out / f"{chart}-{VERSION}.tgz", (ROOT / "charts" / chart).resolve())
            packaged, source = (run([tool("helm"), "template", "test", form]) for form in forms)
            self.assertTrue(packaged == source, chart)

    def test_the_image_is_configured_like_the_dockerfile(self):
        config, _ = self.config_and_layer()
        expected = [
            f"USER {config['User']}",
            f"ENV {' '.join(config['Env'])}",
            f"EXPOSE {' '.join(config['ExposedPorts']).replace('/tcp', '')}",
            f"ENTRYPOINT {json.dumps(config['Entrypoint'])}",
            f"CMD {json.dumps(config['Cmd'])}",
        ]
        self.assertEqual((ROOT / "Dockerfile").read_text().split("/rootfs /\n")[1].splitlines(), expected)

    @unittest.skipUnless(os.geteuid() == 0, "needs root, for namespaces")
    def test_the_image_starts_with_the_commands_of_nats_and_of_release_0_1_0(self):
        config, layer = self.config_and_layer()
        root = self.enterContext(scratch())
        run(["tar", "-C", root, "-xf", self.blob(layer)])
        (root / "proc").mkdir()
        isolated = [tool("unshare"), "--net", f"--mount-proc={root}/proc", "sh", "-c", 'ip link set lo up && exec "$@"']
        contained = [*isolated, "sh", "chroot", f"--userspec={config['User']}", root, *config["Entrypoint"]]
        for command, store in (
            (["node", "--name", "n1", "--store-dir", "/data/old", "--listen", "0.0.0.0:4222"], "data/old"),
            (["-js", "-sd", "/data/given"], "data/given"),
            (["-js"], "tmp"),
            (config["Cmd"], "data"),
        ):
            with self.subTest(command), serving([*contained, *command], {"PATH": f"{PATH}:/usr/sbin:/sbin"}) as node:
                # Once it has a store, the node is in its own network.
                eventually(lambda store=store: node.poll() is not None or any((root / store).rglob("wal")))
                self.assertIsNone(node.poll())
                # A listener on 127.0.0.1 alone, which a published port cannot reach, would not answer here.
                check = ["nsenter", "-n", "-t", node.pid, BINARIES / "headwater", "check", "--server=127.0.0.2:4222"]
                eventually(lambda check=check: run(check))
            run(["find", root / "data", "-mindepth", 1, "-delete"])


class BadInput(unittest.TestCase):
    def test_a_missing_or_stale_binary_is_named_and_nothing_is_written(self):
        directory = self.enterContext(scratch())
        (directory / "headwater").symlink_to(BINARIES / "headwater")
        operator = directory / "headwater-operator"
        self.assertIn(f"{operator} is missing", package(directory, directory / "out", 1))
        operator.write_text("#!/bin/sh\necho headwater-operator 0.0.9\n")
        operator.chmod(0o755)
        self.assertIn(f"0.0.9', not version {VERSION}", package(directory, directory / "out", 1))
        self.assertFalse((directory / "out").exists())
