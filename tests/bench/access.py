#!/usr/bin/env python3
"""Measures what permissions and TLS between nodes cost at 1 KiB. Prints a Markdown table.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import bench
from feature_report import Sample, summarize, table
from features import build_client, describe, find_binaries, run_client, scale_factor, scenario_servers

NODES = 3


def permission_flags(directory: Path) -> list[str]:
    """Every client becomes a user with 40 publish rules. The rule that admits the workload comes last."""
    allow = [*(f"team{n}.*.events.>" for n in range(28)), "$JS.API.>", "*.>"]
    deny = [f"*.private{n}.>" for n in range(10)]
    lines = ['no_auth_user = "app"', "[[users]]", 'user = "app"', 'permissions.subscribe.allow = ["_INBOX.>"]']
    lines += [f"permissions.publish.allow = {json.dumps(allow)}", f"permissions.publish.deny = {json.dumps(deny)}"]
    (directory / "auth.toml").write_text("\n".join(lines))
    return [f"--auth-file={directory / 'auth.toml'}"]


def peer_tls_flags(directory: Path) -> list[str]:
    signed = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    for name, options in (("ca", []), ("peer", [*signed, "-addext", "subjectAltName=DNS:peer.headwater.internal"])):
        command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", f"/CN={name}", *options]
        command += ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)
    files = {"cert": "peer.crt", "key": "peer.key", "ca": "ca.crt"}
    return [f"--cluster-tls-{kind}-file={directory / name}" for kind, name in files.items()]


def change(ratios: list[float]) -> str:
    """The mean and its standard error."""
    return f"{statistics.mean(ratios) - 1:+.1%} ± {statistics.stdev(ratios) / len(ratios) ** 0.5:.1%}"


def row(samples: list[Sample], plain: list[Sample]) -> list[str]:
    pairs, median = list(zip(samples, plain, strict=True)), summarize(samples)
    rate = "" if samples is plain else change([base.wall_us / own.wall_us for own, base in pairs])
    cpu = "" if samples is plain else change([own.cpu_us / base.cpu_us for own, base in pairs])
    return [f"{1e6 / median.wall_us:,.0f}", rate, f"{median.cpu_us:.1f}", cpu]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mode", choices=bench.MODES, default="always", help="durability (default: always)")
    parser.add_argument("--rounds", type=int, default=9, help="runs of each setup (default: 9)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every duration and count")
    args = parser.parse_args()
    if args.rounds < 2:
        parser.error("--rounds must be at least 2")
    binaries = find_binaries("headwater")
    environment = describe(binaries)
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as name:
        directory = Path(name)
        client = build_client(directory)
        bench.touch_memory(min(int(8 * args.scale), bench.available_gigabytes() // 3))
        setups = {"Neither": [], "Permissions": permission_flags(directory), "Peer TLS": peer_tls_flags(directory)}
        results: dict[str, list[Sample]] = {setup: [] for setup in setups}
        order = list(setups)
        for n in range(args.rounds):
            for setup in order:
                print(f"round {n + 1}: {setup}", file=sys.stderr)
                servers = scenario_servers(args, client, NODES, "headwater", binaries["headwater"], flags=setups[setup])
                with servers as (cluster, command):
                    steps = run_client([*command, "medium"], cluster)
                if steps is None:
                    return 1
                results[setup] += steps["1 KiB"]
            order.append(order.pop(0))
    lines = [[setup, *row(samples, results["Neither"])] for setup, samples in results.items()]
    print(*environment, f"- mode: {args.mode}, rounds: {args.rounds}, scale: {args.scale:g}", sep="\n")
    print(f"\n{table(['With', 'Per second', 'Change', 'CPU µs', 'Change'], lines)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
