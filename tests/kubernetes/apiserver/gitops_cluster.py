"""A namespace for the objects of examples/gitops.yaml. This module does the kubelet's part for its three pods."""

import contextlib
import copy
import functools
import ipaddress
import itertools
import json
import os
import subprocess
import threading
import time
from typing import Any

import argocd
from harness import Node, World
from kubelet import run_job
from lib import s3
from lib.kube import TIMEOUT, get, kubectl
from lib.programs import ROOT
from lib.waiting import Failed, expect, wait_until
from users_cluster import secret

EXAMPLE = ROOT / "examples/gitops.yaml"
OBJECTS = {
    "StreamCluster": "headwater",
    "Restore": "bootstrap",
    "Backup": "nightly",
    "Account": "shop",
    "Stream": "sales",
    "Consumer": "shipping",
    "KeyValue": "carts",
    "ObjectStore": "invoices",
    "User": "shop",
}
_BLOCKS = itertools.count(20)


class Site:
    def __init__(self, world: World, space: str, s3_port: int) -> None:
        self.world, self.space, self.endpoint = world, space, f"http://127.0.0.1:{s3_port}"
        self.nodes: list[Any] = []
        self.closed = threading.Event()
        kubectl("create", "namespace", space)
        self.put_secret("headwater-admin", {"token": world.token})
        self.put_secret("s3", s3.KEYS)

    def kubectl(self, *args: object, stdin: str | None = None) -> str:
        return kubectl("-n", self.space, *args, stdin=stdin)[0]

    def put_secret(self, name: str, data: dict[str, str]) -> None:
        self.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})

    def put(self, manifest: Any) -> None:
        self.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))

    def apply(self, *kinds: str) -> None:
        """Applies the example's objects of these kinds, in this order."""
        texts = EXAMPLE.read_text().split("---\n")
        chosen = [text for kind in kinds for text in texts if f"\nkind: {kind}\n" in text]
        self.kubectl("apply", "--validate=strict", "-f", "-", stdin="---\n".join(chosen))

    def delete(self, *kinds: str) -> None:
        self.kubectl("delete", *(f"{kind.lower()}s.headwater.dev/{OBJECTS[kind]}" for kind in kinds))

    def poke(self, *kinds: str) -> None:
        """Triggers a reconcile before the next resync."""
        names = (f"{kind.lower()}s.headwater.dev/{OBJECTS[kind]}" for kind in kinds)
        self.kubectl("annotate", "--overwrite", *names, f"poke={time.time()}")

    def start_pods(self) -> None:
        pod = wait_until(TIMEOUT, "the last pod exists", lambda: get("pod", "headwater-2", self.space))
        sources = [each for volume in pod["spec"]["volumes"] for each in volume.get("projected", {}).get("sources", [])]
        self.mounted = next(each["secret"]["name"] for each in sources if "auth.toml" in json.dumps(each))
        peers = copy.copy(self.world)
        peers.dir = self.world.dir / self.space
        (peers.dir / "log").mkdir(parents=True)
        self.auth_file = peers.dir / "auth.toml"
        # The admin port is fixed, so each node of each test process has its own address.
        hosts = [str(ipaddress.ip_address(f"127.{next(_BLOCKS)}.0.1") + os.getpid() % 65000) for _ in range(3)]
        self.nodes = peers.nodes = [Node(peers, f"headwater-{n}", host=host, http=8222) for n, host in enumerate(hosts)]
        wait_until(TIMEOUT, "the auth file exists", self._deliver)
        threading.Thread(target=self._keep_delivering, daemon=True).start()
        for node in self.nodes:
            node.start(f"--auth-file={self.auth_file}")
            conditions = [{"type": kind, "status": "True"} for kind in ("PodScheduled", "Ready")]
            status = {"phase": "Running", "podIP": node.host, "podIPs": [{"ip": node.host}], "conditions": conditions}
            wait_until(TIMEOUT, "the pod exists", functools.partial(get, "pod", node.name, self.space))
            patch = json.dumps({"status": status})
            self.kubectl("patch", "pod", node.name, "--subresource=status", "--type=merge", "-p", patch)
        self.becomes("StreamCluster", "Healthy")

    def _deliver(self) -> bool:
        text = secret(self.mounted, self.space).get("auth.toml")
        if text and not (self.auth_file.exists() and self.auth_file.read_text() == text):
            self.auth_file.with_suffix(".new").write_text(text)
            self.auth_file.with_suffix(".new").replace(self.auth_file)
        return bool(text)

    def _keep_delivering(self) -> None:
        while not self.closed.wait(0.2):
            with contextlib.suppress(Failed):
                self._deliver()

    def becomes(self, kind: str, start: str, *texts: str) -> Any:
        return argocd.becomes(kind, OBJECTS[kind], start, *texts, space=self.space)

    def all_become_healthy(self) -> None:
        for kind in OBJECTS:
            self.becomes(kind, "Healthy")
        self.schedule_becomes(suspended=False)

    def schedule_becomes(self, *, suspended: bool) -> None:
        def probe() -> bool:
            return bool(get("cronjob", "nightly-backup", self.space)["spec"]["suspend"] == suspended)

        wait_until(TIMEOUT, f"the CronJob has suspend: {suspended}", probe)

    def run(self, job: str, *flags: str, endpoint: str = "") -> None:
        """The example names no endpoint, so the environment points the command at the local server."""
        url = next(node.url() for node in self.nodes if node.process.running())
        injected = {"AWS_ENDPOINT_URL": endpoint or self.endpoint}
        run_job(self.world, job, self.space, admin_url=url, injected=injected, flags=flags)

    def restore(self) -> Any:
        self.run("bootstrap-restore")
        return self.becomes("Restore", "Healthy: Succeeded")["status"]["lastSuccess"]

    def back_up(self, job: str) -> Any:
        self.kubectl("create", "job", job, "--from=cronjob/nightly-backup")
        wait_until(TIMEOUT, "the run is seen", lambda: self.becomes("Backup", "Healthy")["status"].get("activeJob"))
        self.run(job)
        return self.becomes("Backup", f"Healthy: Succeeded: Job {job}")["status"]["lastSuccess"]

    def nats(self, command: str) -> str:
        login = secret("shop-nats", self.space)
        flags = [f"--server=127.0.0.1:{self.nodes[0].listen}", "--timeout=15s"]
        flags += [f"--{key}={login[key]}" for key in ("user", "password")]
        run = subprocess.run(["nats", *flags, *command.split()], capture_output=True, text=True, check=False)
        expect(not run.returncode, f"nats {command}: {run.stderr}")
        return run.stdout

    def close(self) -> None:
        """Stops the nodes. It also runs at exit, when the API server is gone."""
        self.closed.set()
        for node in self.nodes:
            if node.process and node.process.running():
                node.process.kill()

    def destroy(self) -> None:
        self.close()
        self.kubectl("delete", "headwater", "--all", "--wait=false")
