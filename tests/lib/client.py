"""A NATS client that shows every message and error, in order."""

import itertools
import json
import ssl
import time
from dataclasses import dataclass
from typing import Any, Self

from .connection import OPTIONS, Closed, Conn
from .waiting import eventually

TIMEOUT = 15
_inboxes = itertools.count()


@dataclass(frozen=True)
class Message:
    subject: str
    sid: str
    reply: str
    headers: bytes
    payload: bytes


class Client:
    """Logs in as `name` with the password `pw-NAME`, or without credentials.

    When the server closes the connection, the argument of `Closed` lists its errors.
    """

    def __init__(
        self, port: int, name: str = "", tls: ssl.SSLContext | None = None, tls_first: bool = False, **connect: object
    ) -> None:
        self.errors: list[str] = []
        self._messages: list[Message] = []
        self._sids = itertools.count(1)
        self.timeout: float = TIMEOUT
        self._conn = Conn(("127.0.0.1", port), handshake=False, timeout=TIMEOUT)
        try:
            if tls and tls_first:
                self._conn.secure(tls)
            self._read()
            self.info = self._conn.info
            if tls and not tls_first:
                self._conn.secure(tls)
            login = {"user": name, "pass": f"pw-{name}"} if name else {}
            self._conn.login({**OPTIONS, **login, **connect})
            self._until_pong()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._conn.close()

    def send(self, line: str) -> None:
        self.send_bytes(line.encode() + b"\r\n")

    def send_bytes(self, data: bytes) -> None:
        self._conn.sock.settimeout(self.timeout)
        self._conn.send(data)

    def publish(self, subject: str, payload: str = "", reply: str = "") -> None:
        self.send(f"PUB {subject} {reply} {len(payload.encode())}\r\n{payload}")

    def subscribe(self, subject_and_queue: str) -> str:
        sid = str(next(self._sids))
        self.send(f"SUB {subject_and_queue} {sid}")
        return sid

    def flush(self) -> None:
        self.send("PING")
        self._until_pong()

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

    def _until_pong(self) -> None:
        while self._read() != "PONG":
            pass

    def _read(self) -> str:
        try:
            verb, *fields = self._conn.op(self.timeout)
        except Closed:
            raise Closed(self.errors) from None
        if verb == "-ERR":
            self.errors.append(fields[0].strip()[1:-1])
        elif verb in ("MSG", "HMSG"):
            self._messages.append(Message(*fields))
        return str(verb)


def first_answer(client: Client, subject: str, payload: str) -> Any:
    """Repeats a request until the client's node knows a responder, such as a stream created through another node."""
    return eventually(lambda: (answer := client.request(subject, payload)) != "NATS/1.0 503" and answer)


def until_routed(sender: Client, receiver: Client) -> None:
    """Waits until the sender's node knows all subscriptions that the receiver has made so far."""
    subject = f"sync.{time.monotonic_ns()}"
    # A queue subscription gets the probe only once it is routed itself, even if the receiver also subscribes to `>`.
    sid = receiver.subscribe(f"{subject} sync")

    def arrives() -> bool:
        sender.publish(subject)
        sender.flush()
        return any(message.sid == sid for message in receiver.take_messages())

    eventually(arrives)
    receiver.send(f"UNSUB {sid}")
    receiver.take_messages()
