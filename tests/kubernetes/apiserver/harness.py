"""Processes and clients of the API-server tier: a control plane, three nodes, the operator, and kubectl.

Everything lives in one temporary directory and ends with `World.close()`, also after a failure or Ctrl-C.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

from lib.kube import TIMEOUT, get, kubectl
from lib.ports import free_port
from lib.processes import Process, node_command
from lib.programs import ROOT, tools_path
from lib.tier import say
from lib.timings import cpu_seconds
from lib.waiting import Failed, expect, wait_until

HERE = Path(__file__).resolve().parent
# Seconds to wait where the operator must react to an event, and not only at its next resync, which comes every 20 s.
BEFORE_RESYNC = 15


class Node:
    """One `headwater node` process; its ports and its store stay the same over restarts."""

    def __init__(self, world, name, host="127.0.0.1", http=None):
        self.world, self.name, self.host = world, name, host
        self.listen, self.cluster, port = (free_port() for _ in range(3))
        self.http = http or port
        self.store = world.dir / "store" / name
        self.process = None

    def start(self, *flags, alone=False):
        self.store.mkdir(parents=True, exist_ok=True)
        peers = {node.name: f"127.0.0.1:{node.cluster}" for node in ([self] if alone else self.world.nodes)}
        command = node_command(self.world.node_binary, self.name, self.store, f"127.0.0.1:{self.listen}", f"{self.host}:{self.http}",
                               f"127.0.0.1:{self.cluster}", peers)
        self.process = self.world.spawn(self.name, [*command, "--admin-token-file", self.world.token_file, *flags])

    def url(self, path=""):
        return f"http://{self.host}:{self.http}{path}"

    def get(self, path):
        """The JSON answer of the admin API, or None when there is none."""
        request = urllib.request.Request(self.url(path), headers={"Authorization": f"Bearer {self.world.token}"})
        try:
            with urllib.request.urlopen(request, timeout=3) as answer:
                return json.load(answer)
        except (urllib.error.URLError, OSError, ValueError):
            return None

    def post(self, path, body):
        """Status and JSON of a change through the admin API."""
        request = urllib.request.Request(self.url(path), json.dumps(body).encode(), {
            "Authorization": f"Bearer {self.world.token}", "Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return answer.status, json.loads(answer.read() or "null")
        except urllib.error.HTTPError as refused:
            return refused.code, json.loads(refused.read() or "null")

    def serving(self):
        try:
            with urllib.request.urlopen(self.url("/readyz"), timeout=2) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            return False


class World:
    """Everything that a run starts."""

    def __init__(self, keep=False):
        self.keep = keep
        self.dir = Path(tempfile.mkdtemp(prefix="headwater-apiserver-"))
        (self.dir / "log").mkdir()
        self.refusing_port = free_port()
        os.environ["PATH"] = tools_path() + ":" + os.environ["PATH"]
        target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug"
        self.node_binary = os.environ.get("HEADWATER_BIN", str(target / "headwater"))
        self.operator_binary = os.environ.get("OPERATOR_BIN", str(target / "headwater-operator"))
        # kubectl finds its plugins there.
        os.environ["PATH"] += f":{Path(self.operator_binary).parent}"
        self.token = "apiserver-tier-token"
        self.token_file = self.dir / "admin-token"
        self.token_file.write_text(self.token)
        self.nodes, self.operators, self.control_plane = [], [], False
        self.operator_kubeconfig = None
        self.operator = None  # the one that leads, as far as the cases know

    def missing(self):
        """What this tier needs and does not find."""
        tools = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm", "nats", "openssl"]
        absent = [f"{tool} (tests/tools/install all)" for tool in tools if not shutil.which(tool)]
        for binary, package in ((self.node_binary, "headwater"), (self.operator_binary, "headwater-operator")):
            if not os.access(binary, os.X_OK):
                absent.append(f"{binary} (cargo build -p {package})")
        if not shutil.which("kubectl-headwater"):
            absent.append("kubectl-headwater, beside the operator (cargo build -p kubectl-headwater)")
        return absent

    def spawn(self, name, command, env=None):
        return Process(command, self.dir / "log" / name, {**os.environ, **(env or {})}, own_session=True)

    def start_control_plane(self):
        begun = time.monotonic()
        self.control_plane = True
        ports = [str(free_port()) for _ in range(3)]
        up = subprocess.run([HERE / "control-plane", "up", self.dir / "kube", *ports], capture_output=True, text=True)
        if up.returncode:
            raise Failed("the control plane did not start: " + up.stderr)
        os.environ["KUBECONFIG"] = up.stdout.strip()
        os.environ["KUBECACHEDIR"] = str(self.dir / "kubecache")
        return time.monotonic() - begun

    def start_nodes(self, count=3):
        self.nodes = [Node(self, f"node-{n}") for n in range(count)]
        for node in self.nodes:
            node.start()
        wait_until(TIMEOUT, "all nodes serve", lambda: all(node.serving() for node in self.nodes))

    def grant_operator(self):
        """Gives the operator the rights that its chart grants, and no more: a service account's kubeconfig."""
        chart = ROOT / "charts/headwater-operator"
        rendered = helm_template(chart, "default", "serviceaccount.yaml", "rbac-cluster.yaml", "lease-role.yaml")
        kubectl("apply", "-n", "default", "-f", "-", stdin=rendered)
        accounts = [each["metadata"]["name"] for each in get("serviceaccount", "")["items"]]
        account = next(name for name in accounts if "headwater-operator" in name)
        token = kubectl("create", "token", account, "-n", "default", "--duration=2h")[0].strip()
        config = json.loads(kubectl("config", "view", "--raw", "-o", "json")[0])
        config["users"] = [{"name": "operator", "user": {"token": token}}]
        config["contexts"][0]["context"]["user"] = "operator"
        self.operator_kubeconfig = self.dir / "operator.kubeconfig"
        self.operator_kubeconfig.write_text(json.dumps(config))

    def start_operator(self, *flags, lease_namespace="default"):
        port = free_port()
        operator = self.spawn(
            f"operator-{len(self.operators)}",
            [self.operator_binary, "run", "--http", f"127.0.0.1:{port}", "--lease-namespace", lease_namespace, *flags],
            env={"RUST_LOG": os.environ.get("RUST_LOG", "info"), "KUBECONFIG": str(self.operator_kubeconfig)})
        operator.port = port
        self.operators.append(operator)
        return operator

    def cpu_seconds(self):
        """CPU time so far of this run, its control plane, its nodes and its operators."""
        children = [*self.operators, *(node.process for node in self.nodes if node.process)]
        daemons = [int(file.read_text()) for file in self.dir.glob("kube/pid/*")]
        return cpu_seconds([*daemons, *(process.pid for process in children if process.running())])

    def signal_api_server(self, number):
        os.kill(int((self.dir / "kube/pid/kube-apiserver").read_text()), number)

    @staticmethod
    def http(port, path):
        """Text that a loopback HTTP server answers, empty when it does not."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=3) as answer:
                return answer.read().decode()
        except (urllib.error.URLError, OSError):
            return ""

    def close(self):
        for process in [*self.operators, *(node.process for node in self.nodes if node.process)]:
            if process.running():
                process.kill()
        if self.control_plane:
            if self.keep:
                shutil.copytree(self.dir / "kube" / "log", self.dir / "log" / "kube", dirs_exist_ok=True)
            subprocess.run([HERE / "control-plane", "down", self.dir / "kube"], check=False)
        if self.keep:
            say(f"logs kept in {self.dir}/log")
        else:
            shutil.rmtree(self.dir, ignore_errors=True)


def helm_template(chart, namespace, *templates, values=()):
    """What a chart renders; with `templates`, only those of its files."""
    show = [flag for name in templates for flag in ("--show-only", f"templates/{name}")]
    values = [flag for value in values for flag in ("--set", value)]
    run = subprocess.run(["helm", "template", "test", chart, "--namespace", namespace, "--kube-version", "1.36.0", *show, *values],
                         capture_output=True, text=True)
    expect(not run.returncode, f"helm template {chart.name}: {run.stderr.strip()}")
    return run.stdout


def apply(manifest, ok=True, server_side=False):
    """Applies one manifest (a dict, or YAML text) with strict validation."""
    text = manifest if isinstance(manifest, str) else json.dumps(manifest)
    flags = ["--server-side"] if server_side else []
    return kubectl("apply", *flags, "--validate=strict", "-f", "-", stdin=text, ok=ok)


def with_ports(yaml_text, ports):
    """Replaces the loopback ports of an example, in order of first appearance, by `ports`."""
    seen = []
    for port in re.findall(r"(?:127\.0\.0\.1|localhost):(\d+)", yaml_text):
        if port not in seen:
            seen.append(port)
    if len(seen) != len(ports):
        raise Failed(f"the example names {len(seen)} loopback ports, expected {len(ports)}")
    mapping = dict(zip(seen, map(str, ports)))
    return re.sub(r"((?:127\.0\.0\.1|localhost):)(\d+)", lambda m: m.group(1) + mapping[m.group(2)], yaml_text)
