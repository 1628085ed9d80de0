"""Formats what the nats.go programs saw in the failover benchmark, and compares it with Headwater's limit."""

import statistics
from collections.abc import Iterator, Mapping, Sequence

from failover_app_rows import LIMIT_SECONDS, PROGRAMS, AppFault, AppRow
from failover_app_trial import Outcome
from failover_report import NAMES, duration

# The trials of each fault and server. A trial has an outcome for each program.
AppResults = Mapping[tuple[AppFault, str], Sequence[Mapping[str, Outcome]]]


def _outcomes(results: AppResults, row: AppRow, server: str) -> list[Outcome]:
    return [trial[row.program] for trial in results.get((row.fault, server), [])]


def summary(trial: Mapping[str, Outcome]) -> str:
    pauses = [f"{name} {duration(outcome.pause)}" for name, outcome in trial.items() if outcome.pause is not None]
    return ", ".join(pauses) or f"FAILED: {next(iter(trial.values())).problem}"


def misses_limit(results: AppResults, row: AppRow) -> bool:
    return any(
        outcome.problem
        or outcome.pause is None
        or outcome.pause > LIMIT_SECONDS
        or (row.fault.is_planned and outcome.errors)
        for outcome in _outcomes(results, row, "headwater")
    )


def _cells(outcomes: Sequence[Outcome]) -> list[str]:
    pauses = [outcome.pause for outcome in outcomes if outcome.pause is not None]
    delays = [outcome.delay for outcome in outcomes if outcome.delay is not None]
    repeats = [outcome.repeated for outcome in outcomes if outcome.repeated is not None]
    return [
        duration(statistics.median(pauses)) if pauses else "-",
        duration(max(pauses)) if pauses else "-",
        str(max(sum(outcome.errors.values()) for outcome in outcomes)) if pauses else "-",
        duration(max(delays)) if delays else "-",
        str(max(repeats, default="-")),
        "see below" if any(outcome.problem for outcome in outcomes) else "passed",
    ]


def table(results: AppResults, rows: Sequence[AppRow], servers: Sequence[str]) -> Iterator[str]:
    yield f"nats.go with default settings: {' / '.join(NAMES[server] for server in servers)}."
    yield "Errors, delays and repeated deliveries are those of the worst round."
    yield ""
    yield (
        "| Fault | Program | Longest pause: median, s | Maximum, s | Errors | Longest delay, s | Delivered twice"
        " | Audit | Headwater's limit |"
    )
    yield "|---|---|--:|--:|--:|--:|--:|---|---|"
    for row in rows:
        columns = zip(*(_cells(_outcomes(results, row, server)) for server in servers), strict=True)
        cells = ["" if set(column) == {"-"} else " / ".join(column) for column in columns]
        limit = f"{LIMIT_SECONDS:g} s" + (", no error" if row.fault.is_planned else "")
        verdict = " **missed**" if misses_limit(results, row) else ""
        yield f"| {' | '.join([row.fault.title, PROGRAMS[row.program], *cells, limit + verdict])} |"


def remarks(results: AppResults, rows: Sequence[AppRow], servers: Sequence[str]) -> Iterator[str]:
    for row in rows:
        for server in servers:
            for number, outcome in enumerate(_outcomes(results, row, server), 1):
                parts = [f"FAILED: {line}" for line in outcome.problem.splitlines()[:1]]
                parts += [f"error `{text}` ({count})" for text, count in outcome.errors.items()]
                parts += [f"notice `{text}` ({count})" for text, count in outcome.notices.items()]
                if parts:
                    yield f"- {row.name}, {NAMES[server]}, round {number}: {'; '.join(parts)}"
