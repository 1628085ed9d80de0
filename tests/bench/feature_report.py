"""Formats the samples of features.py as Markdown tables."""

import statistics
from typing import NamedTuple


class Sample(NamedTuple):
    """One run of one step. Times and bytes are per operation."""

    replicas: float
    operations: float
    wall_us: float
    cpu_us: float
    client_cpu_us: float
    read_bytes: float
    growth_bytes: float
    peak_mib: float
    # Zero if the step does not measure latency.
    p50_ms: float
    p99_ms: float


Steps = dict[str, list[Sample]]
# By server, nats-server first.
Results = dict[str, Steps]
Medians = list[dict[str, Sample]]

COLUMNS = {
    "wall_us": "Wall µs/op",
    "cpu_us": "Server CPU µs/op",
    "client_cpu_us": "Client CPU µs/op",
    "read_bytes": "Bytes read/op",
    "peak_mib": "Peak MiB",
}
# The other steps with the same text before the comma are compared with these.
BASELINES = (
    "fetch, no filter",
    "fetch one batch, no filter",
    "single publish, no consumers",
    "pipelined publish, no consumers",
    "create streams, first tenth",
)


def summarize(samples: list[Sample]) -> Sample:
    medians = Sample(*map(statistics.median, zip(*samples, strict=True)))
    return medians._replace(peak_mib=max(sample.peak_mib for sample in samples))


def cell(medians: Medians, step: str, field: str, baseline: str = "") -> str:
    """Each server's value, divided by its value in the baseline step if one is given."""

    def show(steps: dict[str, Sample]) -> str:
        if step not in steps:
            return "failed"
        value = getattr(steps[step], field) / (getattr(steps[baseline], field) if baseline else 1)
        return f"{value:,.{0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2}f}"

    return " / ".join(map(show, medians))


def speedup(medians: Medians, step: str, field: str = "wall_us") -> str:
    times = [getattr(steps[step], field) for steps in medians if step in steps]
    return f"{times[0] / times[1]:.2f}" if len(times) == 2 else "n/a"


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [head, ["---", *["---:"] * (len(head) - 1)], *rows] if rows else []
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def tables(results: Results) -> str:
    medians = [{step: summarize(samples) for step, samples in steps.items()} for steps in results.values()]
    costs, relative, memory = [], [], []
    for step, sample in {step: sample for steps in medians for step, sample in steps.items()}.items():
        cells = [cell(medians, step, field) for field in COLUMNS]
        costs.append([f"R{sample.replicas:.0f} {step}", f"{sample.operations:,.0f}", speedup(medians, step), *cells])
        for baseline in BASELINES:
            kind, condition = baseline.split(", ")
            if step != baseline and step.startswith(f"{kind}, "):
                relative.append([step, condition, *(cell(medians, step, f, baseline) for f in ("wall_us", "cpu_us"))])
        if step.startswith("publish to "):
            memory.append([step, cell(medians, step, "growth_bytes")])
    parts = [
        f"Cells show {' / '.join(results)}.",
        table(["Step", "Operations", "Speedup", *COLUMNS.values()], costs),
        table(["Step", "Relative to", "Wall time", "Server CPU"], relative),
        table(["Step", "Resident bytes added per message"], memory),
    ]
    return "\n\n".join(filter(None, parts))
