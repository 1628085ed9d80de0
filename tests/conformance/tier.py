"""Runs the unittest modules of a directory as one tier of `make test`."""

import os
import sys
import time
import unittest
from pathlib import Path

from times import record_time


def run_tests(directory: Path) -> int:
    """Runs the tests whose names contain a command-line argument, or all. Returns the exit status."""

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
    print(f"{directory.name}: {passed} passed, {failed} failed")
    return 1 if failed or not result.testsRun else 0
