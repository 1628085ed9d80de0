"""The service at TESTER_NATS_URL, which the nats.go tests ask to create, stop, start, reload and destroy servers.

The requests are those of github.com/synadia-io/orbit.go/ntf-client. The service speaks just enough of the
NATS protocol to answer them, so each test has its own and no broker is involved.
"""

import contextlib
import json
import shutil
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any, Self

from certificates import Tls
from nodes import CLUSTER_NAME, Node, RequestError, Settings

INFO = b'INFO {"server_id":"tester","proto":1,"headers":true,"max_payload":1048576}\r\n'
# Starting servers is most of the CPU time of a run. One start at a time leaves a core to the tests with short timeouts.
_starting = threading.Lock()


@contextlib.contextmanager
def _turn_to_start() -> Iterator[None]:
    """Waits for other starts, but not for long: a test gives up on its request after 30 s."""
    acquired = _starting.acquire(timeout=10)
    try:
        yield
    finally:
        if acquired:
            _starting.release()


def _allow(request: dict[str, Any], *keys: str) -> None:
    if unknown := request.keys() - set(keys):
        raise RequestError(f"the tester does not implement {', '.join(sorted(unknown))}")


class Tester:
    """Serves one test. Leaving the context kills the servers that the test left running."""

    def __init__(self, new_node: Callable[[Settings], Node]) -> None:
        self.nodes: dict[str, Node] = {}
        self._new_node = new_node
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._acceptor = threading.Thread(target=self._accept)
        self.url = f"nats://127.0.0.1:{self._listener.getsockname()[1]}"

    def __enter__(self) -> Self:
        self._acceptor.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()
        for node in self.nodes.values():
            node.close()

    def _accept(self) -> None:
        connections = []
        with contextlib.suppress(OSError):  # Raised when the listener is shut down.
            while True:
                connections.append(threading.Thread(target=self._serve, args=[self._listener.accept()[0]]))
                connections[-1].start()
        for connection in connections:
            connection.join()

    def _serve(self, sock: socket.socket) -> None:
        inbox_sid = ""
        with sock, sock.makefile("rb") as reader, contextlib.suppress(ConnectionError):
            sock.sendall(INFO)
            for line in reader:
                match line.decode().split():
                    case ["PING"]:
                        sock.sendall(b"PONG\r\n")
                    case ["SUB", _, sid]:
                        inbox_sid = sid
                    case ["PUB", subject, reply, size]:
                        headers, body = self._answer(subject, reader.read(int(size) + 2).strip())
                        control = f"HMSG {reply} {inbox_sid} {len(headers)} {len(headers + body)}\r\n"
                        sock.sendall(control.encode() + headers + body + b"\r\n")

    def _answer(self, subject: str, payload: bytes) -> tuple[bytes, bytes]:
        try:
            with self._lock:
                return b"NATS/1.0\r\n\r\n", json.dumps(self._handle(subject, json.loads(payload or "{}"))).encode()
        except RequestError as error:
            return f"NATS/1.0\r\nNats-Service-Error: {error}\r\n\r\n".encode(), b""

    def _handle(self, subject: str, request: dict[str, Any]) -> dict[str, object]:
        match subject:
            case "tester.create.server" | "tester.create.cluster":
                return self._create(request)
            case "tester.stop.server":
                self.nodes[request["name"]].stop(signal.SIGTERM)
                return {"shutdown": True}
            case "tester.start.server":
                self.nodes[request["name"]].start()
                self.nodes[request["name"]].wait_ready()
                return {"started": True}
            case "tester.update.server":
                _allow(request, "instance_id", "name", "snippets")
                node = self.nodes[request["name"]]
                node.settings = Settings(node.settings.jetstream, request.get("snippets", {}))
                return {"updated": True}
            case "tester.reload.server":
                self.nodes[request["name"]].reload()
                return {"reloaded": True}
            case "tester.destroy":
                for node in self.nodes[request["instance_id"]].cluster:
                    node.stop(signal.SIGKILL)
                    shutil.rmtree(node.store, ignore_errors=True)
                return {"destroyed": True}
        raise RequestError(f"the tester does not implement {subject}")

    def _create(self, request: dict[str, Any]) -> dict[str, object]:
        _allow(request, "servers", "jetstream", "snippets", "description", "tls")
        _allow(request.get("tls", {}), "mode", "sans", "handshake_first")
        settings = Settings(request["jetstream"], request.get("snippets", {}))
        cluster = [self._new_node(settings) for _ in range(request.get("servers", 1))]
        tls = Tls(cluster[0].store.with_suffix(".tls"), request["tls"]) if "tls" in request else None
        for node in cluster:
            self.nodes[node.name] = node
            node.cluster, node.tls = cluster, tls
        with _turn_to_start():
            for node in cluster:
                node.start()
                node.wait_listening()
        for node in cluster:
            node.wait_ready()
        common = {"cluster": CLUSTER_NAME if len(cluster) > 1 else "", "running": True}
        servers = [{"name": node.name, "port": node.port, "ports": node.named_ports, **common} for node in cluster]
        return {"id": cluster[0].name, "servers": servers, "tls": tls.for_client if tls else None}
