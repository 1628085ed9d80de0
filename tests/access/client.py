"""A NATS client that shows every message and error, in order."""

import itertools
import json
import socket
import ssl
from dataclasses import dataclass
from typing import Any, Self

TIMEOUT = 15
_inboxes = itertools.count()


class Closed(Exception):
    """The server closed the connection. The argument lists its errors."""


@dataclass(frozen=True)
class Message:
    subject: str
    sid: str
    reply: str
    headers: bytes
    payload: bytes


class Client:
    """Logs in as `name` with the password `pw-NAME`, or without credentials."""

    def __init__(
        self, port: int, name: str = "", tls: ssl.SSLContext | None = None, tls_first: bool = False, **connect: object
    ) -> None:
        self.errors: list[str] = []
        self._messages: list[Message] = []
        self._sids = itertools.count(1)
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")
        try:
            if tls and tls_first:
                self._secure(tls)
            self.info = json.loads(self._line()[5:])
            if tls and not tls_first:
                self._secure(tls)
            login = {"user": name, "pass": f"pw-{name}"} if name else {}
            options = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True, **login, **connect}
            self.send(f"CONNECT {json.dumps(options)}")
            self.flush()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._reader.close()
        self._socket.close()

    def send(self, line: str) -> None:
        self._socket.sendall(line.encode() + b"\r\n")

    def publish(self, subject: str, payload: str = "", reply: str = "") -> None:
        self.send(f"PUB {subject} {reply} {len(payload.encode())}\r\n{payload}")

    def subscribe(self, subject_and_queue: str) -> str:
        sid = str(next(self._sids))
        self.send(f"SUB {subject_and_queue} {sid}")
        return sid

    def flush(self) -> None:
        self.send("PING")
        while self._read() != "PONG":
            pass

    def take_errors(self) -> list[str]:
        """The errors since the last call, up to a round trip from now."""
        self.flush()
        errors, self.errors = self.errors, []
        return errors

    def take_messages(self) -> list[Message]:
        """The messages since the last call, up to a round trip from now."""
        self.flush()
        messages, self._messages = self._messages, []
        return messages

    def next(self, sid: str) -> Message:
        while (found := self._pop(sid)) is None:
            self._read()
        return found

    def request(self, subject: str, body: object = "") -> Any:
        """The reply as JSON or text, the status line of a reply without payload, or the error about the request."""
        inbox = f"_INBOX.{next(_inboxes)}"
        sid = self.subscribe(inbox)
        self.publish(subject, body if isinstance(body, str) else json.dumps(body), inbox)
        try:
            if errors := self.take_errors():
                return errors[0]
            reply = self.next(sid)
        finally:
            self.send(f"UNSUB {sid}")
        if not reply.payload and reply.headers:
            return reply.headers.split(b"\r\n")[0].decode().strip()
        return json.loads(reply.payload) if reply.payload.startswith(b"{") else reply.payload.decode()

    def api(self, subject: str, body: object = "") -> Any:
        """A JetStream request that must succeed."""
        answer = self.request(f"$JS.API.{subject}", body)
        assert isinstance(answer, dict) and "error" not in answer, f"{subject}: {answer}"
        return answer

    def _pop(self, sid: str) -> Message | None:
        at = next((at for at, message in enumerate(self._messages) if message.sid == sid), None)
        return None if at is None else self._messages.pop(at)

    def _secure(self, tls: ssl.SSLContext) -> None:
        self._reader.close()
        self._socket = tls.wrap_socket(self._socket, server_hostname="127.0.0.1")
        self._reader = self._socket.makefile("rb")

    def _line(self) -> str:
        try:
            line = self._reader.readline()
        except ConnectionResetError:
            line = b""
        if not line:
            raise Closed(self.errors)
        return line.decode().strip()

    def _read(self) -> str:
        line = self._line()
        verb, *words = line.split()
        if verb == "PING":
            self.send("PONG")
        elif verb == "-ERR":
            self.errors.append(line[6:-1])
        elif verb in ("MSG", "HMSG"):
            data = self._reader.read(int(words.pop()) + 2)[:-2]
            split = int(words.pop()) if verb == "HMSG" else 0
            self._messages.append(Message(words[0], words[1], "".join(words[2:]), data[:split], data[split:]))
        return verb
