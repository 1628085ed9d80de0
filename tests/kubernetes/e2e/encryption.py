"""TLS between nodes and on the admin port: turning it on and off, and replacing its certificates."""

import base64
import json
import os
import socket
import ssl
import tempfile
import urllib.error
import urllib.request
from typing import Any

import bad_changes
from world import (
    CLUSTERS,
    OPERATOR_SPACE,
    SPACE,
    Failed,
    Watch,
    World,
    check_console,
    condition,
    expect,
    forwarded,
    get,
    helm,
    kubectl,
    one_at_a_time,
    wait_until,
)

SECRET = "headwater-certificates"
ROLL_SECONDS = 240


def stored(secret: str = SECRET, space: str = SPACE) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in get("secret", secret, space)["data"].items()}


def modes(world: World) -> list[str]:
    return [pod["metadata"]["labels"].get("headwater.dev/peer-tls", "off") for pod in world.pods().values()]


def uids(world: World) -> set[str]:
    return {pod["metadata"]["uid"] for pod in world.pods().values()}


def serves_stored(world: World, port: str) -> bool:
    """Fails unless a handshake with every node's `peer` or `admin` port shows the certificate in the Secret."""
    number, name = (6222, f"headwater.{SPACE}.peer.headwater.internal") if port == "peer" else (8222, "localhost")
    files = stored()
    context = ssl.create_default_context(cadata=files[f"{port}-ca.crt"])
    with tempfile.NamedTemporaryFile("w") as own:
        own.write(files[f"{port}.crt"] + files[f"{port}.key"])
        own.flush()
        context.load_cert_chain(own.name)
    for pod in world.pods():
        with (
            forwarded(f"pod/{pod}", SPACE, number) as local,
            context.wrap_socket(socket.create_connection(("127.0.0.1", local), 10), server_hostname=name) as tls,
        ):
            expected = ssl.PEM_cert_to_DER_cert(files[f"{port}.crt"])
            expect(tls.getpeercert(binary_form=True) == expected, f"{pod} serves another {port} certificate")
    return True


def requires_peer_tls(world: World) -> None:
    status = world.cluster()["status"]["security"]
    expect(status["peerTLS"] == "Required" and modes(world) == ["required"] * 3, f"{status}; pods {modes(world)}")
    serves_stored(world, "peer")


def replace_operators() -> None:
    selector = "app.kubernetes.io/name=headwater-operator"
    kubectl("delete", "pod", "-n", OPERATOR_SPACE, "-l", selector, "--wait=false", "--grace-period=1")


def switch_peer_tls(world: World, enabled: bool) -> None:
    """The operator is replaced between the two rolls."""
    wanted = "required" if enabled else "off"

    def all_are(mode: str) -> bool:
        found = modes(world)
        assert not {"off", "required"} <= set(found), f"pods that cannot talk to each other: {found}"
        return found == [mode] * 3

    with one_at_a_time():
        bad_changes.patch({"security": {"peerTLS": {"enabled": enabled}}})
        wait_until(ROLL_SECONDS, "the first roll", lambda: all_are("optional"))
        with Watch(CLUSTERS, "headwater", SPACE) as watch:
            replace_operators()
            wait_until(ROLL_SECONDS, "the second roll begins", lambda: wanted in modes(world))
            states = {(condition(it, "RolloutComplete")[0], condition(it, "Reconciling")[0]) for it in watch.seen()}
        expect(states == {("False", "True")}, f"RolloutComplete and Reconciling between the rolls: {states}")
        wait_until(ROLL_SECONDS, "the second roll", lambda: all_are(wanted))
        world.settled()
    if enabled:
        requires_peer_tls(world)


def encryption_between_nodes_goes_off_and_on(world: World) -> None:
    """peer TLS goes off and on in two rolls each, across operator restarts; a failed canary is rolled back"""
    switch_peer_tls(world, enabled=False)
    wait_until(30, "the unused keys are removed", lambda: not get("secret", SECRET, SPACE).get("data"))
    good, bad = world.cluster()["status"]["rollout"]["revision"], bad_changes.REJECTED_VALUE
    bad_changes.patch({"security": {"peerTLS": {"enabled": True}}, **bad.spec})
    bad_changes.stalled(bad.reason, bad.text)
    bad_changes.rolled_back(world, good)
    bad_changes.patch({"config": {"formatLevel": None}})
    switch_peer_tls(world, enabled=True)


def encryption_survives_a_new_ca(world: World) -> None:
    """the nodes' CA is replaced in three steps, and after each a pod restarts with files that others may not have"""
    before = old = stored()
    kubectl("patch", "secret", SECRET, "-n", SPACE, "--type=merge", "-p", json.dumps({"data": {"peer-ca.key": None}}))

    def changed() -> Any:
        now = stored()
        return any(now[key] != before[key] for key in ("peer.crt", "peer-ca.crt")) and now

    for pod, expected in zip(sorted(world.pods()), [(2, True), (2, False), (1, False)], strict=True):
        before = wait_until(ROLL_SECONDS, "the next step of the rotation", changed)
        found = (before["peer-ca.crt"].count("BEGIN CERTIFICATE"), before["peer.crt"] == old["peer.crt"])
        expect(found == expected, f"CAs, and whether the certificate is the old one: {found}, expected {expected}")
        bad_changes.restart(pod, "delete")
        world.settled()
        replace_operators()
    expect(before["peer-ca.crt"] != old["peer-ca.crt"], "the old CA is the one that was kept")
    requires_peer_tls(world)


def scrape(token: str) -> str:
    """Reads the metrics with what the chart's PodMonitor refers to. Returns the status code of a refusal."""
    context = ssl.create_default_context(cadata=get("configmap", "headwater-admin-ca", SPACE)["data"]["ca.crt"])
    with forwarded("pod/headwater-0", SPACE, 8222) as port:
        request = urllib.request.Request(
            f"https://127.0.0.1:{port}/metrics", None, {"Authorization": f"Bearer {token}"}
        )
        try:
            with urllib.request.urlopen(request, timeout=10, context=context) as answer:
                return str(answer.read().decode())
        except urllib.error.HTTPError as refusal:
            return str(refusal.code)


def encryption_of_the_admin_port_and_renewal(world: World) -> None:
    """HTTPS and the token for reads are rolled out, the tools keep working, and a renewal restarts no pod"""

    def secured() -> list[str]:
        return [name for name, pod in world.pods().items() if "headwater.dev/admin-access" in pod["metadata"]["labels"]]

    def waits_only_for_the_canary() -> bool:
        planned = kubectl("headwater", "roll", "--dry-run", "-n", SPACE)[0]
        expect("must stay ready" in planned, planned)
        return True

    security = {"adminTLS": {"enabled": True}, "tokenForReads": True}
    with one_at_a_time():
        bad_changes.patch({"security": security, "rollout": {"canaryDuration": "1h"}})
        try:
            first = wait_until(ROLL_SECONDS, "one pod has HTTPS", secured)[0]
            wait_until(90, f"{first} is ready", lambda: condition(get("pod", first, SPACE), "Ready")[0] == "True")
            wait_until(90, "the plugin reads from nodes with and without HTTPS", waits_only_for_the_canary)
        finally:
            bad_changes.patch({"rollout": {"canaryDuration": "1s"}})
        world.settled(ROLL_SECONDS)
    expect(len(secured()) == 3, f"only {secured()} have HTTPS")
    check_console("-n", SPACE)

    pods, old = uids(world), stored()
    bad_changes.patch({"security": {"certificateDuration": "30d"}})
    wait_until(30, "both are renewed", lambda: all(stored()[key] != old[key] for key in ("peer.key", "admin.key")))
    # A pod that changes gets its new files at once.
    kubectl("annotate", "pods", "-n", SPACE, "-l", bad_changes.SELECTOR, "example.com/sync=now")
    expect(scrape("wrong") == "403", "the metrics are open")
    expect('file="http-tls-cert-file"' in scrape(stored("headwater-admin")["token"]), "no expiry in the metrics")
    flags = ("--json", "--url=https://localhost:8222", "--admin-token-file=/etc/headwater/admin-token")
    nodes = json.loads(kubectl("exec", "-n", SPACE, "headwater-0", "--", "headwater", "recovery", *flags)[0])
    expect(sum("report" in node for node in nodes) == 3, f"headwater recovery in a pod: {nodes}")
    if os.environ.get("HEADWATER_LONG"):
        helm("test", "headwater", "--namespace", SPACE)

    def serves_both() -> bool:
        try:
            return serves_stored(world, "peer") and serves_stored(world, "admin")
        except OSError as error:
            raise Failed(f"port-forward: {error}") from error

    wait_until(120, "the nodes serve them", serves_both)
    expect(uids(world) == pods, "the renewal restarted a pod")
