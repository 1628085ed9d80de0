"""Flame graphs of the leader and a follower during a `cli` row.

Needs perf (Debian's linux-perf) and the right to use it. Each box is a function, as wide as its part of the node's
time, on what it was called from; the lowest are the node's threads. Grey is the kernel, blue the Raft library. Plumbing
of the runtime between them is left out.
"""

import html
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import bench
from harness import fresh_nodes
from lib.connection import stream_leader
from lib.programs import find_nats_cli

OPTIONS = {}
# Between the functions that say something.
PLUMBING = re.compile(
    r"^(<?(core|std|alloc|tokio::(runtime|task|macros|util|future)|openraft_rt|futures_util|futures_core|tracing|mimalloc)\b|"
    r"__rust|_start|__libc|clone3?$|start_thread|main$|\[unknown\]|entry_SYSCALL|do_syscall|x64_sys_call|__x64_sys|ret_from_fork)"
)
WIDE, HIGH, CHARACTER = 1200, 17, 6.6
LEAST_PART = 0.002
COLORS = {"headwater": "#f3a35c", "openraft": "#8db7de", "kernel": "#d8d8d8", "thread": "#f0e3b0", "other": "#c7dca7"}


def short(name):
    """`<a::B<C> as d::E>::f::{{closure}}` as `a::B::f`."""
    name = re.sub(r"::\{\{?(closure|impl)[^}]*\}?\}|\+0x[0-9a-f]+$|::h[0-9a-f]{16}$", "", name)
    name = re.sub(r"^<impl (\S+) for ([^>]+)>", r"\2", name.replace("<impl ", "<"))
    while True:
        less = re.sub(r"<([^<>]*?)(?: as [^<>]*)?>", lambda found: found[1] if found.start() == 0 else "", name)
        if less == name:
            return name.replace("::::", "::")
        name = less


def samples(data, pid):
    """Counts each stack of one process, outermost first."""
    main_thread = Path(f"/proc/{pid}/comm").read_text().strip()
    command = ["perf", "script", "-i", data, "--no-inline", "--pid", str(pid), "-F", "comm,ip,sym,dso"]
    counts, thread, stack = Counter(), "", []
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, errors="replace") as script:
        for line in script.stdout:
            if not line.strip():
                if stack:
                    counts[(thread, *reversed(stack))] += 1
                stack = []
            elif not line[0].isspace():
                thread = "data thread" if line.strip() == main_thread else line.strip()
            else:
                _, name, place = re.match(r"\s*([0-9a-f]+) (.*) \((.*)\)$", line).groups()
                if not PLUMBING.match(name):
                    name = f"{short(name)} [kernel]" if "kernel" in place else short(name)
                    if not stack or stack[-1] != name:
                        stack.append(name)
    return counts


def color(name, depth):
    if depth == 0:
        return COLORS["thread"]
    return COLORS["kernel"] if name.endswith("[kernel]") else next((c for key, c in COLORS.items() if name.startswith(key)), COLORS["other"])


def draw(counts, title):
    """The stacks as SVG, widest first within their caller."""
    total = sum(counts.values())
    boxes, deepest = [], 0

    def place(stacks, left, depth):
        nonlocal deepest
        callees = {}
        for stack, count in stacks:
            if len(stack) > depth:
                callees.setdefault(stack[depth], []).append((stack, count))
        widths = {name: sum(count for _, count in below) for name, below in callees.items()}
        for name in sorted(widths, key=widths.get, reverse=True):
            if widths[name] < total * LEAST_PART:
                break
            boxes.append((left, depth, widths[name], name))
            deepest = max(deepest, depth)
            place(callees[name], left, depth + 1)
            left += widths[name]

    place(list(counts.items()), 0, 0)
    high = (deepest + 1) * HIGH + 34
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDE} {high}" font-family="sans-serif" font-size="11">',
        f'<rect width="{WIDE}" height="{high}" fill="#fff"/><text x="6" y="18" font-size="14">{html.escape(title)}</text>',
    ]
    for left, depth, count, name in boxes:
        x, wide, y = left / total * WIDE, count / total * WIDE, high - (depth + 1) * HIGH - 2
        room = int((wide - 4) / CHARACTER)
        label = name.removesuffix(" [kernel]")
        label = label if len(label) <= room else f"…{label[len(label) - room + 1:]}" if room > 3 else ""
        out.append(
            f'<g><title>{html.escape(name)}: {count / total:.1%}</title><rect x="{x:.1f}" y="{y}" width="{max(wide - 0.5, 0.5):.1f}" '
            f'height="{HIGH - 1}" fill="{color(name, depth)}"/>'
            + (f'<text x="{x + 2:.1f}" y="{y + 12}">{html.escape(label)}</text>' if label else "") + "</g>"
        )
    return "\n".join([*out, "</svg>"]) + "\n"


def record(args, row):
    """Runs the row once and returns what `perf` saw of the leader and of one follower."""
    nats, data = find_nats_cli(), str(args.directory / "perf.data")
    with fresh_nodes(args, "headwater", 3, row.mode) as cluster:
        warm = bench.Row(row.mode, "async", 8, 128, 0, 0)
        bench.create_streams(cluster, row.mode, [warm, row])
        bench.measure(cluster, nats, warm, 20_000)
        leader = int(stream_leader(cluster.client_ports[0], row.stream)[1:]) - 1
        pids = [process.pid for process in cluster.processes]
        perf = subprocess.Popen(
            ["perf", "record", "-o", data, "-F", "499", "--call-graph", "dwarf,16384", "-p", ",".join(map(str, pids))],
            stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True,
        )
        time.sleep(0.5)
        if perf.poll() is not None:
            sys.exit(f"perf does not record here: {perf.stderr.read().strip()}")
        result = bench.measure(cluster, nats, row, row.msgs)
        perf.send_signal(signal.SIGINT)
        perf.communicate()
        if result.problem:
            sys.exit(f"{row.name}: {result.problem}")
        return {"leader": samples(data, pids[leader]), "follower": samples(data, pids[(leader + 1) % 3])}


def arguments(parser):
    parser.add_argument("--rows", default="interval, async, 8 clients, 128", help="rows whose name contains this")
    parser.add_argument("--out", type=Path, default=Path("target/flame"), help="directory for the files")


def run(args, _):
    rows = [row for row in bench.ROWS if args.rows in row.name and row.kind not in bench.READS]
    if not rows:
        sys.exit(f"no row's name contains {args.rows!r}: {'; '.join(row.name for row in bench.ROWS)}")
    if not shutil.which("perf"):
        sys.exit("perf is missing: install linux-perf")
    args.out.mkdir(parents=True, exist_ok=True)
    for row in rows:
        for role, counts in record(args, row).items():
            file = args.out / f"{re.sub('[^a-z0-9]+', '-', row.name.lower())}-{role}.svg"
            file.write_text(draw(counts, f"{row.name}: the {role}'s time, {sum(counts.values())} samples"), encoding="utf-8")
            print(file)
