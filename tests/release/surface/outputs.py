"""What commands print with `--json`, read from the source because most need Kubernetes or a disaster to run."""

import re
from collections.abc import Iterator
from pathlib import Path

import schemas
from common import SurfaceError, rust
from messages import Types

NODE, PLUGIN = "node/src/cli", "operator/kubectl/src"
# The files that build a command's output with `json!`.
LITERALS = {
    "headwater backup": f"{NODE}/backup.rs {NODE}/backup/*.rs",
    "headwater demo": f"{NODE}/demo.rs",
    "headwater dev": f"{NODE}/dev/dry_run.rs",
    "headwater inspect": f"{NODE}/inspect.rs",
    "headwater migrate": f"{NODE}/migrate/report.rs",
    "headwater recover": f"{NODE}/recover.rs",
    "kubectl-headwater discard-lost": f"{PLUGIN}/discard_lost.rs",
    "kubectl-headwater plan": f"{PLUGIN}/plan/report.rs {PLUGIN}/plan/removals.rs",
    "kubectl-headwater replace": f"{PLUGIN}/replace.rs",
    "kubectl-headwater roll --dry-run": f"{PLUGIN}/roll.rs",
    "kubectl-headwater roll --pause": f"{PLUGIN}/main.rs",
    "kubectl-headwater rollout status": f"{PLUGIN}/rollout/progress.rs",
    "kubectl-headwater status|why-blocked|recovery": f"{PLUGIN}/show/json.rs",
    "kubectl-headwater transfer-leader": f"{PLUGIN}/transfer.rs",
    "kubectl-headwater unowned": f"{PLUGIN}/unowned.rs",
}
# The parts that have a serde type.
TYPED = {
    "headwater backup summary": ("node/backup/src/*.rs", "Summary"),
    "headwater backup prune": ("node/backup/src/*.rs", "Pruned"),
    "headwater backup restore": ("node/backup/src/*.rs", "Restored"),
    "headwater dev remark": (f"{NODE}/dev/manifests.rs", "Remark"),
    "headwater migrate stream": (f"{NODE}/migrate/report.rs", "Report"),
}


def lines(source: Path) -> Iterator[str]:
    for command, path in LITERALS.items():
        keys = re.findall(r'"(\w+)"(?:: |\] = )', rust(source, *path.split()))
        if not keys:
            raise SurfaceError(f"outputs.py finds no JSON in {path}: update its table if the code has moved")
        yield from (f"output {command} key {key}" for key in keys)
    for part, (path, name) in TYPED.items():
        yield from schemas.lines(f"output {part}", Types(rust(source, path)).schema(name), is_input=False)
