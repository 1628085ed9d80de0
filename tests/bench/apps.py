"""Workloads like those of applications, beside nats-server.

One nats.go program drives both servers, with its connections spread over all three nodes. Each workload gets fresh
nodes, and by default runs for four seconds after a warm-up, in both modes and three rounds. The servers alternate in
going first.

Streams have three replicas and discard old messages at 256 MiB, or at about 100 MiB in `spread`. Buckets and the
`replay` stream have no limit. Payloads are seeded random bytes, 512 B unless stated. A run fails if the saturating
publishers' acknowledgements and the stored messages differ in number, or if a delivery is repeated or missing.

- `small`, `medium`, `large`, `tls`: Six keep 500 publishes each in flight to 1,000 subjects of a full stream: 128 B, 1
  KiB, 16 KiB, and 1 KiB over TLS.
- `json`: The same with 1 KiB JSON documents, `Nats-Msg-Id` and 100,000 subjects.
- `sustained`: `json` for ten minutes, in the first round and mode only.
- `overwrites`: Six replace random keys of 100,000 with 256 B.
- `single`, `spread`: 18 publish one message at a time to one stream, or 30 to 100 streams.
- `jobs`: Three producers and three workers share a work queue, with a backlog of at most 5,000.
- `objects`: Three replace objects of 4 MiB, and then get them.
- `core`: Three core NATS publishers send 128 B to a subscriber on the next node.
- `replay`: Three read 300,000 messages of 1 KiB that are not in the page cache, beside 2,000 msg/s in another stream.
  Latencies are those of the live messages, and CPU includes them.
- `pull-rate`, `push-rate`: 10,000 msg/s go to a consumer with an acknowledging worker on each node.
- `filter-rate`: 1,000 msg/s go to 500 consumers with one subject each.
- `watch-rate`: 2,000 puts a second go to nine watchers of a bucket.
- `slow-rate`: 5,000 messages of 128 B a second go to random ones of 1,000 streams without limits, for 12 s. Latency
  ends with the acknowledgement.

Latency is measured open-loop, from the time at which a message was due until its delivery. It includes up to 1 ms of
the client's timer lag.

The figures at scale 1 are given above. A saturated stream is filled to its limit first, so that both servers discard.
Core NATS messages are never stored, so `core` does the same work in both modes. These limit Headwater's throughput:

- Small pipelined messages are limited by cache misses in the subject index and the duplicate window. An overwrite also
  reads the message that it removes.
- Large messages are limited by copying, and by the disk's bandwidth.
- A message that is published alone crosses four sockets and takes a Raft round of its own.
"""

import argparse

from harness import BOTH, MODES, run_client, scenario_servers, turns
from lib.cluster import Cluster
from report import LATENCY, THROUGHPUT, Results, compared, each
from tls_cluster import TlsCluster

SATURATING = ("small", "json", "medium", "large", "overwrites", "single", "spread", "jobs", "objects", "core", "tls")
# Their rate is fixed, so CPU and latency are what differs.
SCHEDULED = ("pull-rate", "filter-rate", "push-rate", "watch-rate", "slow-rate")
WORKLOADS = (*SATURATING, "replay", *SCHEDULED, "sustained")
OPTIONS = {"only": WORKLOADS, "servers": BOTH, "mode": None, "rounds": 3, "scale": 1.0, "step": None}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--skip", choices=WORKLOADS, nargs="+", default=[], help="not these")


def measure(args: argparse.Namespace, results: Results, name: str, mode: str, server: str) -> None:
    kind = "latency" if name in SCHEDULED else "throughput"
    with scenario_servers(args, server, 3, mode, kind=TlsCluster if name == "tls" else Cluster) as (cluster, command):
        run_client([*command, name], cluster, results, server, lambda step: (kind, step, f"`{mode}`"))


def run(args: argparse.Namespace, results: Results) -> None:
    if not (names := [name for name in args.only if name not in args.skip]):
        args.error("--skip leaves no workload")
    modes = [args.mode] if args.mode else MODES
    rows = [(name, mode) for name in names for mode in modes if name != "sustained"]
    for (name, mode), server in turns(args.rounds, rows, args.binaries):
        measure(args, results, name, mode, server)
    for name, server in turns(int("sustained" in names), ["sustained"], args.binaries):
        measure(args, results, name, modes[0], server)


def tables(results: Results) -> dict[str, str]:
    saturating, scheduled, labels = results.rows("throughput"), results.rows("latency"), ["Workload", "Mode"]
    replays = {row: sides for row, sides in saturating.items() if "replay" in row[0]}
    costs = {"Client CPU µs": each("client_cpu_us"), "Peak MiB": each("peak_mib")}
    return {
        "throughput": compared(saturating, labels, THROUGHPUT | {"Peak MiB": each("peak_mib", pick=max)}),
        "latency": compared(scheduled, labels, {"Per second": each("rate"), **LATENCY, "CPU µs": each("cpu_us")}),
        "replay-latency": compared(replays, labels, LATENCY),
        "apps-costs": compared(saturating | scheduled, labels, costs),
    }
