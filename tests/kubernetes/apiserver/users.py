"""Accounts and Users, checked by logging in to real nodes with their Secrets."""

import functools
import json
import subprocess
import time
from pathlib import Path
from typing import Any

from cases import IS_LONG, case, shard
from harness import World
from lib.kube import condition, get, kubectl, told
from lib.programs import ROOT
from lib.waiting import expect
from users_cluster import SPACE, Cluster, declare, is_at, put_secret, resource, secret

LEGACY = {"user": "legacy", "password": "legacy-password"}
PUBLISHER: Any = {"account": "shop", "grants": {"publish": ["sales"]}}


@functools.cache
def started(world: World) -> Cluster:
    return Cluster(world, '[[users]]\nuser = "legacy"\npassword = "legacy-password"\n')


def users_may_do_what_was_granted(world: World) -> None:
    """the Users of examples/users.yaml publish and consume, are refused the rest, and restart no pod"""
    cluster = started(world)
    template = get("statefulset", "headwater", SPACE)["spec"]
    kubectl("apply", "-n", SPACE, "-f", ROOT / "examples/users.yaml")
    declare("Stream", "global-sales", name="SALES", subjects=["sales.>"])
    declare("Consumer", "global-shipping", streamName="SALES", durableName="shipping")
    checkout, warehouse = cluster.login("checkout"), cluster.login("warehouse")
    for name in ("shipping", "global-shipping"):
        cluster.reaches("Consumer", name)
    expect(checkout["url"] == "tls://headwater.shop.svc:4222", checkout["url"])
    expect(checkout["ca.crt"] == secret("tls")["ca.crt"] and "tls.key" not in checkout, str(checkout.keys()))

    cluster.nats(checkout, "publish --jetstream sales.new first")
    expect("first" in cluster.nats(warehouse, "consumer next SALES shipping --ack"), "nothing was consumed")
    for subject in ("other", "$JS.API.STREAM.DELETE.SALES", "$JS.API.CONSUMER.MSG.NEXT.SALES.shipping"):
        cluster.refuses(checkout, f"publish {subject} 1")
    for subject in ("sales.new", "$JS.API.CONSUMER.DELETE.SALES.shipping", "$JS.API.STREAM.MSG.GET.SALES"):
        cluster.refuses(warehouse, f"publish {subject} 1")
    cluster.locks_out({})
    limits = json.loads(cluster.nats(checkout, "request --raw $JS.API.INFO {}"))["limits"]
    expect((limits["max_storage"], limits["max_streams"]) == (5 << 30, 10), limits)
    state = json.loads(cluster.nats(LEGACY, "stream info SALES --json"))["state"]
    expect((state["messages"], state["consumer_count"]) == (0, 1), f"the stream in $G: {state}")
    expect(get("statefulset", "headwater", SPACE)["spec"] == template, "the pod template changed")

    # The logins of the toolbox and of `helm test`.
    cluster.nats(secret(cluster.mounted), "stream ls")
    for in_url, flags in (("", ["--auth-file=headwater-0.toml"]), ("legacy:legacy%2Dpassword@", [])):
        server = f"--server=tls://{in_url}127.0.0.1:{cluster.nodes[0].listen}"
        check = [str(Path(world.node_binary).resolve()), "check", server, "--tls-dir=.", *flags]
        subprocess.run(check, cwd=world.dir, check=True, stdout=subprocess.DEVNULL)


def grants_follow_streams_and_cover_buckets(world: World) -> None:
    """a grant follows its Stream's subjects; buckets are read or written as granted; a private inbox is enforced"""
    cluster = started(world)
    declare("Stream", "sales", account="shop", name="SALES", subjects=["sold.>"])
    for kind in ("KeyValue", "ObjectStore"):
        declare(kind, "carts", account="shop")
    for name, access in (("reader", "Read"), ("writer", "ReadWrite")):
        grants = {kind: [{"name": "carts", "access": access}] for kind in ("keyValues", "objectStores")}
        declare("User", name, account="shop", grants=grants, privateInbox=name == "reader")
    reader, writer, checkout = map(cluster.login, ("reader", "writer", "checkout"))
    for kind in ("KeyValue", "ObjectStore"):
        cluster.reaches(kind, "carts")
    cluster.until("the new subject is granted", lambda: cluster.nats(checkout, "publish sold.new x") is not None)
    cluster.refuses(checkout, "publish sales.new x")

    cluster.nats(writer, "kv put carts ann apples")
    cluster.nats(writer, "object put carts ca.crt --no-progress")
    inbox = f"--inbox-prefix={reader['inboxPrefix']}"
    for command in ("kv get carts ann", "kv history carts ann"):
        expect("apples" in cluster.nats(reader, f"{inbox} {command}"), command)
    cluster.nats(reader, f"{inbox} object get carts ca.crt --output=copy --no-progress")
    expect((world.dir / "copy").read_text() == reader["ca.crt"], "the object differs")
    for command in ("publish $KV.carts.ann x", "publish $O.carts.M.x x", "subscribe _INBOX.> --wait=5s"):
        cluster.refuses(reader, command)
    cluster.nats(writer, "object del carts ca.crt --force")


def a_bad_user_blocks_no_other(world: World) -> None:
    """conflicts, $SYS, other namespaces and foreign Secrets are reported, while other Users keep working"""
    cluster = started(world)
    before = secret("own")
    rejected: list[tuple[str, str, Any, str, str]] = [
        ("Account", "twin", {"name": "shop"}, "NameTaken", "Account shop"),
        ("User", "legacy", {}, "NameTaken", "auth.secretName"),
        ("User", "root", {"account": "$SYS"}, "NotAllowed", "allowSystemAccount"),
        ("User", "typo", {"permissions": {"publish": {"allow": ["a.>.b"]}}}, "InvalidSpec", "a.>.b"),
        ("User", "stranger", {"grants": {"publish": ["sales"]}}, "GrantUnresolved", "is in account shop"),
        ("User", "squatter", {"secretName": "own"}, "SecretUnavailable", "name conflict"),
        ("User", "astray", {"clusterRef": {"name": "absent"}}, "ClusterNotFound", "absent"),
        ("Stream", "orphan", {"account": "absent"}, "AccountNotFound", "absent"),
    ]
    for kind, name, spec, _, _ in rejected:
        declare(kind, name, **spec)
    declare("User", "outsider", space="default", **PUBLISHER)
    declare("User", "raw", permissions={"publish": {"allow": ["a.>"], "deny": ["a.b"]}, "allowResponses": {}})
    for kind, name, _, reason, text in rejected:
        cluster.reaches(kind, name, reason, text)
    cluster.reaches("User", "outsider", "NotAllowed", "external", space="default")
    told("root", "Stalled", "Warning", namespace=SPACE)
    expect(secret("own") == before and "outsider" not in secret(cluster.mounted)["auth.toml"], "a Secret changed")
    cluster.nats(cluster.login("raw"), "publish a.a x")
    cluster.refuses(cluster.login("raw"), "publish a.b x")
    expect("User root" in kubectl("headwater", "why-blocked", "-n", SPACE)[0], "the plugin does not list Users")
    for kind, name in (("Stream", "orphan"), ("KeyValue", "carts"), ("User", "raw")):
        expect("account is immutable" in declare(kind, name, ok=False, account="other"), f"{kind} changed its account")
    kubectl("delete", "-n", SPACE, resource("Stream"), "orphan")


def rotation_and_deletion_revoke(world: Any) -> None:
    """a Secret changes once all nodes accept it; old and deleted logins are revoked, even with a broken own file"""
    cluster = started(world)
    old, warehouse, writer = map(cluster.login, ("checkout", "warehouse", "writer"))
    cluster.stuck = "headwater-2"
    declare("User", "checkout", **PUBLISHER, rotation={"version": 2, "keepPrevious": True})
    cluster.reaches("User", "checkout", "Propagating", "headwater-2")
    expect(secret("checkout-nats") == old and is_at("User", "warehouse", "Available"), "the Secret changed too early")
    cluster.stuck = ""
    new = cluster.login("checkout")
    for login in (old, new):
        cluster.nats(login, "publish sold.new x")

    world.operator.stop()
    put_secret("own", {"auth.toml": "not TOML"})
    kubectl("delete", "-n", SPACE, f"{resource('User')}/warehouse", "secret/writer-nats")
    declare("User", "checkout", **PUBLISHER, rotation={"version": 2})
    world.operator = world.start_operator()
    expect(cluster.login("checkout") == new, "the credentials changed with the operator")
    for login in (old, warehouse):
        cluster.locks_out(login)
    for login in (new, LEGACY):
        cluster.nats(login, "publish sold.new x")
    cluster.until("a deleted Secret is restored", lambda: secret("writer-nats") == writer)
    log = Path(world.operator.log).read_text()
    expect(log.count("auth file written") == 1, f"the file was not rendered once from full caches: {log}")

    kubectl("delete", "-n", SPACE, resource("User"), "checkout")
    cluster.until("a deleted User is revoked", lambda: cluster.locks_out(new))
    public = kubectl("get", "headwater,events", "-n", SPACE, "-o", "json")[0]
    public += "".join(Path(operator.log).read_text() for operator in world.operators)
    expect(not any(login["password"] in public for login in (old, new, writer, LEGACY)), "a password was disclosed")


def a_thousand_users_become_ready(world: World) -> str:
    """a thousand Users get their Secrets, and revoking one rewrites no other's status"""
    cluster, begun = started(world), time.monotonic()
    user = {"apiVersion": "headwater.dev/v1alpha1", "kind": "User", "spec": PUBLISHER}
    items = [{**user, "metadata": {"name": f"app-{n}", "labels": {"many": "true"}}} for n in range(1000)]
    kubectl("create", "-n", SPACE, "-f", "-", stdin="\n".join(map(json.dumps, items)), timeout=300)

    def ready_versions() -> set[str]:
        time.sleep(2)  # the list is large
        users = get(resource("User"), "", SPACE, labelSelector="many")["items"]
        return {each["metadata"]["resourceVersion"] for each in users if condition(each, "Ready")[0] == "True"}

    cluster.until("all are ready", lambda: len(ready_versions()) == len(items), seconds=180)
    seconds, before, login = time.monotonic() - begun, ready_versions(), secret("app-999-nats")
    cluster.nats(login, "publish sold.new x")
    kubectl("delete", "-n", SPACE, resource("User"), "app-999")
    cluster.until("it is revoked", lambda: cluster.locks_out(login))
    expect(len(before - ready_versions()) == 1, "other Users were written")
    return f"{seconds:.0f} s, a file of {len(secret(cluster.mounted)['auth.toml'])} bytes"


shard("security")
case(users_may_do_what_was_granted)
case(grants_follow_streams_and_cover_buckets)
case(a_bad_user_blocks_no_other)
case(rotation_and_deletion_revoke)
if IS_LONG:
    case(a_thousand_users_become_ready)
