"""The clusters of the twins, and the ways in which one twin travels."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from lib.cluster import Cluster
from lib.connection import js_api
from lib.processes import run
from lib.programs import find_headwater, find_nats_cli, find_nats_server
from lib.waiting import expect, poll, wait_until
from programs import Json
from twin import FAMILY, TIMEOUT, Twin

# A request can be lost while a stream changes its leader.
INTERRUPTIONS = (OSError, KeyError)
# More than a replica keeps of its log before a checkpoint, and than it then purges at once.
LOG_ENTRIES = 256 + 64 + 10


class World:
    """One twin stays at `home`. The other starts in `cluster`, and can be copied `abroad` or to `nats`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        def site(name: str, nodes: int) -> Cluster:
            cluster = Cluster("headwater", find_headwater(), nodes, directory / name)
            cluster.flags = [["--balance=none"]] * nodes
            return stack.enter_context(cluster)

        self.home, self.cluster, self.abroad = site("home", 1), site("cluster", 3), site("abroad", 1)
        self.nats = stack.enter_context(Cluster("nats-server", find_nats_server(), 1, directory / "nats"))
        self.sites = (self.home, self.cluster, self.abroad, self.nats)
        self.paths = (directory / f"backup{number}" for number in count())
        self.log_starts: dict[Path, int] = {}
        # The node of the cluster that `lag` has stopped.
        self.stopped: int | None = None
        for each in self.sites:
            each.wait_ready()
        for each in self.sites[:3]:
            until_newest_format(each)

    def clear(self) -> None:
        if self.stopped is not None:
            self.resume(self.stopped)
            self.cluster.wait_ready()
        for site in self.sites:
            site.check_alive()
            delete_streams(site)
        self.log_starts = {log: log.stat().st_size for log in self.cluster.directory.glob("n*/log")}

    # Journeys within the cluster. Each ends with the stream led by a replica that has rebuilt its state.

    def restart(self, twin: Twin, step: Json) -> None:
        if step.get("with_target") and twin.replicas == 3 and "DEAD" in twin.streams:
            self.lead_from(twin, self.leader(twin.target_replicas, "DEAD"))
        # A crash must not meet a replica that is still being filled.
        node, *_ = (self.leader(twin.replicas_of(name), name) for name in twin.streams)
        # An R1 stream delivers before it logs, so a crash may repeat deliveries. The targets deliver nothing.
        crashes = step["kill"] and twin.replicas == 3
        self.cluster.kill(node, signal.SIGKILL if crashes else signal.SIGTERM)
        self.cluster.start(node)
        self.lead_from(twin, node)

    def snapshot(self, twin: Twin, _step: Json) -> None:
        """An R1 stream has no Raft log, so a new replica can only start from a snapshot."""
        node = self.leader(1)
        self.set_replicas(twin, 3)
        self.lead_from(twin, (node + 1) % 3)

    def lag(self, twin: Twin) -> None:
        """Stops a follower of S that has applied all steps so far."""
        leader, *_ = (self.leader(3, name) for name in twin.streams)
        self.lead_from(twin, leader)
        node, applied = (leader + 1) % 3, self.marks("S", leader)["applied"]
        wait_until(TIMEOUT, "the follower is current", lambda: self.marks("S", node)["applied"] >= applied, 0.02)
        self.cluster.kill(node, signal.SIGTERM)
        self.stopped = node
        self.lead_from(twin, leader)

    def catch_up(self, twin: Twin, _step: Json) -> None:
        """The stopped follower gets snapshots of S and DEAD over its old state."""
        node = self.stopped
        if node is None:
            # The shrinker has removed the step.
            return
        names = [name for name in twin.streams[:2] if twin.ask(f"STREAM.INFO.{name}")["config"]["storage"] == "file"]
        # The follower's log ends here at the latest.
        ends = {name: max(self.marks(name, peer)["accepted"] for peer in self.running()) for name in names}
        for name, end in ends.items():
            self.fill_log(twin, name, end + LOG_ENTRIES)
        # Either peer may lead when the follower returns.
        peers = self.running()
        for peer in peers:
            self.purge_logs(twin, peer, ends)
        sent = self.snapshots_sent(peers)
        self.resume(node)

        def has_installed() -> bool:
            expect(self.snapshots_sent(peers) >= sent + len(names), "too few snapshots were sent")
            return all(self.marks(name, node)["persisted"] > end for name, end in ends.items())

        wait_until(TIMEOUT, f"n{node + 1} installs snapshots", has_installed, 0.02, INTERRUPTIONS)
        self.lead_from(twin, node)

    def fill_log(self, twin: Twin, stream: str, index: int) -> None:
        """Appends entries that change nothing, until the log reaches the index."""
        purge = (f"STREAM.PURGE.{stream}", {"filter": "no.such.subject"})

        def is_filled() -> bool:
            missing = index - min(self.marks(stream, node)["applied"] for node in self.running())
            twin.api_all([purge] * min(missing, 64))
            return missing <= 0

        wait_until(TIMEOUT, f"the log of {stream} grows", is_filled, 0)

    def purge_logs(self, twin: Twin, node: int, ends: dict[str, int]) -> None:
        """Purges a node's logs past these indexes. A backup makes each leader take the checkpoint for that."""

        def are_purged() -> bool:
            return all(self.marks(name, node)["purged"] > end for name, end in ends.items())

        def purge() -> bool:
            self.lead_from(twin, node)
            run([find_headwater(), "backup", "create", *self.backup_flags(node)])
            return poll(are_purged, 2, interval=0.02)

        wait_until(TIMEOUT, f"n{node + 1} purges its logs", purge, 0)

    def snapshots_sent(self, nodes: list[int]) -> int:
        metrics = "".join(self.cluster.get(node, "/metrics", TIMEOUT) for node in nodes)
        return sum(map(int, re.findall(r"^headwater_snapshot_sends_total\S* (\d+)", metrics, re.MULTILINE)))

    def resume(self, node: int) -> None:
        self.cluster.start(node)
        self.stopped = None

    def running(self) -> list[int]:
        return [node for node in range(3) if node != self.stopped]

    def marks(self, stream: str, node: int) -> dict[str, int]:
        marks: dict[str, int] = self.replicas_of(stream)[node]["watermarks"]
        return marks

    def resize(self, twin: Twin, step: Json) -> None:
        self.set_replicas(twin, step["replicas"])
        self.lead_from(twin, self.leader(twin.replicas))

    def move(self, twin: Twin, _step: Json) -> None:
        """Moves the leader's replica, and DEAD with what it knows of the letters so far."""
        before = self.replicas_of("S").keys()
        for name in twin.streams[:2]:
            replicas = twin.replicas_of(name)
            self.evacuate(twin, name, self.leader(replicas, name), replicas)
        [node] = self.replicas_of("S").keys() - before
        self.lead_from(twin, node)

    def evacuate(self, twin: Twin, stream: str, node: int, replicas: int) -> None:
        twin.ask(f"STREAM.PEER.EVACUATE.{stream}", {"peer": f"n{node + 1}"})
        wait_until(TIMEOUT, f"{stream} leaves n{node + 1}", lambda: node not in self.replicas_of(stream), 0.02)
        self.leader(replicas, stream)

    def set_replicas(self, twin: Twin, replicas: int) -> None:
        twin.ask("STREAM.UPDATE.S", twin.ask("STREAM.INFO.S")["config"] | {"num_replicas": replicas})
        twin.replicas = replicas

    def replicas_of(self, stream: str) -> dict[int, Json]:
        reports = {node: json.loads(self.cluster.get(node, "/v1/recovery", TIMEOUT)) for node in self.running()}
        return {node: own for node, report in reports.items() for own in report["groups"] if own["stream"] == stream}

    def leader(self, replicas: int, stream: str = "S") -> int:
        """The leader's node, once the stream has so many replicas, and all that run have recovered and vote."""

        def found() -> list[int]:
            all_of = self.replicas_of(stream)
            shown = {node: (own["role"], own["phase"], len(own["voters"])) for node, own in all_of.items()}
            running = min(replicas, len(self.running()))
            expect([own[1:] for own in shown.values()] == [("Recovered", replicas)] * running, shown)
            return [node for node, own in shown.items() if own[0] == "Leader"]

        return wait_until(TIMEOUT, f"{stream} has {replicas} replicas", found, 0.02, INTERRUPTIONS)[0]

    def lead_from(self, twin: Twin, node: int) -> None:
        """Makes the node lead S, and the targets of which it has a replica."""
        port, name = self.cluster.client_ports[node], f"n{node + 1}"

        def leads() -> bool:
            for stream in twin.streams:
                leader = self.leader(twin.replicas_of(stream), stream)
                if leader != node and (stream == "S" or node in self.replicas_of(stream)):
                    expect(False, js_api(port, f"STREAM.LEADER.STEPDOWN.{stream}", {"placement": {"preferred": name}}))
            return all(js_api(port, f"STREAM.INFO.{stream}")["cluster"]["leader"] for stream in twin.streams)

        wait_until(TIMEOUT, f"{name} leads", leads, 0.02, INTERRUPTIONS)
        twin.connect(self.cluster, node)

    # Journeys that copy the streams.

    def backup(self, twin: Twin, _step: Json) -> None:
        flags = self.backup_flags(0)
        run([find_headwater(), "backup", "create", *flags])
        delete_streams(self.cluster)
        wait_until(TIMEOUT, "the streams are gone", lambda: not any(map(self.replicas_of, twin.streams)), 0.02)
        run([find_headwater(), "backup", "restore", *flags])
        self.lead_from(twin, self.leader(twin.replicas))

    def backup_flags(self, node: int) -> list[str]:
        return [f"--url=http://127.0.0.1:{self.cluster.ports[node][1]}", f"--storage={next(self.paths)}"]

    def nats_backup(self, twin: Twin, _step: Json) -> None:
        for path in self.back_up_with_cli(twin).values():
            run(cli(self.abroad, "restore", path, "--replicas=1"))
        self.arrive(twin, self.abroad)

    def back_up_with_cli(self, twin: Twin) -> dict[str, Path]:
        paths = dict(zip(twin.streams, self.paths, strict=False))
        for name, path in paths.items():
            run(cli(self.cluster, "backup", name, path))
        return paths

    def migrate(self, *flags: str) -> Json:
        """The command's report."""
        sides = [f"--from={self.cluster.urls}", f"--to={self.abroad.urls}"]
        command = [find_headwater(), "migrate", *sides, "--replicas=1", "--json", *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=3 * TIMEOUT)
        expect(done.stdout, f"headwater migrate: {done.stderr}")
        report: Json = json.loads(done.stdout)
        expect(done.returncode == bool(report["error"]), f"exit status {done.returncode} with {report}")
        return report

    def arrive(self, twin: Twin, site: Cluster) -> None:
        twin.replicas = twin.target_replicas = 1
        twin.connect(site)

    def has_logged(self, text: str) -> bool:
        """Whether a node of the cluster has logged it during this trial."""
        return any(text.encode() in log.read_bytes()[start:] for log, start in self.log_starts.items())


def cli(site: Cluster, *words: object) -> list[object]:
    return [find_nats_cli(), "--no-context", f"--server={site.urls}", f"--timeout={TIMEOUT}s", "stream", *words]


def delete_streams(site: Cluster) -> None:
    def are_gone() -> bool:
        names = js_api(site.client_ports[0], "STREAM.NAMES")["streams"] or []
        return not [js_api(site.client_ports[0], f"STREAM.DELETE.{name}") for name in FAMILY if name in names]

    wait_until(TIMEOUT, "the streams are deleted", are_gone, 0, INTERRUPTIONS)


def until_newest_format(site: Cluster) -> None:
    def is_newest(node: int) -> bool:
        supported = {peer["format_level"] for peer in json.loads(site.get(node, "/v1/nodes", TIMEOUT))["nodes"]}
        return supported == {json.loads(site.get(node, "/v1/config", TIMEOUT))["format_level"]}

    wait_until(TIMEOUT, "the newest format level", lambda: all(map(is_newest, range(len(site.ports)))))


@contextmanager
def start() -> Iterator[World]:
    """The stores are on tmpfs if it has the space."""
    in_memory = os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free > 4 << 30
    with ExitStack() as stack:
        scratch = tempfile.TemporaryDirectory(prefix="headwater-twins-", dir="/dev/shm" if in_memory else None)
        yield World(Path(stack.enter_context(scratch)), stack)
