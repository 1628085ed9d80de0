"""The generator, the comparison, the shrinker and the list in the manual. These tests need no server."""

import re
import unittest
from pathlib import Path

from compare import Recording, Tolerance, compare, mismatches
from ledger import Ledger
from lib.connection import Timeout
from programs import generate
from shrink import shrink
from tolerated import TOLERANCES, burst, publish, stream

MANUAL = Path(__file__).resolve().parents[3] / "docs" / "reference" / "compatibility.md"
PROGRAM = [stream(), publish("s.c"), publish("s.c"), publish("s.c")]


class Counter:
    """A server that counts publishes. It skips a number at publish `skip_at`, and its state is `lag` polls late."""

    replicas = 1

    def __init__(self, skip_at=None, lag=0):
        self.skip_at, self.lag = skip_at, lag
        self.last = self.shown = self.polls = 0

    def run(self, step):
        self.polls = 0
        if step["op"] == "publish":
            self.last += 2 if self.last + 1 == self.skip_at else 1
        return {}

    def state(self):
        self.polls += 1
        if self.polls > self.lag:
            self.shown = self.last
        return {"stream": {"last_seq": self.shown}, "config": {"name": "S"}, "consumers": {}, "advisories": {}}

    def is_settled(self, state):
        return True


def tolerance(*paths, diverges=False):
    return Tolerance("known", lambda seen: list(paths) if seen.ours["stream"]["last_seq"] > 1 else [], [], diverges)


class Comparison(unittest.TestCase):
    def test_each_differing_value_has_its_path(self):
        theirs = {"a": {"b": 1, "c": [1, 2]}, "d": 0, "e": [1], "f": 1}
        ours = {"a": {"b": 1, "c": [1, 3]}, "e": [1, 1], "f": True, "g": ""}
        expected = {"a.c.1": (2, 3), "d": (0, None), "e": ([1], [1, 1]), "f": (1, True), "g": (None, "")}
        self.assertEqual(mismatches(theirs, ours), expected)

    def test_a_program_stops_at_its_first_mismatch(self):
        result = compare(PROGRAM, Counter(), Counter(skip_at=2), [], 0)
        self.assertEqual((result.length, result.mismatches), (3, {"stream.last_seq": (2, 3)}))

    def test_replies_are_compared(self):
        ours = Counter()
        ours.run = lambda step: {"error": {}}
        self.assertEqual(compare(PROGRAM, Counter(), ours, [], 0).mismatches, {"reply.error": (None, {})})

    def test_a_state_that_settles_late_is_no_mismatch(self):
        self.assertTrue(compare(PROGRAM, Counter(lag=3), Counter(), [], 0).mismatches)
        result = compare(PROGRAM, Counter(lag=3), Counter(), [], 60)
        self.assertEqual((result.steps, result.mismatches), (4, {}))

    def test_equal_states_that_never_settle_fail(self):
        ours = Counter()
        ours.is_settled = lambda state: False
        self.assertEqual(compare(PROGRAM, Counter(), ours, [], 0).mismatches, {"settled": (True, False)})

    def test_a_missing_reply_fails(self):
        def no_reply(step):
            raise Timeout

        ours = Counter()
        ours.run = no_reply
        self.assertEqual(compare(PROGRAM, Counter(), ours, [], 0).mismatches, {"answer": ({}, "Timeout()")})

    def test_a_tolerance_explains_only_its_paths(self):
        for path, explains in ("stream.last_seq", True), ("stream", True), ("stream.last", False), ("reply", False):
            result = compare(PROGRAM, Counter(), Counter(skip_at=2), [tolerance(path)], 0)
            self.assertEqual((not result.mismatches, result.steps), (explains, 4 if explains else 3), path)

    def test_a_diverging_tolerance_ends_the_program_but_hides_nothing_else(self):
        result = compare(PROGRAM, Counter(), Counter(skip_at=2), [tolerance("stream", diverges=True)], 0)
        self.assertEqual((result.steps, result.ended_by, result.mismatches), (3, "known", {}))
        self.assertTrue(
            compare(PROGRAM, Counter(), Counter(skip_at=2), [tolerance("reply", diverges=True)], 0).mismatches
        )

    def test_a_recording_repeats_what_headwater_showed(self):
        result = compare(PROGRAM, Counter(), Counter(skip_at=2), [], 0)
        self.assertTrue(compare(PROGRAM[:3], Counter(), Recording(result, 1), [], 0).mismatches)
        self.assertFalse(compare(PROGRAM[:3], Counter(skip_at=2), Recording(result, 1), [], 0).mismatches)


class Shrinker(unittest.TestCase):
    def test_only_the_steps_that_matter_remain(self):
        def fails(program):
            return bool(re.search("purge.*pull.*ack", " ".join(step["op"] for step in program)))

        programs = list(filter(fails, map(generate, range(20))))
        self.assertTrue(programs)
        for program in programs:
            self.assertEqual([step["op"] for step in shrink(program, fails)], ["purge", "pull", "ack"])

    def test_only_the_fields_and_items_that_matter_remain(self):
        def fails(program):
            has_limit = any(step.get("config", {}).get("max_msgs") == 1 for step in program)
            return has_limit and any("s.c" in step.get("subjects", []) for step in program)

        program = [stream(discard="new", max_msgs=1), publish("s.c", size=9), burst("s.a.a", "s.c", "s.b.b")]
        self.assertEqual(shrink(program, fails), [stream(max_msgs=1), burst("s.c")])

    def test_a_step_goes_once_a_simpler_step_no_longer_needs_it(self):
        def fails(program):
            return program[-1]["op"] == "publish" and ("headers" not in program[-1] or len(program) > 1)

        self.assertEqual(shrink([stream(), publish("s.c", headers={"Color": "red"})], fails), [publish("s.c")])


class Programs(unittest.TestCase):
    def test_a_seed_determines_its_program(self):
        self.assertEqual(generate(1), generate(1))
        self.assertNotEqual(generate(1), generate(2))

    def test_a_relative_sequence_follows_the_stream(self):
        ledger = Ledger({"stream": {"last_seq": 9}, "config": {"name": "S"}, "consumers": {}})
        self.assertEqual(ledger.resolve({"op": "get", "request": {"seq": "last-2"}})["request"], {"seq": 7})

    def test_a_step_for_a_missing_consumer_is_skipped(self):
        result = compare([stream(), {"op": "pull", "consumer": "A", "batch": 1}], Counter(), Counter(), [], 0)
        self.assertEqual((result.steps, result.mismatches), (1, {}))


class Manual(unittest.TestCase):
    def test_the_manual_declares_exactly_the_tolerated_differences(self):
        section = MANUAL.read_text(encoding="utf-8").split("\n## Differences in behavior\n")[1].split("\n## ")[0]
        declared = re.findall(r"^\| `([a-z-]+)` \|", section, re.MULTILINE)
        self.assertEqual(sorted(declared), sorted(tolerance.name for tolerance in TOLERANCES))
