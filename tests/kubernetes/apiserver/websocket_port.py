"""`spec.websocket` and a User's `connectionTypes`, checked on a real node that has the pod's settings."""

import json
import socket
from typing import Any, BinaryIO

from cases import CLUSTERS, case, shard
from harness import World
from lib.kube import TIMEOUT, condition, get, kubectl
from lib.ports import free_port
from lib.waiting import expect, wait_until
from single_pod import single_pod
from users_cluster import declare, is_at, secret

SPACE = "browsers"
ORIGIN = "https://app.example.com"
REFUSED = "-ERR 'Authorization Violation'"


def greeting(login: dict[str, str]) -> bytes:
    credentials = {"user": login["user"], "pass": login["password"]} if login else {}
    return f"CONNECT {json.dumps({'verbose': False, **credentials})}\r\nPING\r\n".encode()


def over_tcp(port: int, login: dict[str, str]) -> str:
    """The answer to a login."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as client, client.makefile("rb") as answers:
        answers.readline()
        client.sendall(greeting(login))
        return answers.readline().decode().strip()


def read_frame(answers: BinaryIO) -> bytes:
    size = answers.read(2)[1]
    return answers.read(int.from_bytes(answers.read(2)) if size == 126 else size)


def over_websocket(address: tuple[str, int], login: dict[str, str], origin: str = ORIGIN) -> str:
    """The answer to a login, or the HTTP status of a refused upgrade."""
    with socket.create_connection(address, timeout=10) as client, client.makefile("rb") as answers:
        client.sendall(
            f"GET / HTTP/1.1\r\nHost: headwater\r\nOrigin: {origin}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n".encode()
        )
        status = answers.readline().split()[1].decode()
        if status != "101":
            return status
        while answers.readline().strip():
            pass
        read_frame(answers)
        payload = greeting(login)
        size = bytes([0x80 | len(payload)]) if len(payload) < 126 else b"\xfe" + len(payload).to_bytes(2)
        # A mask of zeros leaves the payload as it is.
        client.sendall(b"\x82" + size + bytes(4) + payload)
        return read_frame(answers).decode().splitlines()[0]


def change(**spec: Any) -> None:
    kubectl("patch", CLUSTERS, "headwater", "-n", SPACE, "--type=merge", "-p", json.dumps({"spec": spec}))


def stalls(text: str) -> None:
    wait_until(TIMEOUT, text, lambda: text in condition(get(CLUSTERS, "headwater", SPACE), "Stalled")[2])


def exposure() -> Any:
    """The URL in the status, the Service's ports besides the client port, and whether the policy has the port."""
    ports = get("service", "headwater", SPACE)["spec"]["ports"]
    return (
        get(CLUSTERS, "headwater", SPACE)["status"].get("websocketURL"),
        [(port["port"], port["appProtocol"]) for port in ports if port["name"] != "client"],
        "websocket" in json.dumps(get("networkpolicy", "headwater", SPACE)["spec"]),
    )


def websocket_clients_get_a_port(world: World) -> None:
    """spec.websocket opens a port that checks origins and connection types; mistakes are named; it can be closed"""
    port = free_port()
    settings = {"port": port, "allowedOrigins": [ORIGIN], "noAuthUser": "guest"}
    with single_pod(world, SPACE, websocket=settings) as node:
        declare("User", "guest", space=SPACE, connectionTypes=["WebSocket"])
        declare("User", "service", space=SPACE, connectionTypes=["Standard"])
        wait_until(
            TIMEOUT,
            "the Users are ready",
            lambda: all(is_at("User", name, "Available", space=SPACE) for name in ("guest", "service")),
        )
        logins = [{}, secret("guest-nats", SPACE), secret("service-nats", SPACE)]
        answers = [(over_websocket((node.host, port), login), over_tcp(node.listen, login)) for login in logins]
        expect(answers == [("PONG", REFUSED), ("PONG", REFUSED), (REFUSED, "PONG")], str(answers))
        expect(over_websocket((node.host, port), {}, "https://other.example.com") == "403", "any origin is admitted")
        published = (f"ws://headwater.{SPACE}.svc:{port}", [(port, "kubernetes.io/ws")], True)
        expect(exposure() == published, str(exposure()))

        change(rollout={"paused": True}, websocket={"tls": {"secretName": "absent"}})
        stalls(f"websocket.tls.secretName: Secret {SPACE}/absent does not exist")
        sidecar = {"name": "proxy", "image": "proxy", "ports": [{"name": "web", "containerPort": port}]}
        change(websocket={"tls": None}, podTemplate={"spec": {"containers": [sidecar]}})
        stalls("containers[proxy].ports[web] clashes with the WebSocket port")
        change(websocket={"enabled": False})
        wait_until(TIMEOUT, "the port is closed", lambda: exposure() == (None, [], False))


shard("security")
case(websocket_clients_get_a_port)
