"""A WebSocket client that shows every frame, and can send any."""

import json
import socket
import ssl
import struct
import zlib
from collections.abc import Mapping
from typing import Any, Self

FIN, RSV1 = 0x80, 0x40
TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10
DEFLATE = {"Sec-WebSocket-Extensions": "permessage-deflate; client_max_window_bits"}
_MASK = b"\x01\x02\x03\x04"


def header(first: int, length: int) -> bytes:
    if length < 126:
        return bytes([first, 0x80 | length]) + _MASK
    return (
        struct.pack("!BBH", first, 0xFE, length) if length < 65536 else struct.pack("!BBQ", first, 0xFF, length)
    ) + _MASK


def frame(first: int, payload: bytes) -> bytes:
    mask = (_MASK * (len(payload) // 4 + 1))[: len(payload)]
    return header(first, len(payload)) + (int.from_bytes(payload) ^ int.from_bytes(mask)).to_bytes(len(payload))


def deflated(payload: bytes) -> bytes:
    deflater = zlib.compressobj(wbits=-15)
    return frame(FIN | RSV1 | BINARY, (deflater.compress(payload) + deflater.flush(zlib.Z_SYNC_FLUSH))[:-4])


class Ended(Exception):
    """The server sent a close frame with this code and reason, or the connection ended without one (1006)."""


class Socket:
    def __init__(
        self,
        headers: Mapping[str, str] | None = None,
        port: int = 8080,
        path: str = "/",
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.sock = socket.create_connection(("127.0.0.1", port), timeout=30)
        if tls:
            self.sock = tls.wrap_socket(self.sock, server_hostname="127.0.0.1")
        self.file = self.sock.makefile("rb")
        self.stream = b""
        self.pongs: list[bytes] = []
        self.compressed_frames = 0
        usual = {"Host": f"127.0.0.1:{port}", "Upgrade": "websocket", "Connection": "Upgrade"}
        usual |= {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA=="}
        lines = "".join(f"{name}: {value}\r\n" for name, value in {**usual, **(headers or {})}.items())
        self.sock.sendall(f"GET {path} HTTP/1.1\r\n{lines}\r\n".encode())
        self.status = int(self.file.readline().split()[1])
        fields = (line.decode().split(":", 1) for line in iter(self.file.readline, b"\r\n"))
        self.headers = {name.lower(): value.strip() for name, value in fields}
        self.body = self.file.read(int(self.headers.get("content-length", 0))).decode()
        self.info: Any = self.next_info() if self.status == 101 else None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.file.close()
        self.sock.close()

    def send(self, text: str) -> None:
        self.sock.sendall(frame(FIN | BINARY, text.encode()))

    def login(self, **options: object) -> bool:
        self.send(f"CONNECT {json.dumps({'verbose': False, 'protocol': 1, **options})}\r\n")
        try:
            return self.flush() == []
        except Ended:
            return False

    def flush(self) -> list[bytes]:
        """The lines up to the answer to a PING, apart from INFO."""
        self.send("PING\r\n")
        return [line for line in iter(self.line, b"PONG") if not line.startswith((b"INFO ", b"PING"))]

    def next_info(self) -> Any:
        while not (line := self.line()).startswith(b"INFO "):
            pass
        return json.loads(line[5:])

    def line(self) -> bytes:
        while b"\r\n" not in self.stream:
            self._read()
        line, self.stream = self.stream.split(b"\r\n", 1)
        return line

    def end(self) -> tuple[Any, ...]:
        """Reads to the end, and returns the close code and the reason."""
        try:
            while True:
                self._read()
        except Ended as ended:
            return ended.args

    def _read(self) -> None:
        if len(start := self.file.read(2)) < 2:
            raise Ended(1006, "")
        first, length = start
        if length >= 126:
            length = int.from_bytes(self.file.read(2 if length == 126 else 8))
        payload = self.file.read(length)
        if first & 0xF == CLOSE:
            raise Ended(int.from_bytes(payload[:2]), payload[2:].decode())
        if first & 0xF == PONG:
            self.pongs.append(payload)
        elif first & RSV1:
            self.compressed_frames += 1
            self.stream += zlib.decompressobj(-15).decompress(payload + b"\0\0\xff\xff")
        else:
            self.stream += payload
