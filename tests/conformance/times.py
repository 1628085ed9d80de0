"""Appends test durations to the file that TEST_TIMES names."""

import os


def record_time(tier: str, test: str, seconds: float) -> None:
    """The CPU column is `-` because the tests of these tiers share their servers."""
    if path := os.environ.get("TEST_TIMES"):
        with open(path, "a", encoding="utf-8") as times:
            times.write(f"{tier}\t{test}\t{seconds:.2f}\t-\n")
