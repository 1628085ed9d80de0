"""The world of the end-to-end tests: a Kubernetes with real nodes, the charts, and publishers with a ledger in a pod."""

import contextlib
import json
import os
import re
import select
import subprocess
import urllib.request
from pathlib import Path

from lib.kube_console import check_console  # noqa: F401
from lib.kube import TIMEOUT, Watch, condition, get, kubectl, told  # noqa: F401
from lib.tier import say
from lib.waiting import Failed, expect, wait_until  # noqa: F401

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]

CLUSTER_TOOL = HERE / "cluster"
CLUSTERS = "streamclusters.headwater.dev"
STREAMS = "streams.headwater.dev"
# Where everything is installed. The ledger lives apart: it outlives both others.
OPERATOR_SPACE, SPACE, LEDGER_SPACE = "headwater-system", "store", "ledger"
VERSION = re.search(r'(?m)^appVersion: "(.+)"', (ROOT / "charts/headwater-operator/Chart.yaml").read_text()).group(1)
# What the charts run when nothing is said, a newer build to go to, and the publishers'.
IMAGE, NEXT_IMAGE, AUDIT_IMAGE = f"headwater:{VERSION}", "headwater:next", "headwater-audit:test"
# Makes of this build an older one: it neither reads nor writes what came after the first formats.
OLDER = "HEADWATER_FORMAT_LEVEL=1"
# Publishing may stand still for so long, in seconds, whatever is done to the cluster.
LONGEST_GAP = 5


def target_binaries():
    """The three programs, as HEADWATER_BIN, OPERATOR_BIN and AUDIT_BIN name them, else of the debug build."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug"
    given = (("HEADWATER_BIN", "headwater"), ("OPERATOR_BIN", "headwater-operator"), ("AUDIT_BIN", "headwater-audit"))
    return [Path(os.environ.get(variable, target / name)) for variable, name in given]


def plugin():
    """`kubectl headwater`, which kubectl finds on the PATH."""
    return target_binaries()[1].parent / "kubectl-headwater"


def pack_images(folder):
    """Packs what the nodes are to run. Returns the tars."""
    node, operator, audit = target_binaries()
    tars = []
    for name, what in ((IMAGE, (OLDER, node, operator)), (NEXT_IMAGE, (node, operator)), (AUDIT_IMAGE, (audit,))):
        tars.append(f"{folder}/{len(tars)}.tar")
        subprocess.run([HERE / "image", name, tars[-1], *what], check=True)
    return tars


def helm(*args):
    """Runs helm, which must succeed."""
    run = subprocess.run(["helm", *map(str, args)], capture_output=True, text=True, timeout=180)
    expect(not run.returncode, f"helm {' '.join(map(str, args))}: {run.stderr.strip() or run.stdout.strip()}")
    return run.stdout


def cluster_tool(*args):
    """Does something to our own cluster that nobody can do to somebody else's: see its usage."""
    run = subprocess.run([CLUSTER_TOOL, *map(str, args)], capture_output=True, text=True, timeout=90)
    expect(not run.returncode, f"tests/kubernetes/e2e/cluster {' '.join(map(str, args))}: {run.stderr.strip()}")
    return run.stdout


def delete_pods(*names, flags=()):
    """Returns when these pods are gone. kubectl's own wait can take a successor of the same name for the deleted pod."""
    def uids():
        return {pod["metadata"]["uid"] for name in names if (pod := get("pod", name, SPACE))}

    before = uids()
    kubectl("delete", "pod", *names, "-n", SPACE, "--wait=false", *flags)
    wait_until(60, f"{', '.join(names)} deleted", lambda: not before & uids())


@contextlib.contextmanager
def forwarded(target, space, port=4222):
    """A loopback port that leads to a pod or service."""
    child = subprocess.Popen(["kubectl", "port-forward", "-n", space, target, f":{port}"],
                             stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    try:
        line = child.stdout.readline()
        found = re.match(r"Forwarding from 127\.0\.0\.1:(\d+) ", line)
        expect(found, f"no way to {space}/{target}: {line!r}")
        yield int(found.group(1))
    finally:
        child.kill()
        child.wait()


def status_writes(operator):
    """How often this operator has written the status of any object."""
    with forwarded(f"pod/{operator}", OPERATOR_SPACE, 9090) as port, urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as answer:
        lines = answer.read().decode().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith("headwater_operator_status_writes_total"))


def taken_early(events):
    """Pods that served and were told to go while another one was away, from all that was reported of them in turn."""
    serves, found = {}, []
    for event in events:
        pod = event["object"]
        name, conditions = pod["metadata"]["name"], pod["status"].get("conditions") or []
        goes = event["type"] == "DELETED" or "deletionTimestamp" in pod["metadata"]
        away = [other for other, well in serves.items() if other != name and not well]
        if goes and serves.get(name) and away:
            found.append(f"{name} without {', '.join(away)}")
        serves[name] = not goes and any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)
    return found


@contextlib.contextmanager
def one_at_a_time():
    """Fails if a pod is taken away meanwhile although another one does not serve."""
    with Watch("pods", "--selector=headwater.dev/cluster=headwater", SPACE, "--output-watch-events") as watch:
        yield
        early = taken_early(watch.seen())
    expect(not early, f"taken away too early: {early}")


class Ledgers:
    """Publishers in the cluster that write down every confirmation; `tests/audit/src/keep.rs` has their orders.

    There are two ledgers: of a stream that keeps everything, and of one that keeps the newest message of each subject, as
    a key-value bucket does. They run as a DaemonSet on one machine, so that draining it passes them by, as it does in real life.
    """

    # Each message is a Raft entry and an fsync on three nodes, and the three shards' clusters share the machine.
    RATE_FACTOR = 2.5 if os.environ.get("HEADWATER_LONG") else 1
    STREAMS = {
        "ORDERS": ["--subject", "orders.{n}", "--rate", f"{10 * RATE_FACTOR:g}"],
        "KEYS": ["--subject", "keys.{n}", "--rate", f"{4 * RATE_FACTOR:g}", "--history", "1"],
    }

    def __init__(self, space=SPACE, ca=None, streams=tuple(STREAMS)):
        """For the cluster in `space`; with the file of a CA, over TLS."""
        self.space, home = space, LEDGER_SPACE if space == SPACE else space
        machine = json.loads(kubectl("get", "nodes", "-o", "json")[0])["items"][0]["metadata"]["labels"]["kubernetes.io/hostname"]
        labels = {"app": "ledger"}
        server = f"nats://headwater.{space}.svc:4222"
        containers = [{"name": stream.lower(), "image": AUDIT_IMAGE, "imagePullPolicy": "Never", "stdin": True,
                       "args": ["keep", "--servers", server, "--stream", stream, *self.STREAMS[stream]]}
                      for stream in streams]
        if home != space:
            kubectl("create", "namespace", home)
        volumes = []
        if ca:
            kubectl("create", "configmap", "ca", "-n", home, f"--from-file=ca.crt={ca}")
            volumes = [{"name": "ca", "configMap": {"name": "ca"}}]
            for container in containers:
                container.update(env=[{"name": "SSL_CERT_FILE", "value": "/ca/ca.crt"}], volumeMounts=[{"name": "ca", "mountPath": "/ca"}])
        kubectl("apply", "-f", "-", stdin=json.dumps({
            "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "ledger", "namespace": home},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {
                "nodeSelector": {"kubernetes.io/hostname": machine}, "containers": containers, "volumes": volumes}}},
        }))
        kubectl("rollout", "status", "daemonset/ledger", "-n", home, "--timeout=60s", timeout=70)
        pod = json.loads(kubectl("get", "pods", "-n", home, "-l", "app=ledger", "-o", "json")[0])["items"][0]["metadata"]["name"]
        attach = ["kubectl", "attach", "--quiet", "-i", "-n", home, pod, "-c"]
        self.attached = {stream: subprocess.Popen([*attach, stream.lower()], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
                         for stream in streams}
        self.machine = machine
        self.publishing = False
        self.confirmed = dict.fromkeys(streams, 0)

    def order(self, text, seconds=90):
        """Gives one order to all ledgers at once and returns their answers by stream."""
        for attached in self.attached.values():
            attached.stdin.write(f"{text}\n".encode())
            attached.stdin.flush()
        answers = {}
        for stream, attached in self.attached.items():
            ready, _, _ = select.select([attached.stdout], [], [], seconds)
            line = attached.stdout.readline() if ready else b""
            expect(line, f"the ledger of {stream} does not answer {text!r}")
            answers[stream] = json.loads(line)
        wrong = {stream: answer["error"] for stream, answer in answers.items() if "error" in answer}
        expect(not wrong, f"{text!r} is answered {wrong}")
        return answers

    def publish(self):
        """Goes on publishing."""
        if not self.publishing:
            self.order("publish")
            self.publishing = True

    def rest(self):
        """Stops publishing; returns how it went since `publish`."""
        self.publishing = False
        return self.order("rest")

    def audit(self, pods):
        """Reads everything back from each of these pods; fails unless all that was ever confirmed is there, once.

        Returns how much that is.
        """
        reports = self.order("audit " + ",".join(f"nats://{pod}.headwater-nodes.{self.space}.svc:4222" for pod in pods))
        for stream, report in reports.items():
            expect(not report["counts"], f"{stream}: {report['counts']}: " + "; ".join(f["text"] for f in report["findings"][:5]))
            expect(report["confirmed"] >= self.confirmed[stream], f"the ledger of {stream} is a new one: {report}")
            self.confirmed[stream] = report["confirmed"]
        return sum(self.confirmed.values())


class World:
    """What the cases share."""

    def __init__(self, rounds, seed, first_image):
        os.environ["PATH"] += f":{plugin().parent}"
        self.ledger = None
        self.rounds, self.seed, self.first_image = rounds, seed, first_image

    @staticmethod
    def cluster():
        """The StreamCluster object, or None."""
        return get(CLUSTERS, "headwater", SPACE)

    @staticmethod
    def pods(space=SPACE, selector="headwater.dev/cluster=headwater"):
        """Pods by name."""
        found = get("pod", "", space, labelSelector=selector)["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def tell(self):
        """Prints what one wants to see after a failure."""
        for what in (["get", "nodes,pvc,pods,streamclusters,streams", "-n", SPACE, "-o", "wide"],
                     ["get", "pods", "-n", OPERATOR_SPACE], ["get", "events", "-n", SPACE, "--sort-by=.lastTimestamp"],
                     ["get", CLUSTERS, "-n", SPACE, "-o", "jsonpath={.items[*].status}"],
                     ["logs", "-n", OPERATOR_SPACE, "-l", "app.kubernetes.io/name=headwater-operator", "--tail=5"],
                     ["logs", "-n", SPACE, "-l", "headwater.dev/cluster=headwater", "--tail=5", "--prefix"]):
            run = subprocess.run(["kubectl", *what], capture_output=True, text=True)
            shown = (run.stdout or run.stderr).strip().splitlines()[-15:]
            say(f"  kubectl {' '.join(what)}\n    " + "\n    ".join(line[:500] for line in shown))

    def at_rest(self):
        """True when the cluster is as its spec says; a Failed with the reason otherwise."""
        found = self.cluster()
        expect(found, "there is no StreamCluster")
        status = found.get("status") or {}
        wanted = found["spec"].get("replicas", 3)
        state = {kind: condition(found, kind) for kind in ("Ready", "Reconciling", "Stalled")}
        expect(status.get("observedGeneration") == found["metadata"]["generation"], f"status is of an older spec; {state}")
        expect(state["Ready"][0] == "True" and state["Reconciling"][0] == "False", f"{state}; operation {status.get('operation')}")
        counts = {key: status.get(key) for key in ("replicas", "readyReplicas", "recoveredReplicas", "updatedReplicas")}
        expect(set(counts.values()) == {wanted}, f"{wanted} wanted, {counts}")
        # The status may date from before a pod went away.
        serving = {name: condition(pod, "Ready")[0] == "True" and "deletionTimestamp" not in pod["metadata"] for name, pod in self.pods().items()}
        expect(list(serving.values()) == [True] * wanted, f"{wanted} wanted, pods that serve: {serving}")
        return True

    def settled(self, seconds=120):
        """Waits until cluster and stream are as their specs say."""
        wait_until(seconds, "the cluster is as its spec says", self.at_rest, interval=0.5)
        for kind in ("Ready", "Recovered", "DurabilityInSync"):
            kubectl("wait", f"--for=condition={kind}", STREAMS, "--all", "-n", SPACE, "--timeout=60s", timeout=70)

    def account(self, longest_gap=LONGEST_GAP):
        """Stops the publishers and audits: nothing lost, nothing stored twice, and no long standstill. Returns a note."""
        runs = self.ledger.rest()
        confirmed = self.ledger.audit(sorted(self.pods()))
        gap = max(run["longest_gap"] for run in runs.values())
        expect(not any(run["refused"] or run["unknown"] for run in runs.values()), f"publishes failed: {runs}")
        expect(gap <= longest_gap, f"publishing stood still for {gap:.1f} s")
        return f"{confirmed} confirmed, none lost, longest gap {gap:.1f} s"
