"""A relay in front of the test's own API server that records the operator's calls, and fails or holds chosen ones."""

import json
import re
import select
import socket
import ssl
import threading
import urllib.request
from collections import defaultdict
from dataclasses import dataclass
from typing import Any, Literal
from urllib.parse import parse_qs, urlsplit

from relay import chunks

# An HTTP status, or no answer until the caller gives up or the fault is removed.
Fault = int | Literal["hang"]
INJECTED = "injected by the test"
FAILURE_MANAGER = "headwater-operator-failures"


@dataclass(frozen=True, order=True)
class Call:
    verb: str
    plural: str
    name: str = ""
    subresource: str = ""

    def is_named_in(self, message: str) -> bool:
        kind = self.plural.removesuffix("s").replace("policie", "policy")
        words = [self.verb, self.subresource and f"{self.subresource} of", kind, self.name]
        return bool(re.match(f"{' '.join(filter(None, words))} (failed|timed out)", message.lower()))


# The write of ReconcileFailed itself, on any object.
REPORT = Call("report", "")


def _parse(head: bytes, body: bytes) -> tuple[str, Call] | None:
    """The namespace, empty for a cluster-wide object, and the call. None for discovery and for watches."""
    method, target = head.decode().split()[:2]
    url = urlsplit(target)
    query = {key: values[0] for key, values in parse_qs(url.query).items()}
    path = re.fullmatch(r"/(?:api|apis/[^/]+)/[^/]+(?:/namespaces/([^/]+))?/([^/]+)/?([^/]*)/?([^/]*)", url.path)
    if not path or "watch" in query:
        return None
    namespace, plural, name, subresource = path.groups("")
    if query.get("fieldManager") == FAILURE_MANAGER:
        return namespace, REPORT
    verb = {"GET": "get" if name else "list", "POST": "create", "PUT": "update"}.get(method, method.lower())
    if method == "POST":
        name = json.loads(body)["metadata"]["name"]
    elif query.get("fieldSelector", "").startswith("metadata.name="):
        name = query["fieldSelector"].partition("=")[2]
    return namespace, Call(verb, plural, "" if plural == "events" else name, subresource)


class FaultyApi:
    """Takes plain HTTP. Everything is kept by namespace, so that tests in different ones can run side by side."""

    def __init__(self, api_port: int) -> None:
        self.api_port = api_port
        self.calls: dict[str, list[Call]] = defaultdict(list)
        self.faults: dict[str, dict[Call, Fault]] = defaultdict(dict)
        self.hits: dict[str, list[Call]] = defaultdict(list)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        # A TLS 1.3 session ticket makes a socket readable without data.
        self.tls.maximum_version = ssl.TLSVersion.TLSv1_2

    def handle(self, client: socket.socket) -> None:
        with self.tls.wrap_socket(socket.create_connection(("127.0.0.1", self.api_port))) as server:
            for each in (client, server):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            request = b""
            for destination, data in chunks(client, server):
                if destination is client:
                    client.sendall(data)
                    continue
                request += data
                head, end, body = request.partition(b"\r\n\r\n")
                length = re.search(rb"(?i)\ncontent-length: (\d+)", head)
                if not end or len(body) < int(length[1] if length else 0):
                    continue
                namespace, call = _parse(head, body) or ("", None)
                match call and self._record(namespace, call):
                    case None:
                        server.sendall(request)
                    case "hang":
                        while call in self.faults[namespace]:
                            if select.select([client], [], [], 0.2)[0]:
                                return
                        server.sendall(request)
                    case code:
                        status = {"kind": "Status", "status": "Failure", "code": code, "message": INJECTED}
                        text = json.dumps(status)
                        client.sendall(f"HTTP/1.1 {code} X\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())
                request = b""

    def _record(self, namespace: str, call: Call) -> Fault | None:
        self.calls[namespace].append(call)
        if fault := self.faults[namespace].get(call):
            self.hits[namespace].append(call)
        return fault


class History:
    """Every version of the objects of some kinds, from the API server's watches. A deleted object ends with None."""

    def __init__(self, port: int, token: str, kinds: list[str]) -> None:
        self.versions: dict[tuple[str, str, str], list[Any]] = defaultdict(list)
        for kind in kinds:
            url = f"http://127.0.0.1:{port}/apis/headwater.dev/v1alpha1/{kind.lower()}s?watch=true&resourceVersion=0"
            watch = urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"}))
            threading.Thread(target=self._follow, args=(kind, watch), daemon=True).start()

    def _follow(self, kind: str, watch: Any) -> None:
        for event in map(json.loads, watch):
            assert event["type"] != "ERROR", event
            metadata = event["object"]["metadata"]
            version = None if event["type"] == "DELETED" else event["object"]
            self.versions[metadata.get("namespace"), kind, metadata.get("name")].append(version)
