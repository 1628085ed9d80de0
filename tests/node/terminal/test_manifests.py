"""The manifest reader, through `headwater dev` and `kubectl headwater convert`. kubectl is the reference."""

import json
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from binaries import HEADWATER, PLUGIN, run
from lib.ports import free_dev_port
from lib.programs import tools_path

OURS, NACK = "headwater.dev/v1alpha1", "jetstream.nats.io/v1beta2"
KUBECTL = shutil.which("kubectl", path=tools_path())
SCALARS = """y N yes No ON off yEs True FALSE tRue 0 -0 +1 010 08 0o10 0X1f 0x_f -0b11 0b2 0x 0x-1 --1 1_000 _1 1_
1.10 .5 ._5 .5_0 -.5 1e3 1e+09 1E-2 1_0.0 1e 1e400 +inf nan 1.2.3 9223372036854775807 -9223372036854775808 2026-01-01
1:30 1,000 1. 2026-01-01T10:00:00Z 1Gi = << ~ null NULL nUll QUOTE"""


def stream(*spec, name="orders", api=OURS):
    return f"apiVersion: {api}\nkind: Stream\nmetadata:\n  name: {name}\nspec:\n" + "".join(
        f"  {line}\n" for line in spec
    )


def saved_forms(api):
    """Files that kubectl accepts. NAME stands for a name that is unique to the file."""

    def text(*spec):
        return stream("description: Bücher 📚", *spec, name="NAME", api=api)

    def data(suffix):
        return {
            "apiVersion": api,
            "kind": "Stream",
            "metadata": {"name": f"NAME{suffix}"},
            "spec": {"description": "ü📚/", "maxMsgs": 1e6},
        }

    bare = {key: data("")[key] for key in ("metadata", "spec")}
    for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
        yield "\ufeff" + text().replace("\n", "\r\n"), encoding
        yield "\ufeff" + json.dumps(data(""), indent="\t"), encoding
    for form in [
        "# comment\n" * 200 + "---\n--- # empty\n" + text() + "...\n---\n",
        json.dumps(data("a")) + json.dumps(data("b"), indent=1) + "\n" + json.dumps(data("c"), separators=",:"),
        json.dumps({"apiVersion": "v1", "kind": "List", "items": [data("a"), data("b")]}),
        json.dumps({"apiVersion": api, "kind": "StreamList", "items": [bare]}),
        text("maxBytes: 1e+09", "maxMsgs: 1_000_000", "allowDirect: yes", "replicas: 3.0"),
        text("maxBytes: 1Gi", "maxMsgs: &n 0x10", "maxMsgsPerSubject: *n"),
        text("<<: &defaults {maxAge: 1h, maxMsgs: 1}", "maxMsgs: 2"),
        text('name: &a "NAME"#comment', "metadata:", "  *a: b", "subjects: [\n\t-,#comment\n\tc]"),
        text("maxMsgs: 2", "<<: {maxMsgs: 1}"),
        text("<<: [{maxMsgs: 1}, {maxMsgs: 2, <<: {maxAge: 1h}}]"),
        text("metadata: {a: !!str 1, b: !!binary aGk=, '<<': c, 5: d}", "maxMsgs: !!int '1'"),
        text("metadata:", "  a: >-", "    one", "    two", "  b: |", "    no line feed").rstrip(),
        text("subjects: [", "a.>,", "b.*,", "]", "maxAge:\t1h\t# tabs"),
    ]:
        yield form, "utf-8"


class Manifests(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def write(self, content, name="a.yaml"):
        path = self.dir / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return path

    def output(self, *args, **more):
        done = run(*args, **more)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def dev(self, *args, **more):
        return json.loads(self.output(HEADWATER, "dev", "--dry-run", "--json", "-f", *args, **more))

    def converted(self, *args, **more):
        return json.loads(self.output(PLUGIN, "convert", "--json", *args, **more))["items"]

    def kubectl(self, path):
        if not KUBECTL:
            self.skipTest("kubectl is not installed")
        text = self.output(KUBECTL, "annotate", "--local", "-f", path, "a=b", "-o", "json")
        objects = json.loads("[" + text.replace("\n}\n{", "},{") + "]")
        for each in objects:
            del each["metadata"]["annotations"]
        return objects

    def both(self, content):
        """Runs each command on the content, under the API version that it takes."""
        content = content if isinstance(content, bytes) else content.encode()
        yield run(HEADWATER, "dev", "--dry-run", "-f", self.write(content))
        yield run(PLUGIN, "convert", self.write(content.replace(OURS.encode(), NACK.encode())))

    def test_saved_forms_are_read_as_by_kubectl(self):
        for api in (OURS, NACK):
            for number, (text, encoding) in enumerate(saved_forms(api)):
                self.write(text.replace("NAME", f"s{number}").encode(encoding), f"{number}.yaml")
            ours = self.dev(self.dir)["objects"] if api == OURS else self.converted(self.dir)
            for found, expected in zip(ours, self.kubectl(self.dir), strict=True):
                for added in ("clusterRef", "storage", "deletionPolicy"):
                    found["spec"].pop(added, None)
                self.assertEqual((found["metadata"], found["spec"]), (expected["metadata"], expected["spec"]))

    def test_scalars_have_kubectls_types(self):
        path = self.write(stream() + "status:\n" + "".join(f"  '{word}': {word}\n" for word in SCALARS.split()))
        ours, theirs = self.dev(path)["objects"][0]["status"], self.kubectl(path)[0]["status"]
        self.assertEqual({k: repr(v) for k, v in ours.items()}, {k: repr(v) for k, v in theirs.items()})

    def test_converted_text_stays_text(self):
        words = {
            word: word
            for word in [
                *SCALARS.split(),
                ".inf",
                "0xffff_ffff_ffff_ffff",
                "a\n---\nb",
                " a",
                "a: #b",
                "\x1b\x9b\u2028",
                "a\u202eb\u200d\u2028",
            ]
        } | {"empty": ""}
        source = stream(f"metadata: {json.dumps(words)}", api=NACK)
        for flags in ([], ["--json"]):
            path = self.write(self.output(PLUGIN, "convert", "-", *flags, stdin=source))
            self.assertEqual(self.kubectl(path)[0]["spec"]["metadata"], words)
            self.assertEqual(self.dev(path)["objects"][0]["spec"]["metadata"], words)

    def test_unquoted_text_keeps_its_spelling(self):
        spec = ("name: NO", "description: 1.10", "subjects: [y, 1_000]", "metadata: {on: 010}")
        expected = {"name": "NO", "description": "1.10", "subjects": ["y", "1_000"], "metadata": {"on": "010"}}
        self.assertEqual(self.dev("-", stdin=stream(*spec))["objects"][0]["spec"], expected)
        found = self.converted("-f", "-", stdin=stream(*spec, api=NACK))[0]["spec"]
        self.assertEqual({key: found[key] for key in expected}, expected)

    def test_mistakes_are_named(self):
        good = stream("maxMsgs: 1")
        bomb = "a0: &a0 " + "x" * 9999 + "\n" + "".join(f"a{i + 1}: &a{i + 1} [*a{i}, *a{i}]\n" for i in range(60))
        deep = "a0: &a0 x\n" + "".join(f"a{i + 1}: &a{i + 1} [*a{i}]\n" for i in range(200))
        for content, expected in [
            (good + "maxAge: 1h\n", r"maxAge: unknown field; it belongs under `spec` \(line 7\)"),
            (good + "spec.maxAge: 1h\n", "spec.maxAge: unknown"),
            (good.replace("spec:", "  lables: {a: b}\nspec:"), "metadata.lables: .*did you mean `labels`"),
            (good.replace("  maxMsgs", "\xa0\xa0maxMsgs"), "non-breaking"),
            (stream("placement: {tgas: []}"), "spec.placement.tgas: .*line 6"),
            (stream("sources:", "- name: A", "  subjectTransforms: [{src: b}]"), r"Transforms\[0\].src: .*line 8"),
            (stream("maxMsgs: 1.5"), "spec.maxMsgs: must be a whole number.*line 6"),
            (stream("replicas: '3'"), "spec.replicas: .*remove the quotes"),
            (stream("maxBytes: 1 GB"), "spec.maxBytes: .*10Gi"),
            (stream("subjects: [bücher]").encode("latin-1"), "line 6 is not UTF-8"),
            (good.encode("utf-16")[:-1], "line 6 is not UTF-16"),
            (good.encode("utf-32"), "is UTF-32"),
            (good + "\0  maxAge: 1h\n", "line 7 has the control character"),
            (good + "  maxMsgs: 2\n", 'duplicate key "maxMsgs" at line 6 and line 7'),
            (good + good, "separate objects with ---"),
            ('{}\n{"a": 1,\n"a": 2}', "document 2: duplicate key .* line 2 and line 3"),
            (good + "---\na: [", "document 2: is not YAML"),
            (good + "---\nkind: List\nitmes: []\n", "itmes: unknown"),
            (good.split("\n", 1)[1], "apiVersion: is missing"),
            ("[{}]", "kind: List"),
            (stream("<<: 1"), "line 6: << needs a mapping"),
            (stream("name: {{ .Values.name }}"), "render templates"),
            ("&a [*a]", "no complete anchor"),
            (stream("subjects: [!a, b]"), "starts with !"),
            (stream("subjects: [*.new]"), "line 6 .*quote it"),
            (good.replace("Version: ", "Version:\xa0"), "line 1 has a non-breaking space"),
            (f"~~~yaml\n{good}~~~\n", "line 1 is a Markdown fence"),
            (good.replace("  ", "\t"), "line 4 is indented with a tab"),
            ("[" * 200_000, "document 1"),
            (bomb, "aliases expand"),
            (deep, "too deep"),
        ]:
            for done in self.both(content):
                with self.subTest(expected, command=done.args[1]):
                    self.assertIn(done.returncode, (1, 2))
                    self.assertEqual(done.stdout, "")
                    self.assertRegex(done.stderr, f"a.yaml.*{expected}")
                    self.assertNotIn("panicked", done.stderr)

    def test_what_is_skipped_or_surprising_is_reported(self):
        for content, expected in [
            (
                "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n---\n\ufeff" + stream("maxMsgs: 1"),
                "Namespace shop",
            ),
            (stream("maxMsgs: 010"), "octal for 8"),
            (stream("maxMsgs: 2", "<<: {maxMsgs: 1}"), "put << first"),
            (stream("description: no"), "kubectl needs it in quotes"),
            (stream("description: !urgent orders"), "tag !urgent"),
            (stream("subjects: [“a.b”]"), "curly quotes"),
            (stream("description: >"), "a lone >"),
            (stream("metadata: {on: a}"), "kubectl reads it as true"),
            (stream("maxAeg:"), "did you mean `maxAge`"),
            (stream('"a\\e[2J":'), "a\\u001b[2J"),
        ]:
            for done in self.both(content):
                with self.subTest(expected, command=done.args[1]):
                    self.assertIn("orders", done.stdout)
                    self.assertIn(expected, done.stderr)

    def test_all_problems_are_reported_at_once_and_nothing_starts(self):
        spec = [
            "storage: tape",
            "replicas: three",
            "syncMode: sometimes",
            "syncInterval: 5s",
            "subjects: [a, [b], {c: d}]",
        ]
        spec += ["metadata: {a: [], b: c}", "clusterRef: {nmae: x}", "maxAge: soon"]
        done = run(HEADWATER, "dev", "--dir", self.dir / "data", "-f", "-", stdin=stream(*spec, name=""))
        fields = [line.split(": ")[2].removeprefix("spec.") for line in done.stderr.splitlines()]
        self.assertEqual(
            " ".join(fields),
            "storage replicas syncMode subjects[1] subjects[2] metadata.a clusterRef.nmae metadata.name maxAge",
        )
        self.assertEqual((done.returncode, list(self.dir.iterdir())), (2, []))

    def test_convert_names_what_it_leaves_out(self):
        source = stream("maxMsgs: no", "bogus: ''", api=NACK).replace("spec:", "  finalizers: [a/b]\nspec:")
        warnings = run(PLUGIN, "convert", "-", stdin=source).stderr
        for field in ("spec.maxMsgs", "spec.bogus", "metadata.finalizers"):
            self.assertIn(f"{field}: left out", warnings)

    def test_a_stream_that_is_defined_twice_names_both_files(self):
        done = run(HEADWATER, "dev", "--dry-run", "-f", self.write(stream()), self.write(stream(), "copy.yaml"))
        self.assertRegex(done.stderr, "rename or remove .*a.yaml.* or .*copy.yaml")

    def test_directories(self):
        for name in ("b.yml", "a.yaml", "sub/c.yaml", "d.yaml.txt", ".e.yaml"):
            self.write(stream(name=Path(name).name.strip(".")[0]), name)
        (self.dir / "sub/loop").symlink_to(self.dir)
        for flags, names, skipped in [([], "ab", ["sub"]), (["-R"], "abc", [])]:
            found = self.dev(self.dir, self.dir / "a.yaml", *flags)
            self.assertEqual("".join(each["metadata"]["name"] for each in found["objects"]), names)
            self.assertEqual([Path(note["place"]).name for note in found["notes"]], [".e.yaml", "d.yaml.txt", *skipped])

    def test_a_reload_finds_new_files_and_keeps_standard_input(self):
        self.write(stream(name="first"), "in/a.yaml")
        command = [
            "timeout",
            "--foreground",
            "60",
            HEADWATER,
            "dev",
            "--nodes=1",
            f"--port={free_dev_port()}",
            "--dir",
            self.dir,
            "-f",
            "-",
            self.dir / "in",
        ]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as dev:
            try:
                dev.stdin.write(stream(name="piped"))
                dev.stdin.close()
                self.assertTrue(any(line.startswith("first: in sync") for line in dev.stdout))
                self.write(stream(name="second")).rename(self.dir / "in/b.yaml")
                for expected in ("manifests changed", "piped: in sync", "second: in sync"):
                    self.assertTrue(any(line.startswith(expected) for line in dev.stdout), expected)
                dev.stdout.close()
            finally:
                dev.terminate()
        self.assertEqual(dev.returncode, 0, "it stops cleanly although its output is closed")
