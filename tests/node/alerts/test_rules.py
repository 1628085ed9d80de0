"""Every alert is silent on healthy series and fires on faulty ones, and the binaries export those series."""

import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

import metrics
import yaml
from common import ROOT, rust
from servers import NotYet, Servers, nats_request, request

RULES = ROOT / "charts/headwater-operator/files/alerts.yaml"
CASES = yaml.safe_load(Path(__file__).with_name("cases.yaml").read_text())
STEP = 15


def parse(series: str) -> tuple[str, dict[str, str]]:
    return series.partition("{")[0], dict(re.findall(r'(\w+)="([^"]*)"', series))


def promtool_test(case: dict[str, Any]) -> dict[str, Any]:
    """The series are healthy for as long as the alert may take, and then faulty."""
    steps, inputs = case["within"] // STEP, []
    for series, values in case["series"].items():
        name, labels = parse(series)
        labels |= {"namespace": "n", "streamcluster": "c"}
        selector = ",".join(f'{label}="{value}"' for label, value in labels.items())
        expanded = (f"{value}{'+0' if isinstance(value, int) else ''}x{steps}" for value in values)
        inputs.append({"series": f"{name}{{{selector}}}", "values": " ".join(expanded)})
    alert = f'alertname="{case["alert"]}"'
    silent = {"expr": f"ALERTS{{{alert}}}", "eval_time": f"{steps * STEP}s", "exp_samples": []}
    never_fired = silent | {"expr": f'max_over_time(ALERTS{{{alert},alertstate="firing"}}[{steps * STEP}s])'}
    firing = {
        "expr": f'count(ALERTS{{{alert},alertstate="firing"}})',
        "eval_time": f"{(2 * steps + 1) * STEP}s",
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    return {"interval": f"{STEP}s", "input_series": inputs, "promql_expr_test": [silent, never_fired, firing]}


def peer_tls(directory: Path) -> dict[str, str]:
    """The variables of a node with a certificate, which is its own CA."""
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=peer -keyout peer.key -out peer.crt"
    command += " -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:peer.headwater.internal"
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    files = {"CERT": "peer.crt", "KEY": "peer.key", "CA": "peer.crt"}
    return {f"HEADWATER_CLUSTER_TLS_{kind}_FILE": str(directory / file) for kind, file in files.items()}


def node_series() -> list[tuple[str, dict[str, str]]]:
    with Servers() as servers:
        ports = servers.start_nodes({"n1": peer_tls(servers.directory)})["n1"]
        metadata = {"headwater.dead_letter_stream": "absent"}
        consumer = {"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit", "metadata": metadata}}

        def scrape() -> str:
            nats_request(ports["listen"], "$JS.API.STREAM.CREATE.S", "A: b", '{"name": "S"}')
            nats_request(ports["listen"], "$JS.API.CONSUMER.CREATE.S.C", "A: b", json.dumps(consumer))
            text = request(ports["http"], "GET", "/metrics")[1]
            if 'consumer="C"' not in text or "store_low" not in text:
                raise NotYet("the node does not report its consumer and its store")
            return text

        return [parse(line.split()[0]) for line in servers.wait(scrape).splitlines()]


class Rules(unittest.TestCase):
    def test_every_alert_fires_on_its_fault_and_not_before(self) -> None:
        shipped = {rule["alert"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]}
        self.assertEqual(shipped, {case["alert"] for case in CASES})
        tests = {"rule_files": [str(RULES)], "evaluation_interval": f"{STEP}s", "tests": [*map(promtool_test, CASES)]}
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump(tests, file)
            file.flush()
            result = subprocess.run(["promtool", "test", "rules", file.name], capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_the_series_of_the_cases_are_exported(self) -> None:
        """The operator's series need Kubernetes, so they are read from its source. The apiserver tier scrapes them."""
        exported = node_series()
        operator = {metric.name: metric.labels for metric in metrics.of_operator(ROOT)}
        sources = ("operator/src/telemetry/*.rs", "node/admin/src/conditions.rs", "operator/plan/src/cluster/stop.rs")
        words = set(re.findall(r"\w+", rust(ROOT, *sources)))
        words |= {yaml.safe_load(crd.read_text())["metadata"]["name"] for crd in (ROOT / "crds/yaml").glob("*.yaml")}
        for name, labels in (parse(series) for case in CASES for series in case["series"]):
            labels.pop("pod", None)
            if name in operator:
                self.assertEqual(set(labels), operator[name], name)
                self.assertLessEqual(set(labels.values()), words, name)
            elif name != "up":
                self.assertTrue((name, labels) in exported, f"no node exports {name}{labels}")
