"""Reads, changes and watches objects of the Kubernetes cluster that KUBECONFIG names."""

import json
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from . import kube_api
from .waiting import Failed, wait_until

# Seconds to wait for something that should happen promptly; generous for a busy machine.
TIMEOUT = 45


def kubectl(*args: object, stdin: str | None = None, ok: bool = True, timeout: float = 60) -> tuple[str, str]:
    """Runs kubectl. With `ok` it must succeed; returns (stdout, stderr)."""
    command = ["kubectl", *map(str, args)]
    with kube_api.changing():
        run = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout)
    if ok and run.returncode:
        raise Failed(f"kubectl {' '.join(map(str, args))}: {run.stderr.strip() or run.stdout.strip()}")
    if not ok and not run.returncode:
        raise Failed(f"kubectl {' '.join(map(str, args))} should have been refused, but: {run.stdout.strip()}")
    return run.stdout, run.stderr


class Watch:
    """Every version of one object from now on, as the API server reports them.

    `name` may be a `--selector=…`, and `flags` are more of `kubectl get`.
    """

    def __init__(self, kind: str, name: str, namespace: str = "default", *flags: str) -> None:
        self.out = tempfile.NamedTemporaryFile()  # noqa: SIM115  closed by __exit__
        self.child = subprocess.Popen(
            ["kubectl", "get", kind, name, "-n", namespace, "--watch", "--output=json", *flags],
            stdout=self.out,
            stderr=subprocess.DEVNULL,
        )

    def __enter__(self) -> Self:
        # The object as it is now comes first; before that, the watch is not in place.
        wait_until(TIMEOUT, "the watch begins", self.seen)
        return self

    def __exit__(self, *_: object) -> None:
        self.child.terminate()
        self.child.wait(10)
        self.out.close()

    def seen(self) -> list[Any]:
        """The versions so far, oldest first."""
        text, at, found = Path(self.out.name).read_text(errors="replace").lstrip(), 0, []
        while at < len(text):
            try:
                version, at = json.JSONDecoder().raw_decode(text, at)
            except ValueError:  # the last one is still being written
                break
            found.append(version)
            at += len(text[at:]) - len(text[at:].lstrip())
        return found

    def until(self, version: str) -> list[Any] | None:
        """The versions so far if that one is among them, or None."""
        found = self.seen()
        return found if any(each["metadata"]["resourceVersion"] == version for each in found) else None


def get(kind: str, name: str, namespace: str = "default", **query: str) -> Any:
    """The object, or None. With an empty name, the list of those that `query` selects."""
    try:
        return kube_api.read(kind, name, namespace, **query)
    except OSError as error:
        raise Failed(f"get {kind} {name}: {error}") from error


def condition(found: Any, kind: str) -> tuple[str | None, str, str]:
    """(status, reason, message) of a condition, (None, '', '') when absent."""
    for entry in ((found or {}).get("status") or {}).get("conditions") or []:
        if entry["type"] == kind:
            return entry["status"], entry.get("reason", ""), entry.get("message", "")
    return None, "", ""


def told(
    name: str, reason: str, type_: str = "Normal", contains: Sequence[str] = (), namespace: str = "default"
) -> None:
    """Waits for an event about an object: of that reason, of that type, and with these texts in its message."""

    def probe() -> bool:
        events = get("event", "", namespace, fieldSelector=f"involvedObject.name={name},reason={reason}")
        found = [(event["type"], event["message"]) for event in events["items"]]
        if not any(kind == type_ and all(text in message for text in contains) for kind, message in found):
            raise Failed(f"events {reason} of {name}: {found}")
        return True

    wait_until(TIMEOUT, f"an event {reason} of {name}", probe)
