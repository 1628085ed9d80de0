"""Reads Kubernetes objects through one long-lived `kubectl proxy`.

The cases poll ten times a second, and starting kubectl for each poll would keep a core busy.
"""

import atexit
import contextlib
import functools
import http.client
import json
import shutil
import socket
import subprocess
import tempfile
from typing import Any
from urllib.parse import urlencode

_PATHS = {
    "configmap": "/api/v1/namespaces/{}/configmaps",
    "crd": "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    "cronjob": "/apis/batch/v1/namespaces/{}/cronjobs",
    "event": "/api/v1/namespaces/{}/events",
    "job": "/apis/batch/v1/namespaces/{}/jobs",
    "lease": "/apis/coordination.k8s.io/v1/namespaces/{}/leases",
    "pod": "/api/v1/namespaces/{}/pods",
    "pv": "/api/v1/persistentvolumes",
    "pvc": "/api/v1/namespaces/{}/persistentvolumeclaims",
    "quota": "/api/v1/namespaces/{}/resourcequotas",
    "secret": "/api/v1/namespaces/{}/secrets",
    "service": "/api/v1/namespaces/{}/services",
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


@functools.cache
def _proxy_socket() -> str:
    """Starts the proxy for the current KUBECONFIG, on a socket that only this user can reach."""
    directory = tempfile.mkdtemp(prefix="headwater-proxy-")
    atexit.register(shutil.rmtree, directory)
    path = f"{directory}/socket"
    proxy = subprocess.Popen(["kubectl", "proxy", f"--unix-socket={path}"], stdout=subprocess.PIPE)
    atexit.register(proxy.wait)
    atexit.register(proxy.kill)
    assert proxy.stdout
    if not proxy.stdout.readline():
        raise ConnectionError(f"kubectl proxy exited with code {proxy.wait()}")
    return path


def read(kind: str, name: str, namespace: str, **query: str) -> Any:
    """The object, or the list if `name` is empty; None if it does not exist. Raises OSError on other failures."""
    path = f"{_PATHS[kind].format(namespace)}/{name}".rstrip("/")
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(60)
        connection.sock.connect(_proxy_socket())
        connection.request("GET", f"{path}?{urlencode(query)}")
        response = connection.getresponse()
        body = response.read().decode()
    if response.status == 200:
        return json.loads(body)
    # An unknown kind is a 404 too, but in plain text.
    if response.status == 404 and '"NotFound"' in body:
        return None
    raise ConnectionError(f"GET {path}: {response.status} {body.strip()}")
