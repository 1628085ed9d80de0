"""Formats the trials of the failover benchmark, and compares them with Headwater's limits."""

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence

from failover_rows import Row
from failover_trial import Trial

Results = Mapping[tuple[Row, str], Sequence[Trial]]
NAMES = {"headwater": "Headwater", "nats-server": "nats-server"}


def duration(seconds: float) -> str:
    return f"{seconds:.2f}" if math.isfinite(seconds) else "whole fault"


def summary(trial: Trial) -> str:
    parts = [*trial.notes, f"FAILED: {trial.problem}"] if trial.problem else trial.notes
    if trial.seconds is not None:
        counts = f"{trial.sent} publishes, {trial.errors} errors, {trial.unanswered} without an answer"
        parts = [duration(trial.seconds) + (" s" if math.isfinite(trial.seconds) else ""), counts, *parts]
    return "; ".join(parts)


def misses_limit(row: Row, trials: Sequence[Trial]) -> bool:
    return any(trial.problem or trial.seconds is None or trial.seconds > row.limit_seconds for trial in trials)


def table(results: Results) -> Iterator[str]:
    yield "| Fault | Server | Median, s | Maximum, s | Limit, s | Publishes | Error or 503 | No answer | Stored once |"
    yield "|---|---|--:|--:|--:|--:|--:|--:|---|"
    for (row, server), trials in results.items():
        limit = f"{row.limit_seconds:g}" + (" **missed**" if misses_limit(row, trials) else "")
        times = [trial.seconds for trial in trials if trial.seconds is not None]
        counts = [(trial.sent, trial.errors, trial.unanswered) for trial in trials if trial.seconds is not None]
        cells = [
            row.title,
            NAMES[server],
            *((duration(statistics.median(times)), duration(max(times))) if times else ("-", "-")),
            limit if server == "headwater" else "",
            *([f"{statistics.median(column):,.0f}" for column in zip(*counts, strict=True)] or ["-"] * 3),
            "see below" if any(trial.problem for trial in trials) else "yes",
        ]
        yield f"| {' | '.join(cells)} |"


def remarks(results: Results) -> Iterator[str]:
    for (row, server), trials in results.items():
        for number, trial in enumerate(trials, 1):
            for remark in [*trial.notes, *trial.problem.splitlines()[:1]]:
                yield f"- {row.title}, {NAMES[server]}, round {number}: {remark}"
