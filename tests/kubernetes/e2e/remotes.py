"""A mirror through the remotes file of a Secret. The remote is the cluster's own Service."""

import json

from disaster import apply, nats
from world import SPACE, STREAMS, expect, get, kubectl, wait_until


def create_secret() -> dict[str, str]:
    """Returns the cluster's `remotes`."""
    text = f'[[remotes]]\nname = "own"\nurls = ["nats://headwater.{SPACE}.svc:4222"]\n'
    kubectl("create", "secret", "generic", "remotes", "-n", SPACE, f"--from-literal=remotes.toml={text}")
    return {"secretName": "remotes"}


def mirror_reaches_its_origin() -> None:
    def has_contact() -> bool:
        found = get(STREAMS, "copy", SPACE)
        mirror = found["status"].get("mirror", {})
        # A change brings a new status before the next resync.
        kubectl("annotate", "--overwrite", STREAMS, "copy", "-n", SPACE, f"poke={found['metadata']['resourceVersion']}")
        expect(mirror.keys() == {"name", "remote", "lag"}, f"{mirror}, {found['status']['conditions'][0]}")
        return bool(json.loads(nats("stream", "info", "copy", "--json"))["state"]["messages"])

    apply("Stream", "copy", {"mirror": {"name": "ORDERS", "remote": "own"}, "deletionPolicy": "Delete"})
    wait_until(60, "the mirror has messages and reports its lag", has_contact)
    kubectl("delete", STREAMS, "copy", "-n", SPACE)
