"""What order per key, linearizable gets and dead letters cost.

Each part gets three fresh nodes of each server. The rows take turns on them for three rounds, in reverse order in the
second. Streams are R3 in the `always` mode, unless `--mode` changes that. Messages are 256 seeded random bytes for one
of 10,000 keys, and the client's connections are spread over all nodes. Gets and publishes run for 4 s times `--scale`
after a warm-up. A consumer reads a whole prefilled stream, whose size is proportional to `--scale` and is given here
for the default.

- `order`: 16 workers share a new pull consumer. Each requests 100 messages ahead and acknowledges at once. The
  unordered and the ordered consumer read the same 75,000 messages with uniformly random keys, with the default
  `max_ack_pending` and look-ahead. The consumer with `max_ack_pending: 1` reads 750. The Zipf row reads 7,500, of which
  a tenth have the same key. The run fails if a message is missing or delivered twice, or, except in the unordered rows,
  arrives before an earlier one of its key has been handled.
- `gets`: 96 readers on 12 connections each send one direct get at a time, beside 1,000 puts a second. Nine in ten gets
  are of a random key, and the rest are of the key whose put was acknowledged last. The run fails if a get fails, or a
  linearizable one returns a revision older than that put's.
- `dead-letters`: The 16 workers terminate all of 22,500 messages, without and with a dead-letter stream. The time runs
  until that stream has stored the last one. The run fails if a dead letter is missing or stored twice, or has the wrong
  payload, origin or reason.
- `plain`: Both binaries run the unordered consumer and the local gets. Six clients also keep 500 publishes each in
  flight, to a stream without limits and to one that is at its `max_msgs` of 20,000. The run fails if a check above
  fails, or the numbers of acknowledged and stored messages differ.

The messages of one key are delivered one round trip apart, so the most frequent key sets the rate of the Zipf row.

`plain` needs --baseline.

Rates are medians of the rounds, with half their range. A ratio is the median of the ratios within each round, and is
above 1 if the first workload is faster or takes less CPU. CPU is that of all three nodes per message or get, and for
gets it includes the puts.
"""

import argparse
from contextlib import ExitStack
from typing import NamedTuple

from harness import BOTH, run_client, scenario_servers, turns
from report import LATENCY, Results, compared, each, summary, table

HEADWATER, NATS, BASELINE = "headwater", "nats-server", "baseline"
# The client's scenarios.
TITLES = {
    "unordered": "consume, unordered",
    "ordered": "consume, ordered by key",
    "ordered-skewed": "consume, ordered by Zipf key",
    "serial": "consume, `max_ack_pending: 1`",
    "local-gets": "get, local",
    "linearizable-gets": "get, linearizable",
    "terminate": "terminate",
    "dead-letters": "terminate into dead letters",
    "unlimited": "publish",
    "at-max-msgs": "publish at `max_msgs`",
}


class Row(NamedTuple):
    scenario: str
    server: str = HEADWATER


# The comparisons of each part. A part runs the rows that they name, in the order in which they first appear.
PARTS = {
    "order": [
        (Row("ordered"), Row("unordered")),
        (Row("ordered"), Row("serial")),
        (Row("ordered"), Row("serial", NATS)),
        (Row("unordered"), Row("unordered", NATS)),
        (Row("ordered-skewed"), Row("serial")),
    ],
    "gets": [(Row("linearizable-gets"), Row("local-gets")), (Row("local-gets"), Row("local-gets", NATS))],
    "dead-letters": [(Row("dead-letters"), Row("terminate"))],
    "plain": [(Row(name), Row(name, BASELINE)) for name in ("unlimited", "at-max-msgs", "unordered", "local-gets")],
}


OPTIONS = {"only": PARTS, "baseline": None, "mode": "always", "rounds": 3, "scale": 0.375}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(servers=BOTH)


def run_part(args: argparse.Namespace, results: Results, part: str) -> None:
    """Runs all of a part's servers at once and lets the rows take turns, because a shared machine changes speed."""
    rows = dict.fromkeys(row for pair in PARTS[part] for row in pair)
    with ExitStack() as stack:
        names = dict.fromkeys(row.server for row in rows)
        servers = {name: stack.enter_context(scenario_servers(args, name, 3, args.mode)) for name in names}

        def measure(row: Row) -> None:
            cluster, command = servers[row.server]
            labels = ("workers", part, TITLES[row.scenario], row.server)
            run_client([*command, row.scenario], cluster, results, "", lambda _: labels)

        for _, row in turns(args.rounds, [part], rows):
            measure(row)


def run(args: argparse.Namespace, results: Results) -> None:
    if "plain" in args.only and len(args.only) < len(PARTS) and not args.baseline:
        args.error("--only plain needs --baseline")
    for part in args.only:
        if part != "plain" or args.baseline:
            run_part(args, results, part)


def tables(results: Results) -> dict[str, str]:
    rows, ratios = results.rows("workers"), []
    for part, pair in ((part, pair) for part, pairs in PARTS.items() for pair in pairs):
        one, other = (rows.get((part, TITLES[row.scenario], row.server), {}).get("", []) for row in pair)
        if rounds := list(zip(one, other, strict=False)):
            cells = [summary([b[name] / a[name] for a, b in rounds], True) for name in ("wall_us", "cpu_us")]
            ratios.append([*(f"{row.server}: {TITLES[row.scenario]}" for row in pair), *cells])
    columns = {"Per second": each("rate", True), "CPU µs": each("cpu_us"), "Client CPU µs": each("client_cpu_us")}
    return {
        "workers": compared(rows, ["Part", "Workload", "Server"], columns | LATENCY),
        "worker-ratios": table(["Workload", "Relative to", "Ratio", "CPU ratio"], ratios, 2),
    }
