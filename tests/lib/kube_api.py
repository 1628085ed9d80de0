"""Reads Kubernetes objects through one long-lived `kubectl proxy`.

The cases poll ten times a second, and starting kubectl for each poll would keep a core busy.
Even a request for each poll is much work for the API server, so a watch tells when one is worth repeating.
"""

import atexit
import contextlib
import functools
import http.client
import json
import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from .waiting import wait_memory

# A watch can stall without ending.
REUSE_SECONDS = 2
_PATHS = {
    "configmap": "/api/v1/namespaces/{}/configmaps",
    "crd": "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    "cronjob": "/apis/batch/v1/namespaces/{}/cronjobs",
    "event": "/api/v1/namespaces/{}/events",
    "job": "/apis/batch/v1/namespaces/{}/jobs",
    "lease": "/apis/coordination.k8s.io/v1/namespaces/{}/leases",
    "namespace": "/api/v1/namespaces",
    "networkpolicy": "/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies",
    "pod": "/api/v1/namespaces/{}/pods",
    "pv": "/api/v1/persistentvolumes",
    "pvc": "/api/v1/namespaces/{}/persistentvolumeclaims",
    "quota": "/api/v1/namespaces/{}/resourcequotas",
    "secret": "/api/v1/namespaces/{}/secrets",
    "service": "/api/v1/namespaces/{}/services",
    "serviceaccount": "/api/v1/namespaces/{}/serviceaccounts",
    "statefulset": "/apis/apps/v1/namespaces/{}/statefulsets",
    "accounts.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/accounts",
    "users.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/users",
    "backups.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/backups",
    "restores.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/restores",
    "consumers.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/consumers",
    "keyvalues.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/keyvalues",
    "objectstores.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/objectstores",
    "streamclusters.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/streamclusters",
    "streams.headwater.dev": "/apis/headwater.dev/v1alpha1/namespaces/{}/streams",
}
_COLLECTION = re.compile(r"/(api|apis/[^/]+)/[^/]+(/namespaces/[^/]+)?/[^/?]+")
_starting = threading.Lock()


@functools.cache
def _proxy_socket() -> str:
    """Starts the proxy for the current KUBECONFIG, on a socket that only this user can reach."""
    directory = tempfile.mkdtemp(prefix="headwater-proxy-")
    atexit.register(shutil.rmtree, directory)
    path = f"{directory}/socket"
    # It complains of each watch that ends with the API server.
    log = Path(directory, "log")
    with log.open("wb") as errors:
        proxy = subprocess.Popen(["kubectl", "proxy", f"--unix-socket={path}"], stdout=subprocess.PIPE, stderr=errors)
    atexit.register(proxy.wait)
    atexit.register(proxy.kill)
    assert proxy.stdout
    if not proxy.stdout.readline():
        raise ConnectionError(f"kubectl proxy exited with code {proxy.wait()}: {log.read_text()}")
    return path


@contextlib.contextmanager
def _response(path: str, timeout: float | None = 60) -> Iterator[http.client.HTTPResponse]:
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(timeout)
        with _starting:
            address = _proxy_socket()
        connection.sock.connect(address)
        connection.request("GET", path)
        yield connection.getresponse()


def _request(path: str) -> tuple[int, str]:
    with _response(path) as response:
        return response.status, response.read().decode()


class _Changes:
    """Counts what a watch of one collection delivers."""

    def __init__(self, collection: str) -> None:
        self.count, self.is_watching = 0, True
        threading.Thread(target=self._follow, args=(collection,), daemon=True).start()

    def _follow(self, collection: str) -> None:
        path = f"{collection}?watch=true&resourceVersion=0"
        with contextlib.suppress(OSError, http.client.HTTPException), _response(path, timeout=None) as response:
            while response.status == 200 and response.read1(1 << 16):
                self.count += 1
        self.is_watching = False


_changes: dict[str, _Changes] = {}


@contextlib.contextmanager
def changing() -> Iterator[None]:
    """No answer from before the block is used again, in it or after it: a probe sees its own changes."""
    if memory := wait_memory.get():
        memory.clear()
    outer = wait_memory.set(None)
    try:
        yield
    finally:
        wait_memory.reset(outer)


def _get(path: str) -> tuple[int, str]:
    """Within one wait, an answer is used again until its collection changes, for at most `REUSE_SECONDS`."""
    memory = wait_memory.get()
    if memory is None:
        return _request(path)
    found = _COLLECTION.match(path)
    assert found, path
    changes = _changes.get(found[0])
    if not changes or not changes.is_watching:
        changes = _changes[found[0]] = _Changes(found[0])
    version, now = (changes, changes.count), time.monotonic()
    seen, expiry, status, body = memory.get(path, (None, 0, 0, ""))
    if seen != version or now > expiry:
        status, body = _request(path)
        memory[path] = version, now + REUSE_SECONDS, status, body
    return status, body


def read(kind: str, name: str, namespace: str, **query: str) -> Any:
    """The object, or the list if `name` is empty; None if it does not exist. Raises OSError on other failures."""
    path = f"{_PATHS[kind].format(namespace)}/{name}".rstrip("/")
    status, body = _get(f"{path}?{urlencode(query)}")
    if status == 200:
        return json.loads(body)
    # An unknown kind is a 404 too, but in plain text.
    if status == 404 and '"NotFound"' in body:
        return None
    raise ConnectionError(f"GET {path}: {status} {body.strip()}")
