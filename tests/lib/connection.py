"""The NATS client protocol over one socket."""

import json
import socket
import ssl
import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Self

# (verb, rest) or, for a message, (verb, subject, sid, reply, headers, payload).
Op = tuple[Any, ...]
Headers = dict[str, Any] | Iterable[tuple[str, object]]
OPTIONS = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True}


class Timeout(TimeoutError):
    """Nothing came in time."""


class Closed(ConnectionError):
    """The server closed the connection."""


class Conn:
    """A client connection: bytes out, parsed operations in. Without `handshake`, nothing is read or sent at first."""

    def __init__(
        self,
        address: tuple[str, int],
        connect: Mapping[str, object] | None = None,
        handshake: bool = True,
        timeout: float = 5,
    ) -> None:
        self.sock = socket.create_connection(address, timeout=timeout)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.sids = 0
        self.inbox = f"_INBOX.{uuid.uuid4().hex}"
        self.replies = 0
        self.mux: str | None = None
        self.info: Any = None
        if handshake:
            try:
                self.op(timeout)
                self.login({**OPTIONS, "protocol": 1, "lang": "test", "version": "1", **(connect or {})})
                self.until_pong(timeout)
            except BaseException:
                self.close()
                raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def secure(self, tls: ssl.SSLContext, host: str = "127.0.0.1") -> None:
        self.buffer = b""
        self.sock = tls.wrap_socket(self.sock, server_hostname=host)

    def login(self, options: Mapping[str, object]) -> None:
        """Sends CONNECT and a PING. The server's PONG means that it has accepted the client."""
        self.send(f"CONNECT {json.dumps(options)}\r\nPING\r\n")

    def send(self, data: bytes | str) -> None:
        self.sock.sendall(data if isinstance(data, bytes) else data.encode())

    def close(self) -> None:
        self.sock.close()

    def _fill(self, deadline: float) -> None:
        left = deadline - time.monotonic()
        if left <= 0:
            raise Timeout()
        self.sock.settimeout(left)
        try:
            data = self.sock.recv(65536)
        except TimeoutError:
            raise Timeout() from None
        except ConnectionError:
            raise Closed() from None
        if not data:
            raise Closed()
        self.buffer += data

    def _line(self, deadline: float) -> str:
        while b"\r\n" not in self.buffer:
            self._fill(deadline)
        line, self.buffer = self.buffer.split(b"\r\n", 1)
        return line.decode("utf-8", "backslashreplace")

    def _bytes(self, n: int, deadline: float) -> bytes:
        while len(self.buffer) < n + 2:
            self._fill(deadline)
        data, self.buffer = self.buffer[:n], self.buffer[n + 2 :]
        return data

    def op(self, timeout: float = 5.0) -> Op:
        """The next operation. Answers PINGs, and takes every INFO after the first into `info`."""
        deadline = time.monotonic() + timeout
        while True:
            line = self._line(deadline)
            verb, _, rest = line.partition(" ")
            verb = verb.upper()
            if verb == "PING":
                self.send(b"PONG\r\n")
            elif verb == "INFO":
                greeting, self.info = self.info is None, json.loads(rest)
                if greeting:
                    return verb, rest
            elif verb == "MSG":
                parts = rest.split()
                payload = self._bytes(int(parts[-1]), deadline)
                return verb, parts[0], parts[1], parts[2] if len(parts) == 4 else "", b"", payload
            elif verb == "HMSG":
                parts = rest.split()
                data = self._bytes(int(parts[-1]), deadline)
                cut = int(parts[-2])
                return verb, parts[0], parts[1], parts[2] if len(parts) == 5 else "", data[:cut], data[cut:]
            else:
                return verb, rest

    def until_pong(self, timeout: float = 5.0) -> list[Op]:
        """Every operation up to the next PONG (excluded)."""
        ops = []
        while (op := self.op(timeout))[0] != "PONG":
            ops.append(op)
        return ops

    def sub(self, subject: str, queue: str = "") -> str:
        self.sids += 1
        self.send(f"SUB {subject} {queue} {self.sids}\r\n")
        return str(self.sids)

    def flush(self) -> list[Op]:
        self.send(b"PING\r\n")
        return self.until_pong()

    def pub(self, subject: str, payload: bytes | str = b"", reply: str = "", headers: Headers | None = None) -> None:
        payload = payload if isinstance(payload, bytes) else payload.encode()
        if headers is None:
            self.send(f"PUB {subject} {reply} {len(payload)}\r\n".encode() + payload + b"\r\n")
        else:
            block = header_block(headers)
            data = block + payload
            self.send(f"HPUB {subject} {reply} {len(block)} {len(data)}\r\n".encode() + data + b"\r\n")

    def new_reply(self) -> str:
        if self.mux is None:
            self.mux = self.sub(self.inbox + ".*")
        self.replies += 1
        return f"{self.inbox}.{self.replies}"

    def request(
        self, subject: str, payload: bytes | str = b"", headers: Headers | None = None, timeout: float = 6.0
    ) -> Op:
        """The reply to a request. Drops the messages that come before it."""
        reply = self.new_reply()
        self.pub(subject, payload, reply, headers)
        deadline = time.monotonic() + timeout
        while True:
            op = self.op(max(0.0, deadline - time.monotonic()))
            if op[0] in ("MSG", "HMSG") and op[1] == reply:
                return op
            if op[0] == "-ERR":
                raise Closed(op[1])

    def collect(
        self, timeout: float, stop: Callable[[Op], object] | None = None, most: int = 10_000, due: int = 0
    ) -> list[Op]:
        """Messages until `timeout` passes without one, `stop(op)` is true (that one included), or `most` came.

        The first `due` messages must come, and get at least 5 s each.
        """
        ops: list[Op] = []
        try:
            while len(ops) < most:
                op = self.op(max(timeout, 5.0) if len(ops) < due else timeout)
                ops.append(op)
                if stop and stop(op):
                    break
        except Timeout:
            pass
        return ops


def header_block(headers: Headers) -> bytes:
    pairs = headers.items() if isinstance(headers, dict) else headers
    return b"NATS/1.0\r\n" + b"".join(f"{k}: {v}\r\n".encode() for k, v in pairs) + b"\r\n"


def request_json(port: int, subject: str, payload: str = "", headers: Headers | None = None, timeout: float = 5) -> Any:
    """The JSON reply to one request on a new connection, or None if there is no responder."""
    with Conn(("127.0.0.1", port), timeout=timeout) as conn:
        *_, head, data = conn.request(subject, payload, headers, timeout)
    return None if head.startswith(b"NATS/1.0 503") else json.loads(data)


def js_api(port: int, subject: str, body: object = None, timeout: float = 5) -> Any:
    """The reply to one JetStream API request, which may be an error."""
    reply = request_json(port, f"$JS.API.{subject}", "" if body is None else json.dumps(body), timeout=timeout)
    return {"error": {"code": 503, "description": "no responders"}} if reply is None else reply


def stream_leader(port: int, stream: str) -> str:
    """The name of the node that leads a stream, or of the only node."""
    info = js_api(port, f"STREAM.INFO.{stream}")
    return str((info.get("cluster") or {}).get("leader", "n1"))
