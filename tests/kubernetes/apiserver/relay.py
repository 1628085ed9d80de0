"""Loopback proxies in front of the test's own API server."""

import contextlib
import select
import socket
import socketserver
import ssl
import threading
import time
from collections.abc import Callable, Iterator

CHUNK = 1 << 16  # more than a TLS record, so no decrypted bytes stay behind unseen by select


@contextlib.contextmanager
def serving(handle: Callable[[socket.socket], None]) -> Iterator[int]:
    """Handles each connection in a thread. Yields the port."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):
                handle(self.request)

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 128

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def chunks(client: socket.socket, server: socket.socket) -> Iterator[tuple[socket.socket, bytes]]:
    """What either side sends, with its destination, until one of them closes."""
    while True:
        for source in select.select([client, server], [], [])[0]:
            if not (data := source.recv(CHUNK)):
                return
            yield (server if source is client else client), data


class ApiRelay:
    """Takes plain HTTP from the operator, so that it can tell watches and evictions from other requests."""

    def __init__(self, api_port: int, drops_lists: bool, trickles_schemas: bool) -> None:
        self.api_port = api_port
        self.drops_lists = drops_lists
        # Answers about OpenAPI schemas arrive one byte at a time, so that they neither end nor time out.
        self.trickles_schemas = trickles_schemas
        self.is_trickling = False
        self.dropped_lists: list[bytes] = []
        self.watches: set[socket.socket] = set()
        self.dropped: set[socket.socket] = set()
        self.before_eviction: Callable[[], None] = lambda: None
        self.eviction_codes: list[int] = []
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        # A TLS 1.3 session ticket makes a socket readable without data.
        self.tls.maximum_version = ssl.TLSVersion.TLSv1_2

    def drop_watches(self) -> None:
        """From now on, connections that have carried a watch stay open and deliver nothing."""
        self.dropped = set(self.watches)

    def handle(self, client: socket.socket) -> None:
        with self.tls.wrap_socket(socket.create_connection(("127.0.0.1", self.api_port))) as server:
            evicts = False
            for destination, data in chunks(client, server):
                if client in self.dropped:
                    break
                line = data.partition(b"\r\n")[0]
                if self.drops_lists and b"limit=500" in line:
                    self.dropped_lists.append(line)
                    continue
                if self.trickles_schemas and line.startswith(b"GET /openapi/"):
                    server.sendall(data)
                    self.is_trickling = True
                    for byte in server.recv(CHUNK):
                        client.sendall(bytes([byte]))
                        time.sleep(1)
                    return
                if line.startswith(b"GET ") and b"watch=true" in line:
                    self.watches.add(client)
                elif line.startswith(b"POST ") and b"/eviction" in line:
                    evicts = True
                    self.before_eviction()
                elif evicts and line.startswith(b"HTTP/"):
                    evicts = False
                    self.eviction_codes.append(int(line.split()[1]))
                destination.sendall(data)
            if evicts:  # the operator has stopped waiting for the answer
                self.eviction_codes.append(int(server.recv(CHUNK).split()[1]))
        while client in self.dropped and client.recv(CHUNK):
            pass


class Tunnel:
    """An HTTP CONNECT and SOCKS5 proxy that leads to the API server, whichever host is asked for."""

    def __init__(self, api_port: int) -> None:
        self.api_port = api_port
        self.requests: list[bytes] = []

    def handle(self, client: socket.socket) -> None:
        request, reply = client.recv(CHUNK), b"HTTP/1.1 200 OK\r\n\r\n"
        if request.startswith(b"\x05"):
            client.sendall(b"\x05\x00")
            request, reply = client.recv(CHUNK), b"\x05\x00\x00\x01" + bytes(6)
        self.requests.append(request)
        client.sendall(reply)
        with socket.create_connection(("127.0.0.1", self.api_port)) as server:
            for destination, data in chunks(client, server):
                destination.sendall(data)
