"""The rows of `nats bench`, beside nats-server. It needs no client of ours.

- async: Publishes 500 messages, then waits for their acknowledgements.
- sync: Publishes one message at a time.
- atomic: Publishes atomic batches of 500.
- fast: Uses fast ingest, asking for one acknowledgement per 500 messages.
- consume: Reads through a durable consumer and acknowledges every message.
- ordered: Reads through an ordered consumer.
- kv put: Publishes synchronously to `$KV.bench.<key>`, as an SDK's put does. `nats bench kv put` is not used, because
  it can only send zeros.
- kv get: Reads one key at a time.

- One three-node cluster runs at a time, with fresh directories for each mode and round. The servers alternate in going
  first.
- Streams use file storage, `discard: new`, an 8 GiB limit, direct get and three replicas, except in the R1 rows. A
  stream is purged before each row.
- Every client connects to the stream's leader.
- Page cache memory is touched once before the first round, and 20,000 uncounted messages warm up each cluster.
- The run fails if the client reports an error, if the stream does not hold exactly the number of messages sent, or if
  its first or last message differs from the intended payload.

Both servers receive the same seeded random bytes through `nats bench js pub --payload FILE`. Without that flag the
client sends zeros, and the larger rows would measure compression.

Stream compression is off in both servers, and so is nats-server's route compression. Each keeps its built-in attempt to
compress single messages: nats-server in its Raft log above 8 KiB, Headwater from 1 KiB. All messages of a row are
identical, but neither server compresses across messages with these settings.

A latency is that of one batch. Bytes are counted at the block device, so they include other processes, and delayed
writeback falls into a later row. Peak memory is the sum of the three nodes' high-water marks since the cluster started.
"""

import csv
import re
import subprocess
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import payload
import record
from harness import BOTH, MODES, create_stream, fresh_nodes, metadata, touch_memory, turns
from lib.connection import js_api, stream_leader
from lib.programs import find_nats_cli
from report import LATENCY, THROUGHPUT, compared, each, median, ratio

MAX_BYTES = 8 << 30
OPTIONS = {"servers": BOTH, "rounds": 3}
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


class Result(NamedTuple):
    """One run of one row."""

    rate: float
    latencies: dict
    cpu_us: float
    written: float
    peak: int
    leader: str
    problem: str


def create_streams(cluster, mode, rows):
    """Makes the streams that `nats bench --create` and `nats kv add` would make, with the row's durability."""
    common = {"storage": "file", "retention": "limits", "discard": "new", "max_bytes": MAX_BYTES, "allow_direct": True, "metadata": metadata(mode)}
    streams = {
        row.stream: {"subjects": [row.subject], "num_replicas": row.replicas, "allow_atomic": True, "allow_batched": True}
        for row in rows if not row.kind.startswith("kv")
    }
    if any(row.kind.startswith("kv") for row in rows):
        streams["KV_bench"] = {
            "subjects": ["$KV.bench.>"], "num_replicas": 3, "max_msgs_per_subject": 1, "allow_rollup_hdrs": True, "deny_delete": True,
        }
    for name, config in streams.items():
        create_stream(cluster, name, **common, **config)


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


def chart(rows):
    """Bars of messages a second as SVG. Each row has its own scale."""
    left, wide, high = 300, 420, 40
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {left + wide + 200} {40 + high * len(rows)}" font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        '<text x="10" y="22" font-size="15" font-weight="bold">Messages a second, three nodes and the client on one machine</text>',
    ]
    for n, ((name,), sides) in enumerate(rows.items()):
        top, rates = 36 + n * high, {kind: median(runs, "rate") for kind, runs in sides.items() if runs}
        out.append(f'<text x="{left - 10}" y="{top + 19}" text-anchor="end">{name}</text>')
        for at, (kind, rate) in enumerate(rates.items()):
            length, color = max(1, wide * rate / max(rates.values())), "#0b7a75" if kind == "headwater" else "#b8bec6"
            label = f"{kind}: {rate:,.0f}" + (f" ({ratio(sides)}×)" if at else "")
            out.append(f'<rect x="{left}" y="{top + at * 16}" width="{length:.0f}" height="14" fill="{color}"/>')
            out.append(f'<text x="{left + length + 6:.0f}" y="{top + at * 16 + 11}" font-size="11">{label}</text>')
    return "\n".join([*out, "</svg>"]) + "\n"


def write_files(path, collected, environment, results):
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
    (path / "results.md").write_text("\n".join([*environment, "", tables(results)["cli"], ""]), encoding="utf-8")
    (path / "chart.svg").write_text(chart(results.rows("cli")), encoding="utf-8")


def arguments(parser):
    parser.add_argument("--quick", action="store_true", help="few messages, so its figures are not comparable")
    parser.add_argument("--csv", type=Path, help="write results.md, runs.csv, environment.txt and chart.svg into this directory")
    parser.add_argument("--rows", default="", help="only rows whose name contains this")
    parser.add_argument("--uncompressed", action="store_true", help="run Headwater at format level 1, where it does not attempt compression")


def run(args, results):
    rows = [row for row in ROWS if args.rows in row.name and (row.quick or not args.quick)]
    if not rows:
        args.error(f"no row's name contains {args.rows!r}: {'; '.join(row.name for row in ROWS)}")
    nats, collected = find_nats_cli(), {kind: {} for kind in args.binaries}
    touch_memory(2 if args.quick else 8)
    for mode, kind in turns(args.rounds, dict.fromkeys(row.mode for row in rows), args.binaries):
        # Compression is the second format level.
        with fresh_nodes(args, kind, 3, mode, ["--format-level", "1"] if args.uncompressed else []) as cluster:
            warm, own = Row(mode, "async", 8, 128, 0, 0), [row for row in rows if row.mode == mode]
            create_streams(cluster, mode, [warm, *own])
            measure(cluster, nats, warm, 20_000)
            for row in own:
                collected[kind].setdefault(row, []).append(r := measure(cluster, nats, row, row.quick if args.quick else row.msgs))
                if r.problem:
                    results.failures.append(f"{kind}, {row.name}: {r.problem}")
                    continue
                p50, p99 = (r.latencies.get(name, 0) / 1000 for name in ("P50", "P99"))
                results.add(("cli", row.name), kind, rate=r.rate, cpu_us=r.cpu_us, p50_ms=p50, p99_ms=p99, written=r.written, peak_mib=r.peak / 2**20)
    if args.csv:
        environment = [record.describe(record.take(args.binaries, args.commit)), f"- Client: nats {record.first_line(nats, '--version')}"]
        write_files(args.csv, collected, environment, results)


def tables(results):
    costs = {"Bytes written": each("written"), "Peak MiB": each("peak_mib")}
    return {"cli": compared(results.rows("cli"), ["Workload"], THROUGHPUT | LATENCY | costs)}
