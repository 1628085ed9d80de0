#!/usr/bin/env python3
"""Tests the parts of the driver that need no server. tests/tidy/tests/bench.rs runs this."""

import tempfile
import unittest
from pathlib import Path

import documented
import record
from lib.waiting import Failed
from report import THROUGHPUT, Results, compared

RECORD = {"Date": "1", "Commit": "a", "headwater": "sum", "nats-server": "2", "Machine": "small"}


class Driver(unittest.TestCase):
    def test_only_the_text_between_markers_changes(self):
        page = "a\n<!-- bench:x -->\nold\n<!-- /bench:x -->\nb\n<!-- bench:y -->\nold\n<!-- /bench:y -->\n"
        filled = documented.fill(page, {"x": r"new \1"})
        self.assertEqual(filled, page.replace("old", "\nnew \\1\n", 1).replace("old", "\nNot measured.\n"))
        self.assertEqual(documented.fill(filled, {"x": r"new \1"}), filled)
        with self.assertRaisesRegex(Failed, "partner"):
            documented.fill(page.replace("/bench:x", "/bench:z"), {})

    def test_results_of_another_binary_or_machine_are_refused(self):
        out = Path(self.enterContext(tempfile.TemporaryDirectory()))
        record.save(out / "record.json", RECORD, Results())
        record.save(out / "apps.json", RECORD | {"Date": "2", "Commit": "b"}, Results())
        record.save(out / "bulk.json", RECORD, Results(failures=["a run"]))
        self.assertEqual(list(documented.passed(out)[1]), ["apps"])
        for name in ("headwater", "nats-server", "Machine"):
            record.save(out / "access.json", RECORD | {name: "other"}, Results())
            with self.assertRaisesRegex(Failed, f"refusing to mix results: {name} is other"):
                documented.passed(out)

    def test_a_table_has_medians_spread_and_runs(self):
        results = Results()
        for side, rate in [("headwater", 900), ("nats-server", 400), ("nats-server", 600), ("headwater", 1100)]:
            results.add(("kind", "row"), side, rate=rate, cpu_us=2.5)
        text = compared(results.rows("kind"), ["Workload"], THROUGHPUT)
        self.assertIn("| row | 500±20% / 1,000±10% | 2.00 | 2.50 / 2.50 |", text)
        self.assertIn("Cells show nats-server / Headwater. Medians are of 2 runs.", text)


if __name__ == "__main__":
    unittest.main()
