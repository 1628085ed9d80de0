"""A publisher that keeps its pace whatever the server does, and records when each publish was answered."""

import json
import select
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

import payload
from lib.connection import Conn

INTERVAL = 0.002
# With many streams, a stream's turn comes too rarely to show when it is back.
PROBE_INTERVAL = 0.1
FILLER = payload.generate(120)


def body(number: int) -> bytes:
    """The 128 bytes of one publish. It has no Nats-Msg-Id, because deduplication would hide a repeated write."""
    return number.to_bytes(8) + FILLER


@dataclass
class Publish:
    stream: str
    sent: float
    answered: float | None = None
    # The sequence in the acknowledgement. None after an error.
    seq: int | None = None

    @property
    def acked(self) -> float | None:
        return None if self.seq is None else self.answered


class Publisher:
    """Publishes to the streams in turn through one node, from a thread. A stream's subject is its name.

    It never waits for an answer and never repeats a publish. If the node closes the connection, it connects to the
    same node again.
    """

    def __init__(self, port: int, streams: Sequence[str]) -> None:
        self.publishes: list[Publish] = []
        self.disconnects = 0
        self.is_sending = True
        self._port, self._streams = port, streams
        self._unconfirmed: set[str] = set()
        self._probing_since = 0.0
        self._is_closed = False
        self._error: Exception | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._thread.join()
        if self._error:
            raise self._error

    def probe(self, since: float) -> None:
        """Also publishes to each stream every PROBE_INTERVAL, until it acknowledges a publish sent after `since`."""
        self._probing_since = since
        self._unconfirmed = set(self._streams)

    def _run(self) -> None:
        try:
            while not self._is_closed:
                with suppress(OSError), Conn(("127.0.0.1", self._port), timeout=1) as conn:
                    try:
                        self._exchange(conn)
                    except OSError:
                        self.disconnects += 1
                time.sleep(INTERVAL)
        except Exception as error:
            self._error = error

    def _exchange(self, conn: Conn) -> None:
        conn.sub(f"{conn.inbox}.*")
        conn.sock.setblocking(False)
        incoming, outgoing = bytearray(conn.buffer), bytearray()
        due, tick = time.monotonic(), 0
        while not self._is_closed:
            if (now := time.monotonic()) >= due:
                due = max(due + INTERVAL, now)
                tick += 1
                for stream in self._streams_at(tick) if self.is_sending else ():
                    number = len(self.publishes)
                    self.publishes.append(Publish(stream, now))
                    data = body(number)
                    outgoing += f"PUB {stream} {conn.inbox}.{number} {len(data)}\r\n".encode() + data + b"\r\n"
            if outgoing:
                with suppress(BlockingIOError):
                    del outgoing[: conn.sock.send(outgoing)]
            if select.select([conn.sock], [], [], max(0.0, due - time.monotonic()))[0]:
                if not (data := conn.sock.recv(1 << 16)):
                    raise ConnectionResetError
                incoming += data
                self._parse(incoming, outgoing, time.monotonic())

    def _streams_at(self, tick: int) -> set[str]:
        ticks = round(PROBE_INTERVAL / INTERVAL)
        probed = self._unconfirmed.intersection(self._streams[tick % ticks :: ticks])
        return {self._streams[tick % len(self._streams)], *probed}

    def _parse(self, incoming: bytearray, outgoing: bytearray, now: float) -> None:
        """Consumes the complete operations in `incoming`."""
        while (end := incoming.find(b"\r\n")) >= 0:
            verb, *fields = bytes(incoming[:end]).split()
            end += 2
            if verb in (b"MSG", b"HMSG"):
                start = end + (int(fields[-2]) if verb == b"HMSG" else 0)
                end += int(fields[-1]) + 2
                if len(incoming) < end:
                    return
                self._record(self.publishes[int(fields[0].rpartition(b".")[2])], incoming[start : end - 2], now)
            elif verb == b"PING":
                outgoing += b"PONG\r\n"
            del incoming[:end]

    def _record(self, publish: Publish, reply: bytearray, now: float) -> None:
        if publish.seq is not None:
            return
        # A 503 has no payload.
        answer = json.loads(reply) if reply else {}
        publish.answered = now
        if "seq" in answer and "error" not in answer:
            publish.seq = answer["seq"]
            if publish.sent >= self._probing_since:
                self._unconfirmed.discard(publish.stream)
