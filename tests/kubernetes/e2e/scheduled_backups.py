"""A Backup's schedule, retention and CA, with the real CronJob controller and a real S3 server."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

from disaster import apply, nats, succeeded
from lib.files import scratch
from lib.s3 import BUCKET, KEYS, serve
from world import SPACE, World, expect, get, kubectl, target_binaries, wait_until

# This process's address in the network of tests/kubernetes/e2e/cluster.
CONTROL_PLANE = "10.250.0.1"


@contextlib.contextmanager
def s3_server() -> Iterator[Any]:
    expect(shutil.which("weed"), "SeaweedFS is missing; tests/tools/install s3 installs it")
    with scratch() as directory, serve("weed", directory / "s3", CONTROL_PLANE) as server:
        endpoint = f"https://{CONTROL_PLANE}:{server.tls_port}"
        yield {"endpoint": endpoint, "bucket": BUCKET, "ca": str(server.ca_file), "keys": KEYS}


def stored_ids(s3: Any) -> list[str]:
    flags = [f"--storage=s3://{s3['bucket']}", f"--s3-endpoint={s3['endpoint']}", f"--s3-ca-file={s3['ca']}"]
    command = [target_binaries()[0], "backup", "list", "--json", *flags]
    listing = json.loads(subprocess.check_output(command, env=s3["keys"], timeout=90))
    return [each["id"] for each in listing["backups"]]


def next_success(earlier: list[str]) -> str:
    def probe() -> Any:
        status = get("backups.headwater.dev", "all", SPACE).get("status", {})
        latest = status.get("lastSuccess", {}).get("id")
        expect(latest and latest not in earlier, f"{status}")
        return latest

    return str(wait_until(180, "a scheduled run succeeds", probe))


def contents(stream: str) -> list[Any]:
    state = json.loads(nats("stream", "info", stream, "--json"))["state"]
    return [state[key] for key in ("messages", "bytes", "first_ts", "last_seq", "last_ts")]


def a_schedule_backs_up_to_s3_and_prunes(world: World) -> None:
    """a schedule fires three times to S3 with a private CA, keeps the last two backups, and the newest is restored"""
    ledger: Any = world.ledger
    with s3_server() as s3, contextlib.ExitStack() as cleanup:
        cleanup.callback(kubectl, "delete", "-n", SPACE, "--ignore-not-found", "hbk/all", "hrs/all", "secret/s3")
        keys = [f"--from-literal={name}={value}" for name, value in s3["keys"].items()]
        kubectl("create", "secret", "generic", "s3", "-n", SPACE, *keys, f"--from-file=ca.crt={s3['ca']}")
        storage = {"s3": {"bucket": s3["bucket"], "endpoint": s3["endpoint"], "secretName": "s3", "caSecretName": "s3"}}
        spec = {"storage": storage, "schedule": "* * * * *", "retention": {"keepLast": 2}}
        ledger.publish()
        apply("Backup", "all", spec)
        ids = [next_success([])]
        ledger.rest()
        for _ in range(2):
            ids.append(next_success(ids))
        apply("Backup", "all", {**spec, "suspend": True})
        cronjob = ("cronjob", "all-backup", "-n", SPACE, "-o", "jsonpath={.spec.suspend}{.status.active}")
        wait_until(120, "the CronJob is suspended and idle", lambda: kubectl("get", *cronjob)[0] == "true")
        # A fourth run may have started before the suspension.
        kept = stored_ids(s3)
        expect(len(kept) == 2 and ids[2] in kept and ids[0] not in kept, f"of {ids}, the storage has {kept}")

        apply("Restore", "all", {"storage": storage, "streams": ["ORDERS"], "newName": "COPY", "subjects": ["copy.>"]})
        expect(succeeded("restores")["id"] == kept[-1], "an older backup was restored")
        cleanup.callback(nats, "stream", "rm", "COPY", "--force")
        copy, original = contents("COPY"), contents("ORDERS")
        expect(copy == original, f"restored {copy} of {original}")
