"""Runs the tests in this directory whose names contain an argument, or all."""

import sys
from pathlib import Path

from lib.tier import run_tests

sys.exit(run_tests(Path(__file__).resolve().parent))
