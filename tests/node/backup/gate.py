"""A TCP proxy that stops at a known point, so that a fault always hits a command in mid-run."""

import contextlib
import socket
import threading
from typing import Self


class Gate:
    """Forwards `budget` bytes to and from a loopback port, and holds the rest until it is opened or cut."""

    def __init__(self, target: int, budget: int) -> None:
        self._target, self._budget = target, budget
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets = [self._listener]
        self._reached, self._open = threading.Event(), threading.Event()
        self._is_cut = False
        self.port: int = self._listener.getsockname()[1]

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.cut()
        for each in self._sockets:
            each.close()

    def until_reached(self) -> None:
        assert self._reached.wait(60), "the command never reached the gate"

    def open(self) -> None:
        self._open.set()

    def cut(self) -> None:
        """Drops every connection, now and later."""
        self._is_cut = True
        self.drop_connections()

    def drop_connections(self) -> None:
        for each in self._sockets[0 if self._is_cut else 1 :]:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.open()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                pair = [self._listener.accept()[0], socket.create_connection(("127.0.0.1", self._target))]
                self._sockets += pair
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and not self._is_cut:
                self._budget -= len(data)
                if self._budget < 0:
                    self._reached.set()
                    self._open.wait()
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
