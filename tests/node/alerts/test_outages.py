"""A real Prometheus, with the chart's rules and scrape interval, watches real nodes fail."""

import json
import os
import time
import unittest
from contextlib import ExitStack
from typing import Any
from urllib.parse import quote

import yaml
from common import ROOT
from lib.ports import free_port
from lib.processes import Process
from servers import HOST, NotYet, Servers, nats_request, request

CHART = ROOT / "charts/headwater-operator"


def require(condition: object, what: object) -> None:
    if not condition:
        raise NotYet(str(what))


class Cluster(Servers):
    """Nodes with one stream, S."""

    def create(self, nodes: int, replicas: int) -> None:
        self.faults = self.directory / "faults"
        self.ports = self.start_nodes({f"n{n}": {"HEADWATER_DISK_FAULTS": str(self.faults)} for n in range(nodes)})
        self.arguments: dict[str, Any] = {name: process.args for name, process in self.running.items()}
        self.wait(lambda: self.api("STREAM.CREATE.S", name="S", num_replicas=replicas))

    def api(self, subject: str, **body: object) -> None:
        reply = nats_request(self.ports["n0"]["listen"], f"$JS.API.{subject}", "A: b", json.dumps(body))
        require("error" not in reply, reply)

    def leader(self, stream: str) -> str:
        for name, ports in self.ports.items():
            groups = json.loads(request(ports["http"], "GET", "/v1/recovery")[1])["groups"]
            if any(group["stream"] == stream and group["leader"] == name for group in groups):
                return name
        raise NotYet(f"{stream!r} has no leader")

    def leader_of_everything(self) -> str:
        leader = self.leader("")
        if self.leader("S") != leader:
            self.api("STREAM.LEADER.STEPDOWN.S", placement={"preferred": leader})
            raise NotYet("the stream has another leader than the catalog")
        return leader

    def restart(self, name: str) -> None:
        self.start(name, "headwater", self.arguments[name][1:], {"HEADWATER_PARENT": str(os.getpid())})

    def corrupt(self, name: str) -> None:
        self.stop(name)
        (self.directory / name / "meta/checkpoint").write_bytes(b"garbage" * 20)
        self.restart(name)

    def fail_fsync(self) -> None:
        self.faults.write_text("sync wal/ fail EIO\n")

        def write() -> None:
            if self.running["n0"].poll() is None:
                try:
                    self.api("STREAM.UPDATE.S", name="S", description=str(time.monotonic()))
                except NotYet, OSError:
                    self.running["n0"].wait(60)
                else:
                    raise NotYet("the WAL still works")

        self.wait(write)
        self.restart("n0")


class Prometheus(Servers):
    def scrape(self, clusters: dict[str, Cluster]) -> None:
        interval = yaml.safe_load((CHART / "values.yaml").read_text())["monitoring"]["monitors"]["interval"]
        # The labels are those that the chart's PodMonitor produces.
        targets = [
            {"targets": [f"{HOST}:{ports['http']}"], "labels": {"namespace": "n", "streamcluster": name, "pod": pod}}
            for name, cluster in clusters.items()
            for pod, ports in cluster.ports.items()
        ]
        job = {"job_name": "nodes", "scrape_interval": interval, "static_configs": targets}
        config = {"rule_files": [str(CHART / "files/alerts.yaml")], "scrape_configs": [job]}
        (self.directory / "prometheus.yml").write_text(json.dumps(config))
        self.http = free_port()
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        command.append(f"--web.listen-address={HOST}:{self.http}")
        process = Process(command, self.directory / "prometheus.log", cwd=self.directory)
        self.running["prometheus"] = self.enter_context(process)
        self.wait(lambda: require(len(self.query("up == 1")) == len(targets), "not every node was scraped"))

    def query(self, expression: str) -> list[dict[str, str]]:
        response, text = request(self.http, "GET", f"/api/v1/query?query={quote(expression)}")
        require(response.status == 200, text)
        return [sample["metric"] for sample in json.loads(text)["data"]["result"]]

    def critical(self) -> set[tuple[str, str]]:
        alerts = self.query('ALERTS{severity="critical",alertstate="firing"}')
        return {(alert["streamcluster"], alert["alertname"]) for alert in alerts}


class Outages(unittest.TestCase):
    def test_each_outage_raises_its_critical_alert_within_a_minute(self) -> None:
        sizes = {"minority": (3, 3), "dead": (3, 3), "fsync": (1, 1), "repaired": (3, 3), "corrupt": (3, 1)}
        expected = {
            ("minority", "HeadwaterCatalogueWithoutLeader"),
            ("minority", "HeadwaterStreamWithoutLeader"),
            ("dead", "HeadwaterClusterDown"),
            ("fsync", "HeadwaterLogFailed"),
            ("repaired", "HeadwaterLogFailed"),
            ("corrupt", "HeadwaterStoreCorrupt"),
        }
        with ExitStack() as stack:
            clusters = {name: stack.enter_context(Cluster()) for name in sizes}
            for name, cluster in clusters.items():
                cluster.create(*sizes[name])
            prometheus = stack.enter_context(Prometheus())
            prometheus.scrape(clusters)
            self.assertEqual(prometheus.critical(), set())

            minority, dead, fsync, repaired, corrupt = clusters.values()
            fsync.fail_fsync()
            repaired.corrupt("n0")
            corrupt.corrupt(corrupt.wait(lambda: corrupt.leader("S")))
            survivor = minority.wait(minority.leader_of_everything)
            begun = time.monotonic()
            for name in minority.ports.keys() - {survivor}:
                minority.stop(name)
            for name in dead.ports:
                dead.stop(name)

            fired: dict[tuple[str, str], int] = {}
            while not expected <= fired.keys() and (elapsed := time.monotonic() - begun) < 60:
                fired = dict.fromkeys(prometheus.critical(), round(elapsed)) | fired
                time.sleep(0.5)
            print(f"seconds until firing: {fired}")
            self.assertEqual(set(fired), expected)
