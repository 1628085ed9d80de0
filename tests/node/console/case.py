"""What the console's tests share."""

import http.client
import unittest
from typing import Any, ClassVar

from browser import chromium
from lib.files import scratch
from lib.waiting import eventually
from playwright.sync_api import Browser, Page, expect
from scene import Scene


def get(scene: Scene, path: str, method: str = "GET", node: int = 0, token: str = "") -> tuple[int, Any, bytes]:
    """Sends the path as it is, and follows no redirect."""
    connection = http.client.HTTPConnection("127.0.0.1", scene.ports[node][1], timeout=15)
    login = {"Authorization": f"Bearer {token}"} if token else {}
    connection.request(method, path, headers={"Connection": "close", **login})
    response = connection.getresponse()
    return response.status, response.headers, response.read()


class ConsoleCase(unittest.TestCase):
    browser: ClassVar[Browser]

    @classmethod
    def setUpClass(cls) -> None:
        cls.browser = cls.enterClassContext(chromium())

    def start(self, nodes: int, *flags: str) -> Scene:
        scene = self.enterContext(Scene(self.enterContext(scratch()), nodes, *flags))
        eventually(lambda: all(scene.get(node, "/readyz") for node in range(nodes)))
        return scene

    def open(self, url: str) -> Page:
        """The test fails on a script error, a policy violation, or a request for anything but the console."""
        self.page = self.enterContext(self.browser.new_context()).new_page()
        self.requests: list[str] = []
        errors: list[object] = []
        self.page.on("pageerror", errors.append)
        self.page.on("console", lambda line: errors.append(line.text) if "Content Security" in line.text else None)
        self.page.on("request", lambda request: self.requests.append(request.url))
        base = url.partition("#")[0].rstrip("/")
        self.addCleanup(lambda: self.assertEqual([*errors, *(r for r in self.requests if not r.startswith(base))], []))
        self.page.goto(url)
        return self.page

    def sees(self, selector: str, text: Any) -> None:
        def check() -> bool:
            # Left to itself, Playwright backs off to one check a second.
            expect(self.page.locator(selector)).to_contain_text(text, timeout=200)
            return True

        eventually(check)

    def lists(self, *names: str) -> None:
        expect(self.page.locator("#streams .name")).to_have_text(list(names))
