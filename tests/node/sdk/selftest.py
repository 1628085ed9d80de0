"""Checks that the tier fails when it should. `run` runs these first; they need neither Go nor a server."""

import contextlib
import io
import itertools
import re
import tempfile
import unittest
from pathlib import Path
from typing import get_args

import plan
import suite
from execution import Outcome, Result, outcome_of, skip_pattern
from main import report

SOURCE = 'func TestA(t *testing.T) {\n\tt.Run("one two", f)\n}\nfunc TestB(t *testing.T) {\n}\n'


def group(table: str, *tests: str) -> str:
    return f'[[{table}]]\ncause = "why"\ntests = {list(tests)}\n'


def load(selection: str = "", failures: str = "", server: str = "headwater") -> list[plan.Entry]:
    with tempfile.TemporaryDirectory() as name:
        Path(name, "p").mkdir()
        Path(name, "p/a_test.go").write_text(SOURCE)
        Path(name, "selection.toml").write_text(selection)
        Path(name, "expected-failures.toml").write_text(failures)
        return plan.load(Path(name), suite.discover(Path(name)), server)


class Tier(unittest.TestCase):
    def test_every_outcome_but_the_expected_one_fails(self) -> None:
        test = load()[0].test
        for expected, outcome in itertools.product(get_args(Outcome), repeat=2):
            with contextlib.redirect_stdout(io.StringIO()):
                failed = report([(plan.Entry(test, expected), Result(outcome, "", 0, 0))])
            self.assertEqual(failed, int(expected != outcome))

    def test_exit_status_zero_alone_is_not_a_pass(self) -> None:
        self.assertEqual(outcome_of("TestA", 0, "testing: warning: no tests to run\nPASS\n"), "absence")
        self.assertEqual(outcome_of("TestA", 0, "=== RUN   TestA\n--- SKIP: TestA (0.00s)\nPASS\n"), "skip")

    def test_a_failure_with_another_cause_fails(self) -> None:
        entry = load("", group("failure", "p.TestA") + 'output = "not supported"')[0]
        self.assertIsNone(entry.mismatch(Result("failure", "mirror is not supported", 0, 0)))
        self.assertIsNotNone(entry.mismatch(Result("failure", "timeout", 0, 0)))

    def test_a_group_can_apply_to_one_server(self) -> None:
        failures = group("failure", "p.TestA") + 'server = "headwater"\n' + group("failure", "p.TestB")
        self.assertEqual([entry.expected for entry in load("", failures)], ["failure", "failure"])
        self.assertEqual([entry.expected for entry in load("", failures, "nats-server")], ["pass", "failure"])

    def test_excluding_a_subtest_keeps_its_parent(self) -> None:
        entries = load(group("excluded", "p.TestA/one_two", "p.TestB"))
        self.assertEqual([(entry.test.name, entry.excluded_subtests) for entry in entries], [("p.TestA", ["one_two"])])

    def test_an_excluded_subtest_is_skipped_in_every_variant(self) -> None:
        function, subtest = skip_pattern("TestA", "one_two").split("/")
        self.assertEqual([name for name in ("TestA", "TestAB") if re.search(function, name)], ["TestA"])
        skipped = ["one_two", "push_one_two", "one_two_-_direct:_true"]
        self.assertEqual([name for name in [*skipped, "one", "none_two"] if re.search(subtest, name)], skipped)

    def test_a_dollar_sign_keeps_subtests_with_longer_names(self) -> None:
        pattern = skip_pattern("TestA", load(group("excluded", "p.TestA/one_two$"))[0].excluded_subtests[0])
        skipped = [name for name in ("one_two", "one_two_three") if re.search(pattern.split("/")[1], name)]
        self.assertEqual(skipped, ["one_two"])

    def test_stale_and_malformed_lists_are_rejected(self) -> None:
        for selection, failures, message in [
            ("", group("failure", "p.TestGone"), "p.TestGone does not exist"),
            ("", group("failure", "p.TestA", "p.TestA"), "listed twice"),
            ("", '[[failure]]\ntests = ["p.TestA"]', "has no cause"),
            ("", group("failures", "p.TestA"), "unknown key failures"),
            (group("excluded", "p.TestGone"), "", "p.TestGone does not exist"),
            (group("excluded", "p.TestB/one_two"), "", "has no subtest"),
            (group("excluded") + 'files = ["p/gone_test.go"]', "", "no such file"),
        ]:
            with self.assertRaisesRegex(plan.ListError, message):
                load(selection, failures)


if __name__ == "__main__":
    unittest.main()
