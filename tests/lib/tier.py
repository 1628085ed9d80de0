"""Runs a tier of `make test`, and prints the totals that tests/run reads."""

import os
import signal
import sys
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from .timings import record_time


def say(text: str) -> None:
    print(text, flush=True)


def report(tier: str, passed: int, failed: int) -> int:
    """Prints the totals and returns the exit code. Running no case is a failure."""
    if not passed and not failed:
        print("FAILED  no case ran")
        failed = 1
    print(f"{tier}: {passed} passed, {failed} failed", flush=True)
    return 1 if failed else 0


def run_tests(directory: Path) -> int:
    """Runs the unittest tests whose names contain a command-line argument, or all. Returns the exit status."""

    class TimedResult(unittest.TextTestResult):
        def startTest(self, test: unittest.TestCase) -> None:
            self.started = time.monotonic()
            super().startTest(test)

        def stopTest(self, test: unittest.TestCase) -> None:
            record_time(directory.name, test.id(), time.monotonic() - self.started)
            super().stopTest(test)

    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{pattern}*" for pattern in sys.argv[1:]] or None
    runner = unittest.TextTestRunner(sys.stdout, verbosity=2, resultclass=TimedResult)  # type: ignore[arg-type, unused-ignore]
    result = runner.run(loader.discover(str(directory)))
    failed = len(result.failures) + len(result.errors)
    passed = max(result.testsRun - failed - len(result.skipped), 0)
    if os.environ.get("CI") == "true":
        failed += len(result.skipped)
    print(f"{directory.name}: {passed} passed, {failed} failed, {len(result.skipped)} skipped")
    return 1 if failed or not result.testsRun else 0


def main_guard(body: Callable[[], int]) -> int:
    """Runs `body`, turning SIGTERM into an orderly end so that cleaning up always happens."""

    def ended(number: int, _frame: object) -> None:
        # A shard is signalled by the terminal and by its parent: the second signal must not interrupt the cleanup.
        for each in (signal.SIGINT, signal.SIGTERM):
            signal.signal(each, signal.SIG_IGN)
        raise KeyboardInterrupt(signal.Signals(number).name)

    signal.signal(signal.SIGINT, ended)
    signal.signal(signal.SIGTERM, ended)
    try:
        return body()
    except KeyboardInterrupt as stop:
        print(f"interrupted {stop}", file=sys.stderr)
        return 130
