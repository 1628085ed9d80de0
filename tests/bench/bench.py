#!/usr/bin/env python3
"""Side by side: nats-server and Headwater, three nodes each, the same `nats bench` rows.

    bench.py [--quick] [--headwater BINARY] [--csv DIR] [--rounds N] [--rows SUBSTRING] [--only nats-server|headwater] [--uncompressed]

One server family runs at a time, on clean directories; the families alternate in every round. What
is measured, and what it does not say, is in docs/benchmarks.md.
"""

import argparse
import csv
import os
import platform
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import payload
from lib.cluster import Cluster
from lib.connection import js_api, stream_leader
from lib.programs import find_headwater, find_nats_cli, find_nats_server

MAX_BYTES = 8 << 30
FAMILIES = ("nats-server", "headwater")
# What confirms a message, and how each family is told so.
MODES = {
    "interval": "confirmed when a quorum has written it; synced every 2 min",
    "always": "confirmed when a quorum has synced it",
}
# Rows that read what was published before.
READS = ("consume", "ordered", "kv get")


@dataclass(frozen=True)
class Row:
    mode: str
    kind: str  # as `nats bench js pub KIND`, or the command itself
    clients: int
    size: int
    msgs: int
    quick: int  # messages in a quick run; 0 leaves the row out
    replicas: int = 3

    @property
    def name(self):
        replicas = "" if self.replicas == 3 else f"R{self.replicas} "
        return f"{self.mode}, {replicas}{self.kind}, {self.clients} client{'s' if self.clients > 1 else ''}, {self.size} B"

    @property
    def stream(self):
        return "KV_bench" if self.kind.startswith("kv") else f"bench{self.replicas}"

    @property
    def subject(self):
        return f"js{self.replicas}.s"


ROWS = [
    Row(mode, kind, clients, size, msgs if mode == "interval" else always, quick if mode == "interval" else quick_always, replicas)
    for kind, clients, size, msgs, always, quick, quick_always, replicas in (
        ("async", 1, 128, 300_000, 200_000, 50_000, 0, 3),
        ("async", 8, 128, 400_000, 300_000, 100_000, 60_000, 3),
        ("async", 8, 1024, 200_000, 100_000, 40_000, 0, 3),
        ("async", 8, 16_384, 20_000, 20_000, 0, 0, 3),
        ("atomic", 8, 128, 400_000, 300_000, 0, 60_000, 3),
        ("fast", 8, 128, 400_000, 300_000, 0, 0, 3),
        ("sync", 1, 128, 10_000, 4_000, 2_000, 800, 3),
        ("sync", 16, 128, 40_000, 16_000, 0, 0, 3),
        ("async", 8, 128, 400_000, 60_000, 0, 0, 1),
        ("consume", 1, 128, 200_000, 100_000, 0, 0, 3),
        ("ordered", 1, 128, 300_000, 300_000, 0, 0, 3),
        ("kv put", 8, 128, 32_000, 12_000, 0, 0, 3),
        ("kv get", 8, 128, 40_000, 20_000, 0, 0, 3),
    )
    for mode in MODES
]


class Result:
    """One run of one row."""

    def __init__(self, rate, latencies, cpu_us, written, peak, leader, problem=""):
        self.rate, self.latencies, self.cpu_us, self.written, self.peak = rate, latencies, cpu_us, written, peak
        self.leader, self.problem = leader, problem


def touch_memory(gigabytes):
    """Touches page-cache pages once, so that their first touch is nobody's cost, then frees them."""
    with tempfile.NamedTemporaryFile(prefix="headwater-bench-touch-", dir=tempfile.gettempdir()) as file:
        block = b"\0" * (4 << 20)
        for _ in range(gigabytes * 256):
            file.write(block)
        file.flush()


def available_gigabytes():
    for line in Path("/proc/meminfo").read_text().splitlines():
        if line.startswith("MemAvailable:"):
            return int(line.split()[1]) >> 20
    return 0


def create_streams(cluster, mode, rows):
    """Makes the streams that `nats bench --create` and `nats kv add` would make, with the row's durability."""
    metadata = {}
    if cluster.kind == "headwater":
        metadata = {"headwater.sync_mode": mode} | ({"headwater.sync_interval": "2m"} if mode == "interval" else {})
    common = {"storage": "file", "retention": "limits", "discard": "new", "max_bytes": MAX_BYTES, "allow_direct": True, "metadata": metadata}
    streams = {
        row.stream: {"subjects": [row.subject], "num_replicas": row.replicas, "allow_atomic": True, "allow_batched": True}
        for row in rows if not row.kind.startswith("kv")
    }
    if any(row.kind.startswith("kv") for row in rows):
        streams["KV_bench"] = {
            "subjects": ["$KV.bench.>"], "num_replicas": 3, "max_msgs_per_subject": 1, "allow_rollup_hdrs": True, "deny_delete": True,
        }
    for name, config in streams.items():
        # nats-server may not answer one that comes while its nodes find each other. Asked for again, it is the same stream.
        for left in reversed(range(6)):
            try:
                answer = js_api(cluster.client_ports[0], f"STREAM.CREATE.{name}", {"name": name, **common, **config}, timeout=10)
                break
            except TimeoutError:
                if not left:
                    raise
        if "error" in answer:
            raise RuntimeError(f"creating {name}: {answer['error']}")


def bench(nats, port, row, kind, msgs):
    """Runs the client once. Returns its output and whether it failed."""
    if kind == "kv get":
        command = ["kv", "get", "--bucket", "bench"]
    elif kind in READS:
        command = ["js", kind, "--stream", row.stream]
    elif row.kind.startswith("kv"):
        # `nats bench kv put` can only send zeros. A put is a synchronous publish to the key's subject, and these are its keys.
        how = "sync" if kind == "kv put" else kind
        command = ["js", "pub", how, "$KV.bench", "--multisubject", "--multisubjectmax", "0", "--stream", row.stream]
    else:
        command = ["js", "pub", kind, row.subject, "--stream", row.stream]
    command = [
        nats, "--no-context", "-s", f"nats://127.0.0.1:{port}", "bench", *command,
        "--clients", str(row.clients), "--msgs", str(msgs), "--size", str(row.size), "--no-progress", "--timeout", "30s",
    ]
    try:
        with payload.flags(row.size) as flags:
            command += [] if kind in READS else flags
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=180)
        return done.stdout, done.returncode != 0
    except subprocess.TimeoutExpired:
        return "not done after 180 s", True


def number(text):
    return float(text.replace(",", ""))


def measure(cluster, nats, row, msgs):
    """Empties the stream (or fills it, if it is to be read), runs the row once, and takes what the nodes used for it."""
    leader = stream_leader(cluster.client_ports[0], row.stream)
    # Every client connects to the node that leads the stream, in both families.
    port = cluster.client_ports[int(leader[1:]) - 1]
    js_api(port, f"STREAM.PURGE.{row.stream}", timeout=30)
    if row.kind in READS:
        bench(nats, port, replace(row, clients=8), "async", msgs)
    cpu, written, _ = cluster.usage()
    output, failed = bench(nats, port, row, row.kind, msgs)
    after_cpu, after_written, peak = cluster.usage()
    state = js_api(port, f"STREAM.INFO.{row.stream}").get("state", {})
    cluster.check_alive()
    # One client's line has everything, several clients' have a sum and a line of latencies.
    rates = re.findall(r"stats: ([\d,]+) msgs/sec", output)
    latencies = {name: number(us) for name, us in re.findall(r"\b(P50|P99):? ([\d.,]+)us", output)}
    problem = ""
    if failed or not rates or re.search(r"(?i)\berror\b|timeout", output.replace("--timeout", "")):
        problem = "the bench failed: " + (output.strip().splitlines() or ["no output"])[-1][:200]
    elif state.get("messages") != msgs:
        problem = f"{state.get('messages')} of {msgs} messages are in the stream"
    else:
        problem = payload.mismatch(partial(js_api, port), row.stream, row.size)
    rate = number((rates or ["0"])[-1])
    return Result(rate, latencies, (after_cpu - cpu) * 1e6 / msgs, (after_written - written) / msgs, peak, leader, problem)


def run_family(kind, binary, flags, nats, mode, rows, quick, directory):
    """A fresh cluster for one mode; every row of that mode once, after one run that warms up. `flags` are those of Headwater's nodes."""
    directory = directory / f"{kind}-{mode}"
    shutil.rmtree(directory, ignore_errors=True)
    results = {}
    cluster = Cluster(kind, binary, 3, directory, sync_always=mode == "always")
    cluster.flags = [flags] * 3
    with cluster:
        cluster.wait_ready()
        warm = Row(mode, "async", 8, 128, 0, 0)
        create_streams(cluster, mode, [warm, *rows])
        measure(cluster, nats, warm, 20_000)
        for row in rows:
            results[row] = measure(cluster, nats, row, row.quick if quick else row.msgs)
            if results[row].problem:
                print(f"PROBLEM {kind}, {row.name}: {results[row].problem}", flush=True)
        for i in range(3):
            cluster.kill(i, signal.SIGTERM)
    shutil.rmtree(directory, ignore_errors=True)
    return results


def median(values):
    return statistics.median(values) if values else float("nan")


def spread(values):
    return (max(values) - min(values)) / median(values) / 2 * 100 if len(values) > 1 and median(values) else 0.0


def good(results):
    return [result for result in results if not result.problem]


def show(collected, rows, families):
    """The table: medians per row and family, and the ratios."""
    head = (
        f"{'row':40} {'server':12} {'msg/s':>9} {'±%':>4} {'p50 ms':>8} {'p99 ms':>8} {'CPU µs/msg':>10} {'B written/msg':>13} {'peak MiB':>8}  {'leader':10}"
    )
    print("\n" + head + "\n" + "-" * len(head))
    for row in rows:
        medians = {}
        for kind in families:
            results = good(collected[kind].get(row, []))
            if not results:
                print(f"{row.name:40} {kind:12} {'failed':>9}")
                continue
            rates = [result.rate for result in results]
            medians[kind] = (median(rates), median([r.cpu_us for r in results]))
            leaders = ",".join(sorted({result.leader for result in results}))
            p50, p99 = (median([r.latencies.get(name, float("nan")) for r in results]) / 1000 for name in ("P50", "P99"))
            print(
                f"{row.name:40} {kind:12} {median(rates):9,.0f} {spread(rates):4.0f} {p50:8.2f} {p99:8.2f} {medians[kind][1]:10.2f}"
                f" {median([r.written for r in results]):13,.0f} {max(r.peak for r in results) / 2**20:8.0f}  {leaders:10}"
            )
        if len(medians) == 2:
            (their_rate, their_cpu), (our_rate, our_cpu) = medians["nats-server"], medians["headwater"]
            print(f"{'':40} {'ratio':12} {our_rate / their_rate:8.2f}x {'':4} {'':8} {'':8} {our_cpu / their_cpu if their_cpu else 0:9.2f}x")


def markdown(collected, rows, environment):
    """The environment and the medians, as docs/benchmarks.md shows them."""
    both = len(collected) == len(FAMILIES)
    names = ["Headwater" if kind == "headwater" else kind for kind in collected]
    order = " / ".join(names)
    head = ["Workload", *(f"{name} msg/s" for name in names), *(["Ratio"] if both else []), f"CPU µs/msg ({order})", f"p99 ms ({order})"]
    table = [head, ["---"] + ["---:"] * (len(head) - 1)]
    for row in rows:
        name = row.name.replace(row.mode, f"`{row.mode}`", 1)
        runs = [collected[kind][row] for kind in collected]
        if any(r.problem for results in runs for r in results):
            table.append([name] + ["failed"] * (len(head) - 1))
            continue
        rates = [[r.rate for r in results] for results in runs]
        p99 = [[r.latencies["P99"] / 1000 for r in results if "P99" in r.latencies] for results in runs]
        table.append([
            name,
            *(f"{median(each):,.0f}" + (f" ± {spread(each):.0f}%" if len(each) > 1 else "") for each in rates),
            *([f"{median(rates[1]) / median(rates[0]):.2f}"] if both else []),
            " / ".join(f"{median([r.cpu_us for r in results]):.1f}" for results in runs),
            " / ".join(f"{median(each):.1f}" for each in p99) if all(p99) else "n/a",
        ])
    return "\n".join([*(f"- {line}" for line in environment), "", *(f"| {' | '.join(cells)} |" for cells in table)]) + "\n"


def chart(collected, rows):
    """Bars of messages a second, Headwater's over nats-server's, as SVG: each row to its own scale, with the numbers."""
    left, wide, high = 300, 420, 40
    height = 60 + high * len(rows)
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {left + wide + 150} {height}" font-family="sans-serif" font-size="13">',
        f'<rect width="{left + wide + 150}" height="{height}" fill="#fff"/>',
        '<text x="10" y="22" font-size="15" font-weight="bold">Messages a second, three nodes and the client on one machine</text>',
        f'<rect x="{left}" y="32" width="12" height="12" fill="#0b7a75"/><text x="{left + 18}" y="43">Headwater</text>',
        f'<rect x="{left + 110}" y="32" width="12" height="12" fill="#b8bec6"/><text x="{left + 128}" y="43">nats-server</text>',
    ]
    for n, row in enumerate(rows):
        top = 56 + n * high
        rates = {kind: median([r.rate for r in good(collected[kind].get(row, []))]) for kind in FAMILIES}
        most = max(rate for rate in rates.values() if rate == rate) if any(rate == rate for rate in rates.values()) else 1
        out.append(f'<text x="{left - 10}" y="{top + 19}" text-anchor="end">{row.name}</text>')
        for at, (kind, color) in enumerate((("headwater", "#0b7a75"), ("nats-server", "#b8bec6"))):
            rate = rates[kind]
            if rate != rate:
                continue
            length = max(1, wide * rate / most)
            label = f"{rate:,.0f}" + (f" ({rate / rates['nats-server']:.1f}×)" if kind == "headwater" and rates["nats-server"] == rates["nats-server"] else "")
            out.append(f'<rect x="{left}" y="{top + at * 16}" width="{length:.0f}" height="14" fill="{color}"/>')
            out.append(f'<text x="{left + length + 6:.0f}" y="{top + at * 16 + 11}" font-size="11">{label}</text>')
    return "\n".join([*out, "</svg>"]) + "\n"


def write_files(path, collected, rows, environment):
    path.mkdir(parents=True, exist_ok=True)
    with open(path / "runs.csv", "w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow([
            "server", "mode", "replicas", "kind", "clients", "size", "run", "msgs_per_s", "p50_us", "p99_us", "cpu_us_per_msg", "bytes_written_per_msg",
            "peak_rss_bytes_all_nodes", "leader", "problem",
        ])
        for kind, runs in collected.items():
            for row, results in runs.items():
                for n, r in enumerate(results, 1):
                    latencies = [r.latencies.get(name, "") for name in ("P50", "P99")]
                    writer.writerow([
                        kind, row.mode, row.replicas, row.kind, row.clients, row.size, n, f"{r.rate:.0f}", *latencies, f"{r.cpu_us:.3f}", f"{r.written:.0f}",
                        r.peak, r.leader, r.problem,
                    ])
    (path / "environment.txt").write_text("\n".join(environment) + "\n", encoding="utf-8")
    (path / "results.md").write_text(markdown(collected, rows, environment), encoding="utf-8")
    if len(collected) == len(FAMILIES):
        (path / "chart.svg").write_text(chart(collected, rows), encoding="utf-8")


def describe(binaries, nats, quick, rounds, directory=None):
    def first_line(*command):
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return (done.stdout.strip().splitlines() or ["unknown"])[0]

    model = next((line.split(":", 1)[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")), "unknown")
    filesystem = first_line("findmnt", "--noheadings", "--output", "FSTYPE", "--target", directory or tempfile.gettempdir())
    return [
        f"date: {time.strftime('%Y-%m-%d', time.gmtime())}",
        f"machine: {os.cpu_count()} cores ({model}), {available_gigabytes()} GiB available, Linux {platform.release()}, {filesystem}, load before {os.getloadavg()[0]:.1f}",
        *(f"{kind}: {first_line(binary, '--version')}" for kind, binary in binaries.items()),
        f"client: nats {first_line(nats, '--version')}, all connections to the stream's leader",
        f"payload: random bytes, seed {payload.SEED}",
        f"{rounds} round{'s' if rounds > 1 else ''}, alternating{', quick: few messages, not for comparison with other runs' if quick else ''}",
    ]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="one round of few messages, under 3 minutes")
    parser.add_argument("--headwater", help="the binary; otherwise HEADWATER_BIN or target/lto/headwater")
    parser.add_argument("--csv", type=Path, help="write results.md, runs.csv, environment.txt and chart.svg into this folder")
    parser.add_argument("--rounds", type=int, help="rounds; 3 unless --quick")
    parser.add_argument("--rows", default="", help="only rows whose name contains this")
    parser.add_argument("--only", choices=FAMILIES, help="only this server")
    parser.add_argument("--uncompressed", action="store_true", help="run Headwater at format level 1, where it does not attempt compression")
    args = parser.parse_args()

    # Compression is the second format level.
    flags = ["--format-level", "1"] if args.uncompressed else []
    nats = find_nats_cli()
    families = [args.only] if args.only else list(FAMILIES)
    binaries = {"nats-server": find_nats_server} if "nats-server" in families else {}
    binaries = {kind: find() for kind, find in binaries.items()}
    if "headwater" in families:
        binaries["headwater"] = args.headwater or find_headwater(("lto",))
    rounds = args.rounds or (1 if args.quick else 3)
    rows = [row for row in ROWS if args.rows in row.name and (row.quick or not args.quick)]
    if not rows:
        sys.exit(f"no row's name contains {args.rows!r}: {'; '.join(row.name for row in ROWS)}")
    environment = describe(binaries, nats, args.quick, rounds)
    if flags:
        environment.append(f"headwater flags: {' '.join(flags)}")
    print("\n".join(environment))
    for mode, meaning in MODES.items():
        print(f"{mode}: {meaning}")

    touch_memory(max(0, min(2 if args.quick else 8, available_gigabytes() // 3)))
    collected = {kind: {} for kind in families}
    started = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="headwater-bench-"))
    try:
        for number in range(rounds):
            for mode in MODES:
                mode_rows = [row for row in rows if row.mode == mode]
                # Who goes first alternates, so that a drift of the machine hits both alike.
                for kind in families if number % 2 == 0 else families[::-1]:
                    if not mode_rows:
                        continue
                    print(f"round {number + 1} of {rounds}: {kind}, {mode}", flush=True)
                    for row, result in run_family(kind, binaries[kind], flags, nats, mode, mode_rows, args.quick, directory).items():
                        collected[kind].setdefault(row, []).append(result)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    show(collected, rows, families)
    print("\n" + markdown(collected, rows, environment), end="")
    print(f"\n{time.monotonic() - started:.0f} s in all")
    if args.csv:
        write_files(args.csv, collected, rows, environment)
        print(f"written: {', '.join(sorted(str(file) for file in args.csv.iterdir()))}")
    failed = [result for rows in collected.values() for results in rows.values() for result in results if result.problem]
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
