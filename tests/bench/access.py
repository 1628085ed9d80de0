"""What permissions and TLS between nodes cost.

The workload is `medium` of the part `apps`. A change is the mean over the rounds, with its standard error. TLS costs
most where only the CPU limits a node.
"""

import argparse
import json
import statistics
from pathlib import Path

from harness import run_client, scenario_servers, turns
from lib.certificates import PEER_NAME, Authority, tls_flags
from report import Figures, Results, table

OPTIONS = {"mode": "always", "rounds": 9, "scale": 1.0, "step": None}


def permission_flags(directory: Path) -> list[str]:
    """Every client becomes a user with 40 publish rules. The rule that admits the workload comes last."""
    allow = [*(f"team{n}.*.events.>" for n in range(28)), "$JS.API.>", "*.>"]
    deny = [f"*.private{n}.>" for n in range(10)]
    lines = ['no_auth_user = "app"', "[[users]]", 'user = "app"', 'permissions.subscribe.allow = ["_INBOX.>"]']
    lines += [f"permissions.publish.allow = {json.dumps(allow)}", f"permissions.publish.deny = {json.dumps(deny)}"]
    (directory / "auth.toml").write_text("\n".join(lines))
    return [f"--auth-file={directory / 'auth.toml'}"]


def run(args: argparse.Namespace, results: Results) -> None:
    authority = Authority(args.directory)
    peer_tls = tls_flags("cluster-tls", authority.sign("peer", f"DNS:{PEER_NAME}"), authority.certificate)
    setups = {"Neither": [], "Permissions": permission_flags(args.directory), "Peer TLS": peer_tls}
    for workload, setup in turns(args.rounds, ["medium"], setups):
        with scenario_servers(args, "headwater", 3, args.mode, flags=setups[setup]) as (cluster, command):
            run_client([*command, workload], cluster, results, setup, lambda _: ("access",))


def change(runs: list[Figures], plain: list[Figures], name: str) -> str:
    ratios = [own[name] / base[name] for own, base in zip(runs, plain, strict=False)]
    error = f"±{statistics.stdev(ratios) / len(ratios) ** 0.5:.0%}" if len(ratios) > 1 else ""
    return f"{statistics.mean(ratios) - 1:+.0%}{error}" if ratios else "-"


def tables(results: Results) -> dict[str, str]:
    sides = results.rows("access").get((), {})
    plain = sides.pop("Neither", [])
    cells = [[setup, change(runs, plain, "rate"), change(runs, plain, "cpu_us")] for setup, runs in sides.items()]
    note = f"Cells show the mean change in {len(plain)} rounds, and its standard error."
    return {"access": f"{table(['With', 'Throughput', 'CPU per message'], cells)}\n\n{note}" if cells else ""}
