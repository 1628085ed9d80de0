"""Runs the tests of nats.go, unchanged, against Headwater and compares the outcomes with expected-failures.toml.

The server is HEADWATER_BIN, or the newest build under CARGO_TARGET_DIR or target. The oracle is NATS_SERVER_BIN,
or the one that `tests/tools/install nats` installs. If TEST_TIMES names a file, a line is appended for each test:
tier, test, wall seconds, and CPU seconds of the test and its servers.
"""

import argparse
import os
import re
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import plan
import suite
from execution import Executor, Result
from lib import sandbox
from lib.programs import find_headwater, find_nats_server
from lib.timings import record_time


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/node/sdk/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--install", action="store_true", help="build and cache the test binaries, then exit")
    parser.add_argument("--only", default="", metavar="REGEX", help="tests whose name matches, such as micro.Test")
    parser.add_argument("--server", choices=plan.SERVERS, default="headwater")
    parser.add_argument("--jobs", type=int, default=4, help="tests to run at once (default: %(default)s)")
    parser.add_argument("--keep", action="store_true", help="keep the logs of a successful run too")
    args = parser.parse_args()
    if args.jobs < 1:
        parser.error(f"--jobs must be at least 1, not {args.jobs}")
    try:
        args.only = re.compile(args.only)
    except re.error as error:
        parser.error(f"--only {args.only!r}: {error}")
    return args


def find_server(oracle: bool) -> Path:
    binary = Path(find_nats_server() if oracle else find_headwater()).resolve()
    if not binary.is_file() or not os.access(binary, os.X_OK):
        sys.exit(f"sdk: no executable at {binary}")
    return binary


def run_all(executor: Executor, entries: list[plan.Entry], jobs: int) -> list[tuple[plan.Entry, Result]]:
    """Runs the phases in turn, because a busy CPU makes tests miss their timeouts."""
    results: list[tuple[plan.Entry, Result]] = []
    for name, workers in (("waiting", jobs), ("cpu_bound", min(jobs, len(os.sched_getaffinity(0)))), ("alone", 1)):
        phase = [entry for entry in entries if entry.phase == name]
        with ThreadPoolExecutor(workers) as pool:
            results += pool.map(lambda entry: (entry, executor.run(entry.test, entry.excluded_subtests)), phase)
    return results


def report(results: list[tuple[plan.Entry, Result]]) -> int:
    """Prints the unexpected outcomes and the totals, and returns the number of unexpected outcomes."""
    as_expected = Counter(result.outcome for entry, result in results if not entry.mismatch(result))
    for entry, result in results:
        if mismatch := entry.mismatch(result):
            print(f"FAIL {entry.test.name}: {mismatch}")
            lines = [line for line in result.output.splitlines() if not re.match(r"=== |\s*--- PASS", line)]
            for line in lines[:12]:
                print(f"    {line[:300]}")
    failed = len(results) - as_expected.total()
    print(f"expected failures: {as_expected['failure']}; skipped by the SDK itself: {as_expected['skip']}")
    print(f"sdk: {as_expected['pass']} passed, {failed} failed")
    return failed


def main() -> int:
    args = parse_arguments()
    installed = suite.install()
    if args.install:
        return 0
    oracle = args.server == "nats-server"
    binary = find_server(oracle)
    sandbox.enter()
    try:
        entries = plan.load(suite.HERE, suite.discover(installed), args.server)
    except plan.ListError as error:
        sys.exit(f"sdk: {error}")
    entries = [entry for entry in entries if args.only.search(entry.test.name)]
    if not entries:
        sys.exit(f"sdk: no test matches {args.only.pattern!r}")

    logs = Path(tempfile.mkdtemp(prefix="headwater-sdk-"))
    print(f"running {len(entries)} tests against {binary}; logs: {logs}", flush=True)
    executor = Executor(binary, logs / "stores", logs)
    sandbox.mount_tmpfs(executor.stores)
    results = run_all(executor, entries, args.jobs)
    sandbox.unmount(executor.stores)

    for entry, result in results:
        record_time("sdk", entry.test.name, result.wall, result.cpu)
    if report(results):
        return 1
    if not args.keep:
        shutil.rmtree(logs)
    return 0


if __name__ == "__main__":
    sys.exit(main())
