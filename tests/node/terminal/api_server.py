"""A mock Kubernetes API server."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

NOT_FOUND = {"kind": "Status", "status": "Failure", "reason": "NotFound", "message": "not found", "code": 404}


@contextmanager
def api_server(kubeconfig: Path, objects: dict[str, list[Any]]) -> Iterator[list[str]]:
    """Serves fixed objects by resource, and writes a kubeconfig. Yields the changes requested."""
    changes = []

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            *_, parent, last = self.path.split("?")[0].split("/")
            named = (each for each in objects.get(parent, []) if each["metadata"]["name"] == last)
            body = {"metadata": {}, "items": objects[last]} if last in objects else next(named, NOT_FOUND)
            if self.command != "GET":
                changes.append(f"{self.command} {parent}/{last}")
            self.send_response(404 if body is NOT_FOUND else 200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        do_GET = do_PATCH = do_DELETE = respond

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        kubeconfig.write_text(
            f"clusters: [{{name: a, cluster: {{server: 'http://127.0.0.1:{server.server_port}'}}}}]\n"
            "contexts: [{name: a, context: {cluster: a}}]\ncurrent-context: a\n"
        )
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield changes
        finally:
            server.shutdown()
