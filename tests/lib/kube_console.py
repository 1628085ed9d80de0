"""Runs `kubectl headwater console`, for this tier and the end-to-end tier."""

import json
import os
import subprocess
import urllib.error
import urllib.request

from .waiting import expect


def status_of(url: str, method: str = "GET") -> int:
    try:
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=30) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        return error.code


def check_console(*args: str) -> None:
    """The plugin opens the console of three nodes, relays nothing else, and stops on a signal."""
    command, env = ["kubectl-headwater", "console", *args], {**os.environ, "BROWSER": "echo"}
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as plugin:
        try:
            assert plugin.stdout
            url, opened = plugin.stdout.readline().strip(), plugin.stdout.readline().strip()
            expect(url.endswith("/ui") and opened == url, f"printed {url!r}, opened {opened!r}")
            with urllib.request.urlopen(url, timeout=30) as page:
                expect("default-src 'none'" in page.headers["Content-Security-Policy"], page.headers)
                expect(page.headers.get_all("Content-Type") == ["text/html; charset=utf-8"], page.headers)
            with urllib.request.urlopen(f"{url}/api/view?filter=no+such+stream", timeout=30) as answer:
                view = json.load(answer)
            expect(len(view["nodes"]) == 3 and not view["streams"], view)
            expect(status_of(f"{url}/main.js") == 200, "the script is not relayed")
            expect(status_of(f"{url}/api/view", "POST") == 405, "a POST is relayed")
            origin, prefix, _ = url.rsplit("/", 2)
            for other in (f"{origin}/ui", f"{origin}/{prefix}/varz", f"{url}/../varz", f"{url}/..%2Fvarz"):
                expect(status_of(other) == 404, f"{other} is relayed")
        finally:
            plugin.terminate()
    expect(plugin.returncode == 0, f"exit status {plugin.returncode}")
