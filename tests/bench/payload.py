"""The benchmark payload: seeded random bytes, because `nats bench` defaults to zeros and both servers compress those.

Every message of one size carries the same bytes. That is sufficient as long as the servers compress each message
separately; compression across messages would need a different payload for each.
"""

import base64
import random
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

SEED = 1


def generate(size: int) -> bytes:
    return random.Random(SEED).randbytes(size)


@contextmanager
def flags(size: int) -> Iterator[list[str]]:
    """Yields the flags that make `nats bench js pub` send the payload."""
    with tempfile.NamedTemporaryFile(prefix="headwater-bench-payload-") as file:
        file.write(generate(size))
        file.flush()
        yield ["--payload", file.name]


def mismatch(api: Callable[..., Mapping[str, Any]], stream: str, size: int) -> str:
    """Reads the stream's first and last message through `api(subject, body)`.

    Returns what is wrong with them, or "" if both carry the payload.
    """
    info = api(f"STREAM.INFO.{stream}")
    if "state" not in info:
        return f"cannot read the state of {stream}: {info.get('error', info)}"
    expected = generate(size)
    for seq in (info["state"]["first_seq"], info["state"]["last_seq"]):
        answer = api(f"STREAM.MSG.GET.{stream}", {"seq": seq})
        if "message" not in answer:
            return f"cannot read message {seq} of {stream}: {answer.get('error', answer)}"
        stored = base64.b64decode(answer["message"].get("data", ""))
        if stored != expected:
            return (
                f"message {seq} of {stream} has the wrong payload: expected {size} bytes starting with "
                f"{expected[:8].hex()}, found {len(stored)} bytes starting with {stored[:8].hex()}"
            )
    return ""
