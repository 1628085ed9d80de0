"""How long a publisher and nats.go programs wait when a node fails. Needs root and iptables.

Each row and round gets three fresh nodes and an R3 stream in the `always` mode. The publisher is connected to a
follower, and sends 128 B every 2 ms without waiting for earlier answers. It never retries, so no client timeout is part
of the result. If the node closes the connection, the publisher connects to the same node again.

- `kill-busy`: The leader gets `kill -9`. Headwater's limit is 1 s.
- `kill-idle`: The same after 6 s without a publish. The time runs from the kill to the first acknowledgement.
  Headwater's limit is 1 s.
- `paused`: The leader gets SIGSTOP. Headwater's limit is 1.5 s.
- `isolated`: All packets between the leader and the other nodes are dropped. Headwater's limit is 1.5 s.
- `one-way-out`, `one-way-in`: Only the packets from the leader are dropped, or only those to it. That includes TCP's
  own acknowledgements. Headwater's limit is 1.5 s.
- `kill-300`: A node that leads 300 streams gets `kill -9`. The time runs until the last stream acknowledges a publish
  sent after the kill. Headwater's limit is 3 s.
- `disk-async`, `disk-sync`: `fsfreeze` blocks writes to the leader's store, with `allowAsyncFlush` on and off.
  nats-server has the same configuration in both rows. Headwater's limit is 5 and 1.5 s.
- `disk-follower`: `fsfreeze` blocks writes to the store of the publisher's node. Headwater's limit is 5 s.
- `undialable`: Old and new connections that other nodes open to the leader lose all packets. Those that the leader
  opens work. Headwater's limit is 1.5 s.
- `link`: All packets between the leader and the publisher's node are dropped. Headwater's limit is 1.5 s.

In `kill-300`, the streams take turns. After the kill, each also gets a publish every 0.1 s until it acknowledges one,
which is the resolution of that row. Headwater runs it with `--balance none`, so that the leaders stay on one node.

A fault lasts at least 4 s, because some faults show late. It ends once every publish of a 1.5 s period was acknowledged
within 0.5 s, or else after 20 s. The result is "whole fault" if the longest gap had not ended by then.
`--shortest-fault 20` holds every fault for the full time.

The output has the median and the maximum over the rounds. It also has the median numbers of publishes during the fault,
of those that got an error or a 503, and of those that got no answer while it lasted. After each fault, the benchmark
reads every message back: each acknowledged one must be at its sequence, and none may be stored twice. Publishes have no
`Nats-Msg-Id`, which would hide a repeated write. The run fails if Headwater exceeds a limit or fails that check in any
round.

The benchmark runs in network and mount namespaces of its own, so it does not change the host's firewall. In the `disk`
rows, each store is an ext4 image on a loop device, and only such an image is ever frozen. It is thawed even if the
benchmark is killed.

nats-server may win `undialable`: if the leader opened its routes, the fault drops none of its packets.

The rows apps-kill, apps-paused, apps-isolated and apps-restart run nats.go programs with default settings. Each fault
gets three fresh nodes with R3 streams and buckets in the `always` mode. One node leads them all and suffers the fault,
and each program has its own connection to another. A feed publishes 200 messages and 200 keys per second. Gets are 2 ms
apart, and object reads 20 ms. Only the publisher with message ids retries. In the rolling restart, the clients know all
nodes, and each node must pass `/healthz` before the next one stops.

A row fails if Headwater pauses for over 1.5 s, if the audit of what was stored and received fails, or if a program gets
an error in the restart.
"""

import argparse
from pathlib import Path

from failover_app_rows import APP_FAULTS, APP_ROWS, LIMIT_SECONDS, PROGRAMS, AppRow
from failover_app_trial import run_app_trial
from failover_rows import ROWS, Row
from failover_trial import LONGEST_FAULT_SECONDS, run_trial
from faults import enter_namespaces
from harness import BOTH, build, turns
from report import Results, captioned, compared, each, table

OPTIONS = {"servers": BOTH, "rounds": 3, "keep_logs": False}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", default="", metavar="WORDS", help="parts of row names or titles, with commas")
    parser.add_argument("--shortest-fault", type=float, default=4, metavar="SECONDS", help="from 4 (the default) to 20")


def choose(args: argparse.Namespace) -> set[str]:
    """The names of the rows that --only selects."""
    texts = {row.name: f"{row.name}\n{row.title}" for row in ROWS}
    texts |= {row.name: f"{row.name}\n{row.fault.title}" for row in APP_ROWS}
    chosen = set()
    for word in filter(None, args.only.split(",")):
        if not (matches := {name for name, text in texts.items() if word.lower() in text.lower()}):
            names = [*(row.name for row in ROWS), *(fault.name for fault in APP_FAULTS), *PROGRAMS]
            args.error(f"no row matches {word!r}; the rows are {', '.join(names)}")
        chosen |= matches
    return chosen or set(texts)


def run(args: argparse.Namespace, results: Results) -> None:
    if not 4 <= args.shortest_fault <= LONGEST_FAULT_SECONDS:
        args.error(f"--shortest-fault must be from 4 to {LONGEST_FAULT_SECONDS}")
    chosen = choose(args)
    if app_rows := [row for row in APP_ROWS if row.name in chosen]:
        build(args, "./failover")
    enter_namespaces()
    rows = {row.name: row for row in ROWS if row.name in chosen}
    for n, (name, server) in enumerate(turns(args.rounds, rows, args.servers)):
        measure_gap(args, results, rows[name], server, args.directory / f"{n}-{name}-{server}")
    faults = {row.fault.name: [own for own in app_rows if own.fault == row.fault] for row in app_rows}
    for n, (name, server) in enumerate(turns(args.rounds, faults, args.servers)):
        measure_pauses(args, results, faults[name], server, args.directory / f"{n}-{name}-{server}")


def judge(results: Results, name: str, server: str, seconds: float | None, limit: float, problem: str) -> None:
    """A trial that measured nothing fails on either server. Only Headwater must keep its limit and pass the audit."""
    if problem:
        print(f"{name} on {server}: {problem}", flush=True)
    if seconds is None or (server == "headwater" and (problem or seconds > limit)):
        results.failures.append(f"{name} on {server}: {problem or f'{seconds} s, but the limit is {limit} s'}")


def measure_gap(args: argparse.Namespace, results: Results, row: Row, server: str, directory: Path) -> None:
    trial = run_trial(row, server, args.binaries[server], directory, args.shortest_fault)
    for note in trial.notes:
        print(f"{row.name} on {server}: {note}", flush=True)
    judge(results, row.name, server, trial.seconds, row.limit_seconds, trial.problem)
    if trial.seconds is not None:
        counts = {"sent": trial.sent, "errors": trial.errors, "unanswered": trial.unanswered}
        results.add(("gaps", row.title), server, seconds=trial.seconds, **counts)


def measure_pauses(args: argparse.Namespace, results: Results, rows: list[AppRow], server: str, home: Path) -> None:
    fault, programs = rows[0].fault, build(args, "./failover")
    trial = run_app_trial(fault, server, args.binaries[server], programs, home, args.shortest_fault)
    for row in rows:
        seen = trial[row.program]
        for text, count in (seen.errors | seen.notices).items():
            print(f"{row.name} on {server}: `{text}` ({count})", flush=True)
        problem = seen.problem or ("errors in a planned restart" if fault.is_planned and seen.errors else "")
        judge(results, row.name, server, seen.pause, LIMIT_SECONDS, problem)
        if seen.pause is not None:
            counts = {"errors": sum(seen.errors.values()), "delay": seen.delay or 0, "repeated": seen.repeated or 0}
            results.add(("pauses", fault.title, PROGRAMS[row.program]), server, seconds=seen.pause, **counts)


def tables(results: Results) -> dict[str, str]:
    gaps, pauses = results.rows("gaps"), results.rows("pauses")
    faults, programs = (list(dict.fromkeys(row[n] for row in pauses)) for n in (0, 1))
    cells = [[name, *(each("seconds", True)(pauses.get((fault, name), {})) for fault in faults)] for name in programs]
    errors = ["Errors in total"]
    for fault in faults:
        own = [sides for row, sides in pauses.items() if row[0] == fault]
        errors.append(
            " / ".join(f"{sum(run['errors'] for sides in own for run in sides[side]):.0f}" for side in own[0])
        )
    longest = {"Worst round, s": each("seconds", pick=max)}
    counts = {"Publishes": each("sent"), "No answer": each("unanswered")}
    worst = {"Errors": "errors", "Longest delay, s": "delay", "Delivered twice": "repeated"}
    return {
        "gaps": compared(gaps, ["Fault"], {"Longest gap, s": each("seconds", True), "Errors": each("errors")}),
        "gap-details": compared(gaps, ["Fault"], longest | counts),
        "pauses": captioned(
            pauses,
            table(["Program", *faults], [*cells, errors]),
            "Cells show nats-server / Headwater. " * (len(next(iter(pauses.values()), {})) > 1),
        ),
        "pause-details": compared(
            pauses, ["Fault", "Program"], longest | {head: each(name, pick=max) for head, name in worst.items()}
        ),
    }
