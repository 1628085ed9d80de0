"""The BusyBox image in a StatefulSet with the settings of NATS's Helm chart, without an operator."""

import contextlib
import json
import subprocess
import time
import urllib.request
from typing import Any

from lib.connection import Closed, Conn
from lib.files import scratch
from world import HERE, Failed, Ledgers, World, cluster_tool, expect, get, kubectl, target_binaries, wait_until

SPACE = "like-nats"
IMAGE = "headwater:next-busybox"
PODS = [f"headwater-{ordinal}" for ordinal in range(3)]
# The chart's is 10 s.
GRACE_SECONDS = 3
# A publisher is disconnected at each restart, and the Service may lead it to the same pod again.
LONGEST_GAP = 10


def configure(max_file_store: str) -> None:
    """Writes the configuration as the chart does: JSON, except for the quotes around sizes and variables."""
    settings = {
        "server_name": "$SERVER_NAME",
        "port": 4222,
        "http_port": 8222,
        "pid_file": "/var/run/nats/nats.pid",
        "lame_duck_grace_period": f"{GRACE_SECONDS}s",
        "lame_duck_duration": "30s",
        "jetstream": {"store_dir": "/data", "max_file_store": max_file_store, "max_memory_store": 0},
        "cluster": {
            "name": "nats",
            "port": 6222,
            "no_advertise": True,
            "routes": [f"nats://{pod}.headwater-nodes:6222" for pod in PODS],
        },
    }
    text = json.dumps(settings, indent=2, sort_keys=True)
    for bare in ("$SERVER_NAME", max_file_store):
        text = text.replace(f'"{bare}"', bare)
    manifest = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "config"}, "data": {"nats.conf": text}}
    kubectl("apply", "-n", SPACE, "-f", "-", stdin=json.dumps(manifest))


def pods() -> Any:
    return World.pods(SPACE, "app=like-nats")


def address(pod: str) -> str:
    return str(pods()[pod]["status"]["podIP"])


def rolled_out() -> None:
    kubectl("rollout", "status", "statefulset/headwater", "-n", SPACE, "--timeout=180s", timeout=190)


def install() -> None:
    # Only this case needs the image, so the other shards do not wait for it to load.
    with scratch() as directory:
        subprocess.run([HERE / "image", "--busybox", IMAGE, directory / "tar", target_binaries()[0]], check=True)
        cluster_tool("load", directory / "tar")
    configure("10Gi")
    kubectl("apply", "-n", SPACE, "-f", HERE / "like_nats.yaml")
    rolled_out()
    stream = {"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3, "allow_direct": True}
    with Conn((address(PODS[0]), 4222)) as conn:
        expect(conn.info["server_name"] == PODS[0] and not conn.info.get("connect_urls"), conn.info)
        reply = json.loads(conn.request("$JS.API.STREAM.CREATE.ORDERS", json.dumps(stream), timeout=30)[-1])
    expect("error" not in reply, reply)


def restart() -> None:
    """Restarts every pod. SIGTERM follows the preStop hook at once, and must not cut the grace period short."""
    before = {pod["metadata"]["uid"] for pod in pods().values()}
    # The last pod is the first to go.
    with Conn((address(PODS[-1]), 4222)) as conn:
        begun = time.monotonic()
        kubectl("rollout", "restart", "statefulset/headwater", "-n", SPACE)
        with contextlib.suppress(Closed):
            while True:
                conn.op(60)
        kept = time.monotonic() - begun
        expect(conn.info.get("ldm"), f"the client was not told of lame duck mode: {conn.info}")
        expect(kept >= GRACE_SECONDS, f"the client was disconnected after {kept:.1f} s")
    rolled_out()
    expect(not before & {pod["metadata"]["uid"] for pod in pods().values()}, "a pod was not restarted")
    failed_hooks = get("event", "", SPACE, fieldSelector="reason=FailedPreStopHook")["items"]
    expect(not failed_hooks, [event["message"] for event in failed_hooks])


def max_file_store(pod: str) -> int:
    with urllib.request.urlopen(f"http://{address(pod)}:8222/jsz", timeout=10) as reply:
        return int(json.load(reply)["config"]["max_storage"])


def reload(pod: str) -> None:
    """Does the work of the chart's reloader, once the kubelet has updated the file."""
    in_pod = ("exec", "-n", SPACE, pod, "--")
    kubectl(*in_pod, "sh", "-c", "until grep -q 5Gi /etc/nats-config/nats.conf; do sleep 0.2; done")
    expect(max_file_store(pod) == 10 << 30, f"{pod} has max_file_store {max_file_store(pod)} before the signal")
    kubectl(*in_pod, "nats-server", "-sl=reload=/var/run/nats/nats.pid")
    wait_until(30, f"{pod} has the new max_file_store", lambda: max_file_store(pod) == 5 << 30)


def run_cluster() -> str:
    install()
    ledger = Ledgers(SPACE, streams=["ORDERS"])
    ledger.publish()
    restart()
    configure("5Gi")
    # A change of its pod makes the kubelet update a volume at once.
    kubectl("annotate", "pods", *PODS, "-n", SPACE, "config=changed")
    for pod in PODS:
        reload(pod)
    [run] = ledger.rest().values()
    expect(run["confirmed"] and not run["refused"] and not run["unknown"], f"publishes failed: {run}")
    expect(run["longest_gap"] <= LONGEST_GAP, f"publishing stalled: {run}")
    restarts = {name: pod["status"]["containerStatuses"][0]["restartCount"] for name, pod in pods().items()}
    expect(not any(restarts.values()), f"containers were restarted: {restarts}")
    return f"{ledger.audit(PODS)} acknowledged, none lost, longest gap {run['longest_gap']:.1f} s"


def pods_and_logs() -> str:
    commands = (["get", "pods,events"], ["logs", "-l", "app=like-nats", "--tail=10", "--prefix"])
    runs = (subprocess.run(["kubectl", "-n", SPACE, *words], capture_output=True, text=True) for words in commands)
    return "".join(run.stdout + run.stderr for run in runs)


def a_statefulset_like_the_nats_chart_restarts_and_reloads(_world: World) -> str:
    """with the settings of NATS's chart, three pods form a cluster, restart under load and reload their ConfigMap"""
    kubectl("create", "namespace", SPACE)
    try:
        return run_cluster()
    except (Failed, OSError, subprocess.SubprocessError) as error:
        raise Failed(f"{error!r}\n{pods_and_logs()}") from error
    finally:
        kubectl("delete", "namespace", SPACE, "--wait=false")
