"""Filters, consumers, key-value and object stores, beside nats-server.

The client uses nats.go and connects to the stream's leader. Each scenario gets fresh servers, one node for R1 and three
for R3, in the `interval` mode. `--replicas` and `--mode` change that. Both servers receive the same seeded random
bytes, different for every message, and 128 B long unless stated. Pipelined publishing keeps 2,000 messages in flight.
The part needs about 10 GB of free disk space.

- `subjects` (R1): A million subjects with one message each. Creating a consumer and fetching up to 20,000 messages in
  batches of 500: without a filter, and with filters that match all, a tenth or 500 of them. Five runs, so the medians
  are for a warm cache. Checked: Pending count, and each message's subject.
- `idle` (R1): Single and pipelined publishes, before and after adding 3,000 consumers whose pull requests wait on other
  literal and wildcard subjects. Five runs. Checked: Message count; every request is served afterwards.
- `overwrite` (R3): Random puts to a bucket of 100,000 keys of 256 B, single and pipelined. Three runs. Checked: Message
  count and last sequence.
- `keys` (R1): Listing a million keys. Three runs. Checked: Every key, in order.
- `push` (R3): Delivering 200,000 stored messages to a durable push consumer that acknowledges each, and to an ordered
  one. Three runs. Checked: Every sequence, in order; no pending acknowledgements.
- `workqueue` (R3): Pulling and acknowledging 200,000 jobs until the stream is empty. Checked: Every sequence, in order.
- `streams` (R1): Creating the first and the last hundred of 1,000 streams. Checked: Stream count.
- `publish` (R3): Publishes to 1,000 subjects: 128 B one at a time, and 128 B, 1 KiB and 16 KiB pipelined. Three runs.
  Checked: Message count.
- `object` (R3): Putting and getting a 1 GiB object, with at most 64 MiB in flight. An operation is one chunk of 128
  KiB. Checked: Size and SHA-256.

These columns need an explanation:

- Server CPU: User and system time of all nodes during the step. Work deferred until after the step is not included.
- Client CPU: Where this approaches the wall time, the client limits the step, and server CPU is the better comparison.
- Bytes read: `rchar` of all nodes, which includes reads from the page cache. For nats-server it also includes socket
  reads.
- Peak MiB: The highest resident size of any one node during the step.
- Resident bytes added per message: Growth while a million messages are published: first to one subject, which fills the
  server's fixed buffers, and then to distinct subjects in a second stream. The second figure is the memory per subject.
  nats-server's varies with garbage collection.

nats-server elects a separate leader for each replicated consumer, so its R3 deliveries may cross one more connection
than Headwater's.
"""

import argparse

from harness import BOTH, run_client, scenario_servers
from report import THROUGHPUT, Results, Sides, compared, each, median, table

# Each scenario's number of nodes, which is also its streams' number of replicas.
SCENARIOS = {
    "subjects": 1,
    "idle": 1,
    "overwrite": 3,
    "keys": 1,
    "push": 3,
    "workqueue": 3,
    "streams": 1,
    "object": 3,
    "publish": 3,
}


# The other steps with the same text before the comma are compared with these.
BASELINES = (
    "fetch, no filter",
    "fetch one batch, no filter",
    "single publish, no consumers",
    "pipelined publish, no consumers",
    "create streams, first tenth",
)
# What docs/benchmarks.md shows.
DOCUMENTED = ("create streams, last", "fetch one batch,")
OPTIONS = {"only": SCENARIOS, "servers": BOTH, "mode": "interval", "scale": 1.0, "replicas": None}


def measure(args: argparse.Namespace, results: Results, scenario: str, server: str) -> None:
    nodes = args.replicas or SCENARIOS[scenario]
    with scenario_servers(args, server, nodes, args.mode) as (cluster, command):
        run_client([*command, scenario], cluster, results, server, lambda step: ("features", step, f"R{nodes}"))


def run(args: argparse.Namespace, results: Results) -> None:
    for n, scenario in enumerate(args.only):
        for server in list(args.binaries)[:: -1 if n % 2 else 1]:
            measure(args, results, scenario, server)


def relative(sides: Sides, plain: Sides, name: str) -> str:
    """Each server's figure, divided by its own in the plain step."""
    return " / ".join(
        f"{median(runs, name) / median(plain[side], name):.2f}" if runs else "-" for side, runs in sides.items()
    )


def tables(results: Results) -> dict[str, str]:
    rows, labels = results.rows("features"), ["Step", "Streams"]
    costs = {"Client CPU µs": each("client_cpu_us"), "Bytes read": each("read_bytes"), "Peak MiB": each("peak_mib")}
    relatives = [
        [step, plain.split(", ")[1], *(relative(sides, rows[plain, nodes], name) for name in ("wall_us", "cpu_us"))]
        for (step, nodes), sides in rows.items()
        for plain in BASELINES
        if step != plain and step.split(", ")[0] == plain.split(", ")[0]
    ]
    filling = {row: sides for row, sides in rows.items() if row[0].startswith("publish to ")}
    shown = {row[:1]: sides for row, sides in rows.items() if row[0].startswith(DOCUMENTED)}
    return {
        "features": compared(shown, labels[:1], THROUGHPUT),
        "all-features": compared(rows, labels, {"Operations": each("operations")} | THROUGHPUT | costs),
        "relative": table(["Step", "Relative to", "Wall time", "CPU"], relatives, 2) if relatives else "",
        "growth": compared(filling, labels, {"Resident bytes added per message": each("growth_bytes")}),
    }
