"""Extracts the public surface of a source tree and its binaries."""

from dataclasses import dataclass
from pathlib import Path

import cli
import messages
import metrics
import outputs
import schemas
import yaml
from common import SurfaceError, output
from live import Probe
from servers import Servers


@dataclass
class Surface:
    lines: set[str]
    commands: list[cli.Command]
    config_keys: list[str]
    crds: list[schemas.Schema]
    metrics: list[metrics.Metric]
    errors: list[str]  # If there are any, `lines` may be incomplete.


def extract(source: Path) -> Surface:
    commands = [command for program in cli.PROGRAMS for command in cli.commands(program)]
    keys = cli.config_keys()
    crds = [crd["spec"] for crd in yaml.safe_load_all(output("headwater-operator", "crds")) if crd]
    lines = {*messages.lines(source), *schemas.chart_lines(source), *(f"config {key}" for key in keys)}
    lines.update(*map(cli.lines, commands), *map(schemas.crd_lines, crds))
    lines.update(cli.nats_server_flags(source), outputs.lines(source))
    errors = []
    with Servers() as servers:
        probe = Probe(servers)
        try:
            probe.observe(source)
        except SurfaceError as error:
            errors.append(f"the live probe stopped early: {error}")
    families = [*probe.metrics, *metrics.of_operator(source)]
    lines.update(probe.lines, metrics.lines(families))
    errors += (f"served by the binary but not found in the source: {line}" for line in sorted(probe.samples - lines))
    return Surface(lines, commands, keys, crds, families, errors)
