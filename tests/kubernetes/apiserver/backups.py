"""Backups and Restores, with the real Job controller and the real command."""

from typing import Any

from cases import create, js, publish, shard, stream_info
from harness import World
from kinds import apply_all, converged, counted, manifest, patch, poke, reaches, resource, typed_case
from kubelet import run_job
from lib import s3
from lib.kube import TIMEOUT, get, kubectl, told
from lib.waiting import expect, wait_until

VOLUME = {"persistentVolumeClaim": {"claimName": "backups"}}

shard("durability")


def succeeds(world: World, kind: str, name: str, job: str = "") -> Any:
    run_job(world, job or f"{name}-{kind.lower()}")
    return reaches(kind, name, "Ready", "True", "Succeeded")["lastSuccess"]


@typed_case
def a_restore_never_overwrites(world: World) -> None:
    """a Backup runs once; a Restore fails on an existing stream, is retried, and keeps a manifest from creating it"""
    create(world, "saved")
    create(world, "second")
    create(world, "third")
    publish(world, "saved", 5)
    apply_all(manifest("Backup", "once", storage=VOLUME, accounts=["$G"], exclude=["third"]))
    taken = succeeds(world, "Backup", "once")
    expect(taken["verified"] and taken["id"] in kubectl("get", "hbk", "-o", "wide")[0], f"{taken}")
    kubectl("delete", "job", "once-backup")

    publish(world, "saved", 1)
    apply_all(manifest("Restore", "back", storage=VOLUME, backupID=taken["id"], streams=["saved"]))
    run_job(world, "back-restore")
    reaches("Restore", "back", "Stalled", "True", "Failed", "StreamExists", "saved")
    told("back", "RunFailed", "Warning", ["StreamExists"])
    expect(stream_info(world, "saved")["state"]["messages"] == 6, "the stream was overwritten")

    js(world, "STREAM.DELETE.saved")
    apply_all(manifest("Stream", "saved"), manifest("Stream", "unrelated"))
    reaches("Stream", "saved", "Ready", "False", "AwaitingRestore", "Restore back")
    converged("Stream", "unrelated")
    apply_all(manifest("Backup", "held", storage=VOLUME, schedule="0 0 31 2 *"))
    reaches("Backup", "held", "Ready", "False", "AwaitingRestore")
    expect(get("cronjob", "held-backup")["spec"]["suspend"], "the schedule runs during the restore")
    kubectl("delete", "job", "back-restore")
    expect(succeeds(world, "Restore", "back")["messages"] == 5, "the status has another count")
    poke("Stream", "saved")
    converged("Stream", "saved")
    expect(stream_info(world, "saved")["state"]["messages"] == 5, "the manifest did not adopt the restored stream")

    part = {"streams": ["$G/saved"], "newName": "part", "subjects": ["part"], "upToSequence": 2, "replicas": 3}
    apply_all(manifest("Restore", "part", storage=VOLUME, consumers=False, **part))
    succeeds(world, "Restore", "part")
    expect(stream_info(world, "part")["state"]["messages"] == 2, "upToSequence had no effect")
    js(world, "STREAM.DELETE.second")
    js(world, "STREAM.DELETE.third")
    apply_all(manifest("Restore", "rest", storage=VOLUME, skipExisting=True, placement=False, origins=False))
    expect(succeeds(world, "Restore", "rest")["streams"] == 1, "not only the missing stream was restored")
    reaches("Restore", "rest", "Ready", "True", "Succeeded", "data was not restored", "spec.skipExisting skipped")
    told("rest", "RunSucceeded", "Normal", ["data was not restored", "spec.skipExisting skipped"])
    wait_until(TIMEOUT, "the schedule resumes", lambda: get("cronjob", "held-backup")["spec"]["suspend"] is False)
    expect(not get("job", "once-backup"), "the finished Backup ran again")


@typed_case
def a_schedule_reports_its_runs(world: World) -> None:
    """a scheduled Backup to S3 reports a taken name, a bad schedule, wrong keys, its last success and its age"""

    def gauge(name: str) -> int:
        return counted(world, f"headwater_operator_backup_{name}_seconds", 'backup="nightly"')

    def start_run(job: str, **keys: str) -> None:
        data = {**s3.KEYS, **keys}
        apply_all({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s3"}, "stringData": data})
        kubectl("create", "job", job, "--from=cronjob/nightly-backup")

    never = "0 0 31 2 *"
    with s3.serve("weed", world.dir / "s3") as server:
        storage = {"s3": {"bucket": s3.BUCKET, "endpoint": f"http://127.0.0.1:{server.port}", "secretName": "s3"}}
        kubectl("create", "cronjob", "nightly-backup", "--image=other", f"--schedule={never}")
        retention = {"keepLast": 1, "keepWithin": "7d"}
        apply_all(manifest("Backup", "nightly", storage=storage, schedule=never, retention=retention))
        reaches("Backup", "nightly", "Ready", "False", "NameTaken")
        kubectl("delete", "cronjob", "nightly-backup")
        patch("Backup", "nightly", schedule="at night")
        reaches("Backup", "nightly", "Stalled", "True", "Refused", "spec.schedule")
        patch("Backup", "nightly", schedule=never, overdueAfter="2h")
        reaches("Backup", "nightly", "Ready", "True", "Scheduled")

        start_run("first", AWS_SECRET_ACCESS_KEY="mistyped-key")
        run_job(world, "first")
        status = reaches("Backup", "nightly", "Stalled", "True", "Failed", "AccessDenied")
        expect("mistyped-key" not in str(status) and not gauge("last_success_time"), f"{status}")
        start_run("second")
        taken = succeeds(world, "Backup", "nightly", "second")

    wait_until(TIMEOUT, "the metrics", lambda: gauge("last_success_time") and 1 < gauge("age") < gauge("max_age"))
    kubectl("delete", "job", "second")
    patch("Backup", "nightly", overdueAfter="1s")
    expect(reaches("Backup", "nightly", "Ready", "False", "Overdue")["lastSuccess"] == taken, "the run is forgotten")
    kubectl("delete", resource("Backup"), "nightly")
    wait_until(TIMEOUT, "the metrics are gone", lambda: not gauge("age"))
