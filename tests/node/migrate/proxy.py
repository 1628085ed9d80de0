"""A proxy in front of a test's own server, which lets the test act on, or drop, each message to a client."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def proxy(port: int, passes: Callable[[bytes], bool | bytes]) -> Iterator[str]:
    """Yields its URL. `passes` gets each MSG or HMSG with its control line, and may return a replacement."""

    def upstream(client: socket.socket, server: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                server.sendall(data)
        with contextlib.suppress(OSError):
            server.shutdown(socket.SHUT_RDWR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
                for end in (server, self.request):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=upstream, args=(self.request, server), daemon=True).start()
                with server.makefile("rb") as reader:
                    while (line := reader.readline()).endswith(b"\n"):
                        body = reader.read(int(line.split()[-1]) + 2) if line.startswith((b"MSG", b"HMSG")) else b""
                        if verdict := not body or passes(line + body):
                            self.request.sendall(verdict if isinstance(verdict, bytes) else line + body)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"nats://127.0.0.1:{listener.server_address[1]}"
        finally:
            listener.shutdown()
