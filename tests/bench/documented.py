"""The set of benchmarks that docs/benchmarks.md shows, and how its tables get into the page."""

import argparse
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

import record
from faults import PROGRAMS
from harness import touch_memory
from lib.programs import ROOT
from lib.waiting import expect
from report import Results

PAGE = ROOT / "docs/benchmarks.md"
BLOCK = re.compile(r"^<!-- (bench:([\w-]+)) -->\n.*?^<!-- /\1 -->$", re.MULTILINE | re.DOTALL)


class Job(NamedTuple):
    command: str
    # What a smoke run adds to the command and to SMOKE. Of two values for an option, the last counts.
    smoke: str = ""

    @property
    def part(self) -> str:
        return self.command.split()[0]


SMOKE = {"rounds": "1", "scale": "0.02", "step": "0.3"}
SHORT = "--rounds 2 --scale 0.25 --step 2"
# The most important come first. A workload that has its number of keys or streams in its title needs scale 1.
JOBS = {
    "apps": Job(f"apps --only small json large spread objects {SHORT}", "--mode always"),
    "overwrites": Job("apps --only overwrites --rounds 2 --step 2", "--mode interval"),
    "latency": Job("apps --only pull-rate --rounds 2 --step 2", "--mode always"),
    "many-streams": Job("apps --only slow-rate --mode interval --rounds 1 --step 2"),
    "failover": Job("failover --only kill-busy,disk-follower,undialable --rounds 1", "--only disk-follower"),
    "failover-apps": Job("failover --only apps-kill,apps-isolated --rounds 1", "--only apps-kill --servers headwater"),
    "settings": Job(f"settings --only medium single --disk local --round-trip 0 {SHORT}", "--only single"),
    "stalling": Job("settings --only ack --disk stalling --rounds 1 --step 3"),
    "streams": Job("features --only streams"),
    "filters": Job("features --only subjects --scale 0.25"),
    "bulk": Job("bulk --only bulk-16k --mode always --limit 32 --rounds 1 --scale 0.5"),
    "access": Job(f"access {SHORT}"),
    "websocket": Job("websocket --size 1024 --rounds 2 --scale 0.5"),
    "threads": Job(f"shards --threads 1 2 {SHORT}"),
    "backup": Job("backup --gigabytes 0.5", "--gigabytes 0.02"),
}


def fill(page: str, blocks: Mapping[str, str]) -> str:
    """Replaces what stands between each pair of markers. Old figures never stay, even if there are no new ones."""
    markers = len(re.findall(r"^<!-- /?bench:", page, re.MULTILINE))
    expect(markers == 2 * len(BLOCK.findall(page)), "a marker of the page lacks its partner")
    return BLOCK.sub(
        lambda at: f"<!-- {at[1]} -->\n\n{blocks.get(at[2]) or 'Not measured.'}\n\n<!-- /{at[1]} -->", page
    )


def passed(directory: Path) -> tuple[record.Record, dict[str, Results]]:
    """The record of a run, and the results of its jobs that passed. Raises `Failed` if they do not belong together."""
    expect((directory / "record.json").exists(), f"{directory} holds no results")
    common, found = record.load(directory / "record.json")[0], {}
    for name in JOBS:
        if (file := directory / f"{name}.json").exists():
            own, results = record.load(file)
            record.check_same(common, own, file.name)
            if not results.failures:
                found[name] = results
    return common, found


def run_job(command: list[str], log: Path, seconds: float) -> int:
    """A job has a process of its own, because some enter a network namespace and cannot leave it."""
    with log.open("w") as out, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out) as job:
        try:
            return job.wait(seconds)
        except subprocess.TimeoutExpired:
            return 124
        finally:
            job.terminate()


def measure(args: argparse.Namespace, load: Callable[[str], ModuleType]) -> None:
    deadline, out = time.monotonic() + args.minutes * 60, args.out
    now = record.take(args.binaries, args.commit) | {"Set": "smoke test" if args.smoke else "documented"}
    out.mkdir(parents=True, exist_ok=True)
    if not (out / "record.json").exists():
        record.save(out / "record.json", now, Results())
    common, done = passed(out)
    record.check_same(now, common, str(out))
    print(record.describe(common), f"Results and logs: {out}", sep="\n", flush=True)
    if missing := [program for program in ("go", "openssl", *PROGRAMS) if not shutil.which(program)]:
        print(f"Some jobs will fail, because these are not installed: {', '.join(missing)}", flush=True)
    touch_memory(0 if args.smoke else 6)
    for name in args.only or [name for name in JOBS if name not in done]:
        job, file, started = JOBS[name], out / f"{name}.json", time.monotonic()
        if started > deadline:
            print(f"{name}: not started, because the time is up")
            continue
        command = [sys.executable, str(Path(__file__).with_name("run")), *job.command.split(), "--warm"]
        command += [f"--headwater={args.binaries['headwater']}", f"--commit={common['Commit']}", f"--result={file}"]
        if args.smoke:
            command += [f"--{option}={value}" for option, value in SMOKE.items() if option in load(job.part).OPTIONS]
            command += job.smoke.split()
        file.unlink(missing_ok=True)
        status = run_job(command, file.with_suffix(".log"), deadline - started)
        outcome = f"FAILED with status {status}; see {file.with_suffix('.log')}" if status else "ok"
        print(f"{name}: {time.monotonic() - started:.0f} s, {outcome}", flush=True)


def publish(directory: Path, load: Callable[[str], ModuleType]) -> int:
    """Writes a copy of the page to the directory. Only a complete set that is no smoke test changes the real one."""
    common, done = passed(directory)
    is_smoke, blocks = common.pop("Set") != "documented", dict[str, str]()
    for part in dict.fromkeys(job.part for job in JOBS.values()):
        results = Results([run for name, own in done.items() if JOBS[name].part == part for run in own.runs])
        blocks |= load(part).tables(results)
    page = fill(PAGE.read_text(), blocks | {"record": record.describe(common)})
    (directory / PAGE.name).write_text(page)
    print(f"{directory / PAGE.name}: {len(page.split())} words")
    if missing := [name for name in JOBS if name not in done]:
        again = f"tests/bench/run --{'smoke' if is_smoke else 'write'} --out {directory}"
        print(f"Failed or not run: {', '.join(missing)}. To repeat only those: {again}", file=sys.stderr)
    elif not is_smoke:
        PAGE.write_text(page)
        print(f"wrote {PAGE}")
    return 1 if missing else 0
