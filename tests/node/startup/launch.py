"""Server processes that last for one test."""

import json
import os
import tempfile
import unittest
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from lib.processes import Process
from lib.programs import find_headwater, find_nats_server
from lib.waiting import eventually

HEADWATER, NATS = os.path.abspath(find_headwater()), find_nats_server()
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def page(path: str, port: int = 8222) -> Any:
    with _direct.open(f"http://127.0.0.1:{port}{path}", timeout=10) as answer:
        return json.load(answer)


def change(token: str) -> int:
    """The status of an admin request that changes something."""
    body, headers = b'{"holder":"me","ttl_ms":20000}', {"Authorization": f"Bearer {token}"}
    try:
        with _direct.open(urllib.request.Request("http://127.0.0.1:8222/v1/fence", body, headers), timeout=10):
            return 200
    except urllib.error.HTTPError as error:
        return error.code


class Server:
    def __init__(self, command: list[str], directory: Path, variables: dict[str, str]) -> None:
        env = {"HOME": str(directory / "home"), "TMPDIR": str(directory), **variables}
        with tempfile.NamedTemporaryFile(dir=directory, suffix=".log", delete=False) as log:
            self.log = Path(log.name)
        self.process = Process(command, self.log, env, directory)

    def until(self, text: str = "Server is ready") -> str:
        """The log, once it has this text."""

        def has_text_or_ended() -> bool:
            assert self.process.poll() is not None or text in self.log.read_text(), self.log.read_text()
            return True

        eventually(has_text_or_ended)
        log = self.log.read_text()
        assert text in log, log
        return log

    def kill(self) -> None:
        self.process.kill()


class Case(unittest.TestCase):
    maxDiff = None

    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="headwater-startup-")))

    def write(self, name: str, text: str, encoding: str = "utf-8") -> None:
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_bytes(text.encode(encoding))

    def start(self, flags: str, binary: str = HEADWATER, /, **variables: str) -> Server:
        server = Server([binary, *flags.split()], self.directory, variables)
        self.addCleanup(server.kill)
        return server

    def finish(self, flags: str, binary: str = HEADWATER, /, **variables: str) -> tuple[int, str]:
        server = self.start(flags, binary, **variables)
        return server.process.wait(60), server.log.read_text()
