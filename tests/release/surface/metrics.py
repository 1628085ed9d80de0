"""Metric names, types, labels and help texts."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from common import SurfaceError, rust


@dataclass
class Metric:
    family: str
    type: str
    labels: set[str]
    help: str

    @property
    def name(self) -> str:
        return self.family + ("_total" if self.type == "counter" else "")


def scraped(text: str) -> Iterator[Metric]:
    for family, about, kind in re.findall(r"^# HELP (\w+) (.*)\n# TYPE \1 (\w+)", text, re.M):
        samples = re.findall(rf"^{family}(?:_total|_count)?\{{(.*)\}}", text, re.M)
        yield Metric(family, kind, set(re.findall(r'(\w+)="', ",".join(samples))), about)


def of_operator(source: Path) -> Iterator[Metric]:
    """Reads the source, because most families have no samples until the operator reconciles against Kubernetes."""
    code = rust(source, "operator/src/**/metrics.rs", "operator/src/**/census.rs", "operator/src/telemetry/backups.rs")
    structs = dict(re.findall(r"struct (\w+) \{(.*?)\}", code, re.S))
    call = r'registry\.register\w*\(\s*"(\w+)",\s*"(.*)",\s*(?:Unit::(\w+),\s*)?(?:self\.)?(\w+)'
    calls = re.findall(call, code)
    if len(calls) != code.count("registry.register"):
        raise SurfaceError("metrics.py cannot parse one of the operator's registry.register calls")
    for name, about, unit, field in calls:
        declared = re.search(rf"\b{field}: (?:Family<(\w+), )?(Counter|Gauge|Histogram)", code)
        if not declared:
            raise SurfaceError(f"metrics.py cannot find the type of the operator's metric {name}")
        labels = set(re.findall(r"(\w+): ", structs[declared[1]])) if declared[1] else set()
        yield Metric(f"headwater_operator_{name}_{unit.lower()}".rstrip("_"), declared[2].lower(), labels, about)


def lines(metrics: list[Metric]) -> Iterator[str]:
    for metric in metrics:
        yield f"metric {metric.name} {metric.type}"
        yield from (f"metric {metric.name} label {label}" for label in metric.labels)
