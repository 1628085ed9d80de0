"""What running servers show: routes, metrics, logging variables, and JSON that has no serde type.

Every observation waits for a defined cluster state, so the result does not depend on timing or on who leads.
"""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import metrics
import replays
from common import TIMEOUT, SurfaceError, execute, output, rust
from lib.connection import Conn
from lib.ports import free_port
from schemas import shape
from servers import HOST, NotYet, Servers, nats_request, request

STREAM = "/v1/streams/{account}/{name}"


def route_paths(code: str) -> list[str]:
    """Returns the first argument of each `.route(` call, with string constants resolved."""
    constants = dict(re.findall(r'(?:let|const) (\w+)(?:: &str)? = "(/.*)";', code))
    paths = []
    for argument in re.findall(r"\.route\(\s*([^,]+),", code):
        path = argument.split('"')[1] if '"' in argument else f"{{{argument}}}"
        path = re.sub(r"^\{(\w+)\}", lambda match: constants.get(match[1], "?"), path)
        if not path.startswith("/"):
            raise SurfaceError(f"live.py cannot resolve the route {argument}")
        paths.append(path)
    return paths


def populated(value: Any) -> bool:
    """Whether every field shows its type: there is no null and no empty array."""
    if isinstance(value, dict):
        return all(map(populated, value.values()))
    if isinstance(value, list):
        return bool(value) and all(map(populated, value))
    return value is not None


class Probe:
    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.lines: set[str] = set()
        # Observations of what messages.py and metrics.py read from the source, to check those parsers against.
        self.samples: set[str] = set()
        self.metrics: list[metrics.Metric] = []
        ports = servers.start_nodes({"n1": {"HEADWATER_LOG_FORMAT": "json"}, "n2": {"HEADWATER_LOG": "off"}, "n3": {}})
        self.http, self.client = ports["n1"]["http"], ports["n1"]["listen"]
        self.all_http = [own["http"] for own in ports.values()]
        self.operator = servers.start_operator({"RUST_LOG": "off"})

    def call(self, method: str, route: str, body: Any = None, *, name: str = "S", status: int = 200) -> Any:
        path = route.format(account="$G", name=name)
        response, text = request(self.http, method, path, body)
        if response.status == status:
            return json.loads(text)
        transient = response.status in (200, 409, 503) or '"not_found"' in text
        raise (NotYet if transient else SurfaceError)(f"{method} {path} returned {response.status}: {text}")

    def fence(self) -> Any:
        return self.call("POST", "/v1/fence", {"holder": "surface", "ttl_ms": 300_000})

    def change(self, method: str, route: str, name: str = "S", **body: Any) -> Any:
        return self.call(method, route, body | {"fence": self.fence()["number"]}, name=name)

    def ensure_stream(self) -> Any:
        try:
            return self.call("GET", STREAM)
        except NotYet:
            return self.change("PUT", STREAM, config={"name": "S", "num_replicas": 3}, generation=0)

    def record(self, name: str, fetch: Callable[[], Any], ready: Callable[[Any], bool] = populated) -> None:
        def poll() -> Any:
            value = fetch()
            if not ready(value):
                raise NotYet(f"{name} is incomplete: {json.dumps(value)}")
            return value

        self.lines.update(f"json {name} {field}" for field in shape(self.servers.wait(poll)))

    def get(self, route: str, query: str = "", status: int = 200) -> None:
        self.record(f"GET {route}", lambda: self.call("GET", route + query, status=status))

    def post(self, route: str, **body: Any) -> None:
        self.record(f"POST {route}", lambda: self.change("POST", route, **body))

    def sample(self, message: str, fetch: Callable[[], Any]) -> None:
        self.samples.update(f"{message} {field}" for field in shape(self.servers.wait(fetch)))

    def routes(self, program: str, port: int, code: str) -> None:
        self.servers.wait(lambda: request(port, "GET", "/"))
        for path in route_paths(code):
            response, _ = request(port, "OPTIONS", re.sub(r"\{\w+\}", "1", path))
            methods = set(re.findall(r"\w+", response.getheader("Allow", ""))) - {"HEAD"}
            self.lines.update(f"route {program} {method} {path}" for method in methods)

    def monitoring(self) -> None:
        self.sample("admin stream-response", lambda: self.ensure_stream() | {"config": {}})
        for route in ("/livez", "/readyz", "/healthz", "/varz", "/routez"):
            self.get(route)
        self.servers.wait(self.ensure_consumer)
        self.get("/jsz", "?consumers=1&config=1&raft=1")
        self.clients()
        self.sample("admin fence-response", self.fence)
        self.sample("admin recovery-response", self.recovery)
        self.sample("admin restart-check-response", lambda: self.call("GET", "/v1/restart-check"))
        self.sample("admin replace-check-response", lambda: self.call("GET", "/v1/nodes/n2/replace-check"))
        self.sample("admin memory-response", self.memory)
        self.sample("admin nodes-response", lambda: self.call("GET", "/v1/nodes"))
        self.sample("admin topology-response", lambda: self.call("GET", "/v1/topology"))
        self.sample("admin error-response", lambda: self.call("GET", "/no-such-path", status=404))
        self.metrics += metrics.scraped(self.servers.wait(self.leader_metrics))
        self.samples.update(metrics.lines(list(metrics.scraped(request(self.operator, "GET", "/metrics")[1]))))

    def memory(self) -> Any:
        """Both members are maps, whose keys are no part of the interface."""
        return {name: {"*": next(iter(entries.values()))} for name, entries in self.call("GET", "/v1/memory").items()}

    def origins(self) -> None:
        def scrape() -> list[metrics.Metric]:
            text = self.leader_metrics()
            if 'origins_failing{stream="S"' not in text:
                raise NotYet("the leader does not know the source")
            return [metric for metric in metrics.scraped(text) if "_stream_origin" in metric.family]

        config = {"name": "S", "subjects": ["S"], "num_replicas": 3, "sources": [{"name": "absent"}]}
        self.servers.wait(
            lambda: self.change("PUT", STREAM, config=config, generation=self.ensure_stream()["generation"])
        )
        self.metrics = [metric for metric in self.metrics if "_stream_origin" not in metric.family]
        self.metrics += self.servers.wait(scrape)

    def dead_letters(self) -> None:
        def scrape() -> list[metrics.Metric]:
            nats_request(self.client, "$JS.API.CONSUMER.CREATE.S.D", "Nats-Msg-Id: 0", body)
            text = self.leader_metrics()
            if 'dead_letters_held_bytes{stream="S"' not in text:
                raise NotYet("the leader has no consumer with a dead-letter stream")
            return [metric for metric in metrics.scraped(text) if "_dead_letter" in metric.family]

        config = {"durable_name": "D", "ack_policy": "explicit", "metadata": {"headwater.dead_letter_stream": "absent"}}
        body = json.dumps({"stream_name": "S", "config": config})
        self.metrics = [metric for metric in self.metrics if "_dead_letter" not in metric.family]
        self.metrics += self.servers.wait(scrape)

    def last_recovery(self) -> None:
        def scrape() -> list[metrics.Metric]:
            text = request(self.all_http[2], "GET", "/metrics")[1]
            if 'last_recovery_info{stream="S"' not in text:
                raise NotYet("the restarted node has not recovered")
            return [metric for metric in metrics.scraped(text) if "_last_recovery_" in metric.family]

        self.servers.restart("n3")
        self.metrics = [metric for metric in self.metrics if "_last_recovery_" not in metric.family]
        self.metrics += self.servers.wait(scrape)

    def replay_metrics(self) -> None:
        self.metrics = [metric for metric in self.metrics if not replays.is_replay(metric)]
        self.metrics += replays.scrape(self.servers)

    def certificates(self) -> None:
        cert, key = (str(self.servers.directory / name) for name in ("tls.crt", "tls.key"))
        issue = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        subprocess.run([*issue.split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
        ports = self.servers.start_nodes({"tls": {"HEADWATER_TLS_CERT_FILE": cert, "HEADWATER_TLS_KEY_FILE": key}})

        def scrape() -> list[metrics.Metric]:
            text = request(ports["tls"]["http"], "GET", "/metrics")[1]
            if "_certificate_" not in text:
                raise NotYet("the node does not report its certificate")
            return [metric for metric in metrics.scraped(text) if "_certificate_" in metric.family]

        self.metrics += self.servers.wait(scrape)

    def ensure_consumer(self) -> None:
        body = json.dumps({"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}})
        nats_request(self.client, "$JS.API.CONSUMER.CREATE.S.C", "Nats-Msg-Id: 0", body)
        if not self.call("GET", "/jsz")["consumers"]:
            raise NotYet("the node does not have the consumer")

    def leader_metrics(self) -> str:
        for port in self.all_http:
            text = request(port, "GET", "/metrics")[1]
            if 'consumer="C"' in text and "store_free_bytes" in text:
                return text
        raise NotYet("no node reports both consumer lag and free space")

    def clients(self) -> None:
        with Conn((HOST, self.client), handshake=False, timeout=TIMEOUT) as conn:
            conn.op(TIMEOUT)
            self.sample("nats info", lambda: conn.info)
            conn.login({"verbose": False})
            conn.until_pong(TIMEOUT)
            conn.send("SUB a q 1\r\nUNSUB 1 9\r\nPING\r\n")
            conn.until_pong(TIMEOUT)
            for query in ("?subs=1&auth=1", "?subs=detail", "?state=closed"):
                self.get("/connz", query)
            self.get("/subsz", "?subs=1")
            self.get("/accountz")
            self.get("/accountz", "?acc=$G")
            self.get("/accstatz")

    def recovery(self) -> Any:
        report = self.call("GET", "/v1/recovery")
        if report.get("space", {}) is None:
            raise NotYet("the node has not measured its free space, so the store metrics are absent")
        return report

    def jetstream(self) -> None:
        def reply(name: str, subject: str, header: str, *, error: bool) -> None:
            self.record(name, lambda: nats_request(self.client, subject, header), lambda v: ("error" in v) == error)

        for _ in ("original", "duplicate"):
            reply("publish-ack", "S", "Nats-Msg-Id: 1", error=False)
        reply("publish-ack", "S", "Nats-Expected-Stream: other", error=True)
        reply("jetstream-error", "$JS.API.STREAM.DELETE.absent", "Nats-Msg-Id: 2", error=True)

    def cli(self) -> None:
        url, closed = (f"--url=http://{HOST}:{port}" for port in (self.http, free_port()))

        def recovery() -> Any:
            nodes = json.loads(execute("headwater", "recovery", "--json", url, closed).stdout)
            for node in nodes:
                self.samples.update(f"admin recovery-response {field}" for field in shape(node.get("report")))
            return [{key: {} if isinstance(value, dict) else value for key, value in node.items()} for node in nodes]

        self.record("headwater recovery", recovery, lambda nodes: any("error" not in node for node in nodes))

        def nodes() -> Any:
            report = json.loads(output("headwater", "nodes", "--json", url))
            added = {"nodes": [{"memory": node.pop("memory")} for node in report["nodes"]]}
            self.samples.update(f"admin nodes-response {field}" for field in shape(report))
            return added

        self.record("headwater nodes", nodes)
        check = ("headwater", "check", "--json", "--msgs=1", f"--server={HOST}:{self.client}")
        self.record("headwater check", lambda: json.loads(execute(*check).stdout or "null"))

    def changes(self) -> None:
        def delete_stream() -> Any:
            return self.change("DELETE", STREAM, generation=self.ensure_stream()["generation"])

        desired = {"sync_mode": "always", "allow_async_flush": True}
        self.post(f"{STREAM}/durability/step", kind="propose", generation=9, desired=desired)
        self.record(f"DELETE {STREAM}/losses", lambda: self.call("DELETE", f"{STREAM}/losses"))
        self.record(f"DELETE {STREAM}", delete_stream)
        self.post("/v1/leadership/transfer", **{"account": "$G", "from": "n2", "to": "n1"})
        self.post("/v1/maintenance", ttl_ms=0)
        self.sample("admin node-response", lambda: self.change("POST", "/v1/nodes/{name}/leave", "n3"))
        self.servers.stop("n3")
        self.record("DELETE /v1/nodes/{name}", lambda: self.change("DELETE", "/v1/nodes/{name}", "n3"))

    def unhealthy(self) -> None:
        self.servers.stop("n2")
        self.get("/healthz", status=503)
        self.get("/readyz", status=503)

    def logging(self) -> None:
        honored = {
            "env headwater node HEADWATER_LOG_FORMAT": self.servers.log("n1").startswith("{"),
            "env headwater node HEADWATER_LOG": "INFO" not in self.servers.log("n2"),
            "env headwater-operator run RUST_LOG": "INFO" not in self.servers.log("operator"),
        }
        self.lines.update(line for line, seen in honored.items() if seen)

    def observe(self, source: Path) -> None:
        self.routes("headwater", self.http, rust(source, "node/server/src/admin/**/*.rs"))
        self.routes("headwater-operator", self.operator, rust(source, "operator/src/**/http.rs"))
        self.monitoring()
        self.jetstream()
        self.cli()
        self.origins()
        self.dead_letters()
        self.last_recovery()
        self.replay_metrics()
        self.certificates()
        self.changes()
        self.unhealthy()
        self.logging()
