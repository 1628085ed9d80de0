"""Runs the tests in this directory, and prints the totals that tests/run reads. `-k TEXT` selects tests."""

import sys
import unittest
from pathlib import Path

arguments = ["run", "discover", "-v", "-s", str(Path(__file__).parent), *sys.argv[1:]]
result = unittest.main(module=None, argv=arguments, exit=False).result
failed = len(result.failures) + len(result.errors)
print(f"alerts: {result.testsRun - failed} passed, {failed} failed")
sys.exit(1 if failed or not result.testsRun else 0)
