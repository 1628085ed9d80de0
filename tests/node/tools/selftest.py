"""The verdict notices each kind of surprise."""

import unittest

from verdict import Expected, outcomes, surprises

OUTPUT = "--- FAIL: T (1s)\n    --- PASS: T/a (0s)\n    --- FAIL: T/b (1s)\n"


class Verdict(unittest.TestCase):
    def test_a_parent_counts_only_for_a_failure_of_its_own(self):
        self.assertEqual(outcomes("T", 1, OUTPUT), {"T/a": "PASS", "T/b": "FAIL"})
        self.assertEqual(outcomes("T", 1, OUTPUT.replace("FAIL: T/b", "PASS: T/b"))["T"], "FAIL")
        for status, output in ((2, OUTPUT), (None, OUTPUT), (0, "")):
            self.assertEqual(outcomes("T", status, output)["T"], "FAIL")

    def test_new_failures_and_stale_entries_are_surprises(self):
        def wrong(failure=(), unstable=()):
            expected = Expected(frozenset(failure), frozenset(unstable), frozenset())
            return sorted(surprises(outcomes("T", 1, OUTPUT), expected, {"T"}))

        self.assertEqual(wrong(["T/b", "Other"]), [])
        self.assertEqual(wrong(unstable=["T/a", "T/b"]), [])
        self.assertEqual(wrong(), ["T/b"])
        self.assertEqual(wrong(["T/a", "T/b", "T/gone"]), ["T/a", "T/gone"])
