"""What `make dist` writes, packaged from the binaries under test."""

import json
import os
import re
import subprocess
import unittest

from lib.files import scratch
from lib.processes import run
from lib.programs import ROOT
from programs import BINARIES, VERSION, package, release_files, tool

SUBCOMMANDS = {"headwater": "node", "headwater-operator": "run", "kubectl-headwater": "why-blocked"}
# Does what bash does at a tab after the arguments.
TAB = """source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); [[ $(complete -p "$1") =~ -F\\ ([^ ]+) ]]
"${BASH_REMATCH[1]}" "$1" "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}" """


class Package(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.out, cls.prefix = release_files(), cls.enterClassContext(scratch())
        [archive] = cls.out.glob(f"headwater-{VERSION}-linux-*.tar.gz")
        run(["tar", "-C", cls.prefix, "-xf", archive, "--strip-components=1"])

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
