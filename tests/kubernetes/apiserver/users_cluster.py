"""A three-pod cluster with Users. Its nodes run on loopback, and this module does the kubelet's part."""

import atexit
import base64
import copy
import ipaddress
import json
import os
import subprocess
from collections.abc import Callable, Sequence
from typing import Any

from harness import Node, World
from lib.kube import TIMEOUT, condition, get, kubectl
from lib.waiting import Failed, expect, wait_until

SPACE = "shop"
Login = dict[str, str]


def resource(kind: str) -> str:
    return f"{kind.lower()}s.headwater.dev"


def declare(kind: str, name: str, /, *, space: str = SPACE, ok: bool = True, **spec: Any) -> str:
    """Applies an object, and returns kubectl's error output."""
    manifest = {"apiVersion": "headwater.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    return str(kubectl("apply", "-n", space, "-f", "-", stdin=json.dumps(manifest), ok=ok)[1])


def secret(name: str, space: str = SPACE) -> Login:
    data = (get("secret", name, space) or {}).get("data", {})
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def put_secret(name: str, data: Login, space: str = SPACE) -> None:
    manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}
    kubectl("apply", "-n", space, "-f", "-", stdin=json.dumps(manifest))


def is_at(kind: str, name: str, reason: str, text: str = "", space: str = SPACE) -> bool:
    """Whether Ready has this reason for the object's current generation."""
    found = get(resource(kind), name, space)
    _, seen, message = condition(found, "Ready")
    expect(seen == reason and text in message, f"{kind} {name} is {seen}: {message}")
    return bool(found["status"].get("observedGeneration") == found["metadata"]["generation"])


class Cluster:
    def __init__(
        self,
        world: World,
        own_file: str,
        space: str = SPACE,
        first_block: int = 64,
        flags: Sequence[str] = (),
        **more: Any,
    ) -> None:
        """A second cluster needs its own namespace, and its own `first_block` of loopback addresses."""
        self.space, self.flags = space, flags
        self.dir = world.dir if space == SPACE else world.dir / space
        (self.dir / "log").mkdir(parents=True, exist_ok=True)
        self._issue_certificate()
        kubectl("create", "namespace", space)
        put_secret("headwater-admin", {"token": world.token}, space)
        put_secret("own", {"auth.toml": own_file}, space)
        put_secret("tls", {name: (self.dir / name).read_text() for name in ("tls.crt", "tls.key", "ca.crt")}, space)
        spec: Any = {"users": {"enabled": True}, "auth": {"secretName": "own"}, "tls": {"secretName": "tls"}}
        declare("StreamCluster", "headwater", space=space, **spec, **more)
        pod = wait_until(TIMEOUT, "the last pod exists", lambda: get("pod", "headwater-2", space))
        sources = [each for volume in pod["spec"]["volumes"] for each in volume.get("projected", {}).get("sources", [])]
        self.mounted = next(each["secret"]["name"] for each in sources if "auth.toml" in json.dumps(each))

        peers = copy.copy(world)
        peers.dir = self.dir
        hosts = [str(ipaddress.ip_address(f"127.{first_block + n}.0.0") + os.getpid()) for n in (0, 64, 128)]
        self.nodes: list[Any] = [Node(peers, f"headwater-{n}", host=host, http=8222) for n, host in enumerate(hosts)]
        peers.nodes = self.nodes
        # The node whose kubelet does not update the mounted Secret.
        self.stuck = ""
        self._deliver()
        for node in self.nodes:
            self._start(node)
        self.reaches("StreamCluster", "headwater", space=space)

    def _issue_certificate(self) -> None:
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
        for name, flags in (("ca", ""), ("tls", leaf)):
            command = f"{new} -subj /CN={name} -keyout {name}.key -out {name}.crt {flags}"
            subprocess.run(command.split(), cwd=self.dir, check=True, capture_output=True)

    def _start(self, node: Any) -> None:
        files = {"auth": f"{node.name}.toml", "tls-cert": "tls.crt", "tls-key": "tls.key"}
        node.start(*(f"--{flag}-file={self.dir / name}" for flag, name in files.items()), *self.flags)
        atexit.register(node.process.kill)
        conditions = [{"type": kind, "status": "True"} for kind in ("PodScheduled", "Ready")]
        status = {"phase": "Running", "podIP": node.host, "podIPs": [{"ip": node.host}], "conditions": conditions}
        wait_until(TIMEOUT, "the pod exists", lambda: get("pod", node.name, self.space))
        patch = json.dumps({"status": status})
        kubectl("patch", "pod", node.name, "-n", self.space, "--subresource=status", "--type=merge", "-p", patch)

    def _deliver(self) -> None:
        text, new = secret(self.mounted, self.space)["auth.toml"], self.dir / "auth.new"
        for node in self.nodes:
            if node.name != self.stuck:
                new.write_text(text)
                new.replace(self.dir / f"{node.name}.toml")

    def until(self, what: str, probe: Callable[[], object], seconds: int = TIMEOUT) -> None:
        def delivering() -> object:
            self._deliver()
            return probe()

        wait_until(seconds, what, delivering)

    def reaches(self, kind: str, name: str, reason: str = "Available", text: str = "", space: str = SPACE) -> None:
        self.until(f"{kind} {name} is {reason}", lambda: is_at(kind, name, reason, text, space))

    def login(self, user: str) -> Login:
        self.reaches("User", user)
        return secret(f"{user}-nats")

    def nats(self, login: Login, command: str) -> str:
        """Runs the nats CLI against the last node. It must succeed."""
        flags = [f"--server=tls://127.0.0.1:{self.nodes[-1].listen}", f"--tlsca={self.dir}/ca.crt", "--timeout=15s"]
        flags += [f"--{key}={login[key]}" for key in ("user", "password") if key in login]
        run = subprocess.run(["nats", *flags, *command.split()], cwd=self.dir, capture_output=True, text=True)
        expect(not run.returncode, f"nats {command}: {run.stderr}")
        return run.stdout

    def refuses(self, login: Login, command: str, error: str = "permissions violation") -> bool:
        try:
            self.nats(login, command)
        except Failed as failed:
            expect(error in str(failed).lower(), str(failed))
            return True
        raise Failed(f"{login.get('user')} may run: nats {command}")

    def locks_out(self, login: Login) -> bool:
        return self.refuses(login, "publish x x", "authorization violation")
