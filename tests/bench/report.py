"""The raw figures of a benchmark, and the Markdown tables that summarize them."""

import math
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

type Row = tuple[str, ...]
type Figures = dict[str, float]
# The runs of one row, for each server or setting that it compares.
type Sides = dict[str, list[Figures]]
type Pick = Callable[[Sequence[float]], float]
type Column = Callable[[Sides], str]


@dataclass
class Results:
    runs: list[tuple[Row, str, Figures]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def add(self, row: Row, side: str, **figures: float) -> None:
        self.runs.append((row, side, figures))

    def rows(self, kind: str) -> dict[Row, Sides]:
        """The rows whose first label is `kind`, without it. Headwater comes after what it is compared with."""
        runs = [run for run in self.runs if run[0][0] == kind]
        sides = sorted(dict.fromkeys(side for _, side, _ in runs), key=lambda side: side == "headwater")
        rows: dict[Row, Sides] = {}
        for row, side, figures in runs:
            rows.setdefault(row[1:], {side: [] for side in sides})[side].append(figures)
        return rows


def number(value: float) -> str:
    """Only a failover that outlasts its fault takes infinitely long."""
    digits = 0 if abs(value) >= 100 or isinstance(value, int) else 1 if abs(value) >= 10 else 2
    return f"{value:,.{digits}f}" if math.isfinite(value) else "whole fault"


def spread(values: Sequence[float]) -> float:
    """Half the range, in percent of the median."""
    return (max(values) - min(values)) / (statistics.median(values) or math.inf) * 50


def summary(values: Sequence[float], with_spread: bool = False, pick: Pick = statistics.median) -> str:
    if not values:
        return "-"
    has_spread = with_spread and len(values) > 1 and math.isfinite(max(values))
    return number(pick(values)) + (f"±{spread(values):.0f}%" if has_spread else "")


def median(runs: Sequence[Figures], name: str) -> float:
    return statistics.median(run[name] for run in runs)


def each(name: str, with_spread: bool = False, pick: Pick = statistics.median) -> Column:
    """The median of a figure for every side, or what `pick` chooses from its runs."""
    return lambda sides: " / ".join(summary([run[name] for run in runs], with_spread, pick) for runs in sides.values())


def ratio(sides: Sides) -> str:
    """The second side's rate, divided by the first's."""
    rates = [median(runs, "rate") for runs in sides.values() if runs]
    return f"{rates[1] / rates[0]:.2f}" if len(rates) > 1 else "-"


THROUGHPUT = {"Per second": each("rate", True), "Ratio": ratio, "CPU µs": each("cpu_us")}
LATENCY = {"p50 ms": each("p50_ms"), "p99 ms": each("p99_ms", True)}


def table(head: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    """The first `labels` columns are text, and the others numbers."""
    lines = [f"| {' | '.join(cells)} |" for cells in (head, *rows)]
    return "\n".join([lines[0], "|" + "---|" * labels + "--:|" * (len(head) - labels), *lines[1:]])


def captioned(rows: Mapping[Row, Sides], text: str, note: str = "") -> str:
    """Says below a table how many runs a figure rests on. Without rows, there is no table."""
    counts = sorted({len(runs) for sides in rows.values() for runs in sides.values() if runs})
    if not counts:
        return ""
    if not (several := " or ".join(str(count) for count in counts if count > 1)):
        return f"{text}\n\n{note}Each figure is from one run."
    return f"{text}\n\n{note}Medians are of {several} runs." + " A row without ± has one run." * (1 in counts)


def compared(rows: Mapping[Row, Sides], labels: Sequence[str], columns: Mapping[str, Column]) -> str:
    cells = ([*row, *(column(sides) for column in columns.values())] for row, sides in rows.items())
    names = list(next(iter(rows.values()), {}))
    note = f"Cells show {' / '.join(names).replace('headwater', 'Headwater')}. " if len(names) > 1 else ""
    return captioned(rows, table([*labels, *columns], cells, len(labels)), note)
