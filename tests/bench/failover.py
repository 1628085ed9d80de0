#!/usr/bin/env python3
"""Measures how long a publisher and nats.go programs are held up when a node fails, for Headwater and nats-server.

The part `faults` needs root. The parts `saturation` and `catch-up` run only Headwater.
Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import math
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import bench
import failover_app_report as app_report
import failover_report as report
from failover_app_rows import APP_FAULTS, APP_ROWS, PROGRAMS
from failover_app_trial import Outcome, build_programs, run_app_trial
from failover_catch_up import catch_up
from failover_rows import ROWS
from failover_saturation import saturate
from failover_trial import LONGEST_FAULT_SECONDS, Trial, run_trial
from faults import enter_namespaces
from lib.cluster import Cluster
from lib.programs import find_headwater, find_nats_cli, find_nats_server
from lib.waiting import Failed

SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


def words(text: str) -> list[str]:
    return [word for word in text.split(",") if word]


def parse_arguments() -> argparse.Namespace:
    rows = "rows:\n" + "\n".join(f"  {row.name:15}{row.title}" for row in ROWS)
    rows += "\n\nrows of the nats.go programs, named FAULT-PROGRAM:\n"
    parts = {fault.name: fault.title for fault in APP_FAULTS} | PROGRAMS
    rows += "\n".join(f"  {name:15}{title}" for name, title in parts.items())
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, epilog=rows, formatter_class=formatter)
    add = parser.add_argument
    add("--part", choices=("faults", "saturation", "catch-up"), default="faults", help="default: faults")
    add("--keep-logs", action="store_true", help="keep the nodes' logs, and print where")
    add("--only", type=words, nargs="+", action="extend", metavar="ROW", help="faults: parts of row names or titles")
    add("--servers", type=words, default=list(report.NAMES), help="faults: default headwater,nats-server")
    add("--rounds", type=int, default=3, help="faults: default 3")
    add("--shortest-fault", type=float, default=4, metavar="SECONDS", help="faults: from 4 (the default) to 20")
    add("--minutes", type=float, default=10, help="saturation: default 10")
    add("--gigabytes", type=float, default=10, help="catch-up: default 10")
    add("--size", type=int, help="payload bytes: default 128 for saturation and 1024 for catch-up")
    args = parser.parse_args()
    if args.size is None:
        args.size = 128 if args.part == "saturation" else 1024
    for option in ("rounds", "minutes", "gigabytes", "size"):
        if not 0 < getattr(args, option) < math.inf:
            parser.error(f"--{option} must be above 0")
    if not 4 <= args.shortest_fault <= LONGEST_FAULT_SECONDS:
        parser.error(f"--shortest-fault must be from 4 to {LONGEST_FAULT_SECONDS}")
    args.servers = list(dict.fromkeys(args.servers))
    if not args.servers or not set(args.servers) <= set(report.NAMES):
        parser.error(f"--servers takes {','.join(report.NAMES)} or one of them")
    texts = {row.name: f"{row.name}\n{row.title}" for row in ROWS}
    texts |= {row.name: f"{row.name}\n{row.fault.title}" for row in APP_ROWS}
    chosen = set()
    for word in [word for group in args.only or [] for word in group]:
        if not (matches := {name for name, text in texts.items() if word.lower() in text.lower()}):
            names = [*(row.name for row in ROWS), *(fault.name for fault in APP_FAULTS), *PROGRAMS]
            parser.error(f"no row matches {word!r}; the rows are {', '.join(names)}")
        chosen |= matches
    args.rows = [row for row in ROWS if row.name in chosen or not chosen]
    args.app_rows = [row for row in APP_ROWS if row.name in chosen or not chosen]
    return args


def interrupt(*_: object) -> None:
    """Unwinds the run, which undoes its fault. A second signal must not cut that short."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


@contextmanager
def run_directory(keep_logs: bool) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="headwater-failover-") as name:
        try:
            yield Path(name)
        finally:
            if keep_logs:
                kept = Path(tempfile.mkdtemp(prefix="headwater-failover-logs-"))
                for log in [*Path(name).glob("*/n?/log"), *Path(name).glob("*/*.log")]:
                    log.rename(kept / "-".join(log.relative_to(name).parts))
                print(f"logs: {kept}", file=sys.stderr)


def print_environment(binaries: dict[str, str]) -> None:
    lines = bench.describe(binaries, find_nats_cli(), False, 1)
    # The date, the machine and the servers' versions.
    print(*lines[: 2 + len(binaries)], sep="\n", flush=True)


def run_faults(args: argparse.Namespace, directory: Path) -> bool:
    binaries = {name: find_headwater(("lto",)) if name == "headwater" else find_nats_server() for name in args.servers}
    print_environment(binaries)
    programs = build_programs(directory) if args.app_rows else None
    enter_namespaces()
    missed = run_publisher_rows(args, binaries, directory) if args.rows else []
    if programs:
        missed += run_app_rows(args, binaries, programs, directory)
    if missed:
        print(f"Headwater failed or missed its limit: {', '.join(missed)}", file=sys.stderr)
    return not missed


def run_publisher_rows(args: argparse.Namespace, binaries: dict[str, str], directory: Path) -> list[str]:
    """Prints the first table, and returns the rows in which Headwater missed its limit."""
    results = {(row, server): list[Trial]() for row in args.rows for server in args.servers}
    for number in range(1, args.rounds + 1):
        for row in args.rows:
            for server in args.servers if number % 2 else args.servers[::-1]:
                name, began = f"{row.name}-{server}-{number}", time.monotonic()
                trial = run_trial(row, server, binaries[server], directory / name, args.shortest_fault)
                results[row, server].append(trial)
                print(f"{name}: {report.summary(trial)} (took {time.monotonic() - began:.0f} s)", flush=True)
    print("", *report.table(results), "", *report.remarks(results), sep="\n", flush=True)
    return [row.name for row in args.rows if report.misses_limit(row, results.get((row, "headwater"), []))]


def run_app_rows(args: argparse.Namespace, binaries: dict[str, str], programs: Path, directory: Path) -> list[str]:
    """Prints the second table, and returns the rows in which Headwater missed its limit."""
    rows, servers = args.app_rows, args.servers
    faults = list(dict.fromkeys(row.fault for row in rows))
    results = {(fault, server): list[dict[str, Outcome]]() for fault in faults for server in servers}
    for number in range(1, args.rounds + 1):
        for fault in faults:
            for server in servers if number % 2 else servers[::-1]:
                name, began = f"{fault.name}-{server}-{number}", time.monotonic()
                trial = run_app_trial(fault, server, binaries[server], programs, directory / name, args.shortest_fault)
                results[fault, server].append(trial)
                print(f"{name}: {app_report.summary(trial)} (took {time.monotonic() - began:.0f} s)", flush=True)
    table, remarks = app_report.table(results, rows, servers), app_report.remarks(results, rows, servers)
    print("", *table, "", *remarks, sep="\n", flush=True)
    return [row.name for row in rows if app_report.misses_limit(results, row)]


def run_load(args: argparse.Namespace, directory: Path) -> bool:
    binary = find_headwater(("lto",))
    print_environment({"headwater": binary})
    with Cluster("headwater", binary, 3, directory / args.part) as cluster:
        cluster.wait_ready()
        if args.part == "saturation":
            return saturate(cluster, args.minutes, args.size)
        catch_up(cluster, args.gigabytes, args.size)
        return True


def main() -> int:
    args = parse_arguments()
    for number in SIGNALS:
        signal.signal(number, interrupt)
    try:
        with run_directory(args.keep_logs) as directory:
            return 0 if (run_faults if args.part == "faults" else run_load)(args, directory) else 1
    except Failed as failed:
        print(failed, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main())
