"""Checks, on a node's volume, that a replica was neither replaced nor fetched again."""

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from world import SPACE, expect, get, wait_until


def _read(replica_file: Path) -> Any:
    return json.loads(replica_file.read_text().partition("\n")[2])


@contextlib.contextmanager
def interval_replica_is_kept(pod: str) -> Iterator[None]:
    """Fails unless the pod's one `interval` replica has the same Raft id and block files after the block."""
    volume = get("pv", get("pvc", f"data-{pod}", SPACE)["spec"]["volumeName"])
    root = Path(volume["spec"]["local"]["path"])
    (replica_file,) = wait_until(
        60,
        f"{pod} has a replica that acknowledges in interval mode",
        lambda: [file for file in root.glob("**/replicas/*.replica") if _read(file)["weakest"] == "interval"],
    )
    raft_id = _read(replica_file)["raft_id"]
    directory = replica_file.parent.parent / "streams" / replica_file.stem / "blocks"
    blocks = wait_until(60, f"{directory} has a block file", lambda: list(directory.glob("*.blk")))
    with contextlib.ExitStack() as stack:
        # Held open, so that a refetched file cannot reuse the inode number.
        before = {block: os.fstat(stack.enter_context(block.open("rb")).fileno()) for block in blocks}
        yield
        replaced = [b.name for b, stat in before.items() if not b.exists() or not os.path.samestat(stat, b.stat())]
    after = _read(replica_file)
    expect(
        after["raft_id"] == raft_id and not after.get("may_have_lost") and not replaced,
        f"{pod} did not keep its replica: Raft id {raft_id} before, now {after}; block files replaced: {replaced}",
    )
