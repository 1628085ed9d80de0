"""One cluster for several namespaces, checked by logging in to real nodes with each team's Secrets."""

import functools
import json
from typing import Any

from cases import case, shard
from environments import kubeconfig, other_operator
from harness import World, apply, helm_template
from lib.kube import TIMEOUT, Watch, condition, get, kubectl, told
from lib.programs import ROOT
from lib.waiting import expect, wait_until
from users_cluster import Cluster, Login, declare, is_at, put_secret, resource, secret

PLATFORM, SHOP, BANK, OUTSIDER, LONER = "platform", "team-shop", "team-bank", "team-outsider", "team-loner"
BINDINGS = {SHOP: "shop", BANK: "bank", LONER: "loner"}
EXAMPLE = {"Stream": "sales", "Consumer": "shipping", "KeyValue": "carts", "User": "app"}
REFERENCE = {"namespace": PLATFORM}
EVERYTHING = {"publish": {"allow": [">"]}, "subscribe": {"allow": [">"]}}
VOLUME = {"persistentVolumeClaim": {"claimName": "absent"}}


@functools.cache
def started(world: World) -> Cluster:
    remotes = world.dir / "remotes.toml"
    url = f"nats://127.0.0.1:{world.nodes[0].listen}"
    remotes.write_text(f'[[remotes]]\nname = "east"\nurls = ["{url}"]\naccount = "bank"\n')
    for space in (SHOP, BANK, OUTSIDER, LONER):
        kubectl("create", "namespace", space)
    own_file = '[[users]]\nuser = "own"\npassword = "own-password"\n'
    flags = [f"--remotes-file={remotes}", "--admin-token-for-reads=true"]
    return Cluster(world, own_file, space=PLATFORM, first_block=1, flags=flags, security={"tokenForReads": True})


def allow(bindings: dict[str, str], *flags: str, space: str = PLATFORM, ok: bool = True) -> str:
    allowed = [{"name": name, "account": account} for name, account in bindings.items()]
    patch = json.dumps({"spec": {"allowedNamespaces": allowed}})
    command = ["patch", resource("StreamCluster"), "headwater", "-n", space, "--type=merge", "-p", patch]
    return kubectl(*command, *flags, ok=ok)[1]


def join(space: str, kind: str, name: str, /, **spec: Any) -> None:
    declare(kind, name, space=space, clusterRef=REFERENCE, **spec)


def login(cluster: Cluster, space: str, user: str) -> Login:
    cluster.reaches("User", user, space=space)
    return secret(f"{user}-nats", space)


def exists(cluster: Cluster, account: str, stream: str) -> bool:
    """Whether some node has a replica of the stream."""
    reports = [wait_until(TIMEOUT, "a report", functools.partial(node.get, "/v1/recovery")) for node in cluster.nodes]
    return any((each["account"], each["stream"]) == (account, stream) for it in reports for each in it["groups"])


def messages(cluster: Cluster, user: Login, stream: str = "SALES") -> int:
    return int(json.loads(cluster.nats(user, f"request --raw $JS.API.STREAM.INFO.{stream} {{}}"))["state"]["messages"])


def sharing_warning(name: str, space: str) -> str:
    return condition(get(resource("StreamCluster"), name, space), "SharingIncomplete")[1]


def teams_share_a_cluster(world: World) -> None:
    """no namespace is allowed by default; allowed ones get their own streams, logins and Secrets from one manifest"""
    cluster = started(world)
    template = get("statefulset", "headwater", PLATFORM)["spec"]
    for space in (SHOP, BANK):
        kubectl("apply", "-n", space, "-f", ROOT / "examples/team.yaml")
    for kind, name in EXAMPLE.items():
        cluster.reaches(kind, name, "NotAllowed", "spec.allowedNamespaces", space=SHOP)
    for account in (*BINDINGS.values(), "spare"):
        declare("Account", account, space=PLATFORM)
    declare("User", "app", space=PLATFORM)
    allow({**BINDINGS, SHOP: "misspelled"})
    cluster.reaches("Stream", "sales", "AccountNotFound", "misspelled", space=SHOP)
    cluster.reaches("Consumer", "shipping", "StreamMissing", space=SHOP)
    cluster.reaches("KeyValue", "carts", "AccountNotFound", "misspelled", space=SHOP)
    allow(BINDINGS)
    for space in (SHOP, BANK):
        for kind, name in EXAMPLE.items():
            cluster.reaches(kind, name, space=space)
            expect(get(resource(kind), name, space)["status"]["account"] == BINDINGS[space], f"{kind} in {space}")
    for kind, name in EXAMPLE.items():
        table = kubectl("get", resource(kind), name, "-n", BANK, "-o", "wide")[0]
        expect(BINDINGS[BANK] in table.split(), f"no account in {table}")

    shop, bank, own = (login(cluster, space, "app") for space in (SHOP, BANK, PLATFORM))
    expect([each["user"] for each in (shop, bank, own)] == ["team-shop__app", "team-bank__app", "app"], "logins")
    expect(all(len({each[key] for each in (shop, bank, own)}) == 3 for key in ("password", "inboxPrefix")), "shared")
    expect((shop["url"], shop["ca.crt"]) == ("tls://headwater.platform.svc:4222", own["ca.crt"]), shop["url"])
    cluster.locks_out({**bank, "password": shop["password"]})
    cluster.nats(shop, "publish --jetstream sales.new first")
    cluster.nats(shop, "kv put carts ann apples")
    expect("first" in cluster.nats(shop, "consumer next SALES shipping --ack"), "nothing was consumed")
    expect([messages(cluster, bank, name) for name in ("SALES", "KV_carts")] == [0, 0], "the teams share a stream")

    expect(get("statefulset", "headwater", PLATFORM)["spec"] == template, "the pod template changed")
    policy = json.loads(kubectl("get", "networkpolicy", "headwater", "-n", PLATFORM, "-o", "json")[0])
    clients = policy["spec"]["ingress"][0]
    expect(clients == {"ports": [{"port": 4222, "protocol": "TCP"}]}, f"the client port is restricted: {clients}")

    # Nor does the operator read the admin port for a team that declares the nodes as a cluster of its own.
    external = {"clientURL": f"nats://127.0.0.1:{cluster.nodes[0].listen}", "adminURLs": [cluster.nodes[0].url()]}
    declare("StreamCluster", "window", space=SHOP, external=external)
    spec: Any = {"clusterRef": {"name": "window"}, "account": "bank", "name": "SALES", "updatePolicy": "ObserveOnly"}
    declare("Stream", "spy", space=SHOP, **spec)
    cluster.reaches("Stream", "spy", "ClusterUnreachable", "token", space=SHOP)
    expect("subjects" not in get(resource("Stream"), "spy", SHOP)["status"], "a team sees another's stream")
    kubectl("delete", "-n", SHOP, f"{resource('Stream')}/spy", f"{resource('StreamCluster')}/window")
    closed = json.dumps({"spec": {"security": None}})
    command = ["patch", resource("StreamCluster"), "headwater", "-n", PLATFORM, "--type=merge", "-p", closed]
    expect("needs security.tokenForReads" in kubectl(*command, ok=False)[1], "reads can be opened to the teams")


def the_api_server_keeps_the_boundary(_: World) -> None:
    """bindings that would share an account, and administrators' kinds in other namespaces, are rejected"""
    for bindings, text in (
        ({"a": "x", "b": "x"}, "cannot share"),
        ({"a": "$G"}, "its own"),
        ({"a": "$SYS"}, "its own"),
    ):
        expect(text in allow(bindings, ok=False), f"{bindings} lacks {text!r}")
    # The longest list stays within the cost limit of validation rules, also for an external cluster.
    allow({f"team-{n}": f"{n:064}" for n in range(200)}, "--dry-run=server", space="default")
    kinds: dict[str, Any] = {"Account": {}, "Backup": {"storage": VOLUME}, "Restore": {"storage": VOLUME}}
    for kind, spec in kinds.items():
        error = declare(kind, "mine", space=SHOP, ok=False, clusterRef=REFERENCE, **spec)
        expect("clusterRef.namespace is not allowed" in error, error)
    expect("clusterRef.namespace is immutable" in declare("KeyValue", "carts", space=SHOP, ok=False), "it moved")


def no_object_reaches_another_namespace(world: World) -> None:
    """accounts, streams, remotes, grants and Secrets of others are out of reach, and statuses name none of them"""
    cluster = started(world)
    join(BANK, "Stream", "payments", name="PAY", subjects=["pay"])
    join(BANK, "Stream", "standby", mirror={"name": "ORDERS", "remote": "east"})
    declare("Stream", "confidential", space=PLATFORM, account="shop", name="AUDIT")
    put_secret("database", {"password": "kept"}, SHOP)
    for space, name in ((BANK, "payments"), (BANK, "standby"), (PLATFORM, "confidential")):
        cluster.reaches("Stream", name, space=space)
    key = secret("headwater-password-key", PLATFORM)
    greedy = {"adoptionPolicy": "Always", "deletionPolicy": "Delete"}
    huge = {"publish": {"allow": [f"{n:0255}" for n in range(256)]}}
    refused: list[tuple[str, str, Any, str, str]] = [
        ("Stream", "theirs", {"account": "bank", "name": "PAY", **greedy}, "NotAllowed", "spec.account"),
        ("Consumer", "theirs", {"account": "bank", "streamName": "PAY"}, "NotAllowed", "spec.account"),
        ("ObjectStore", "global", {"account": "$G"}, "NotAllowed", "spec.account"),
        ("User", "theirs", {"account": "bank"}, "NotAllowed", "spec.account"),
        ("User", "system", {"account": "$SYS"}, "NotAllowed", "spec.account"),
        ("Stream", "audit", {"name": "AUDIT", **greedy}, "AdoptionRefused", "another namespace; use another name"),
        ("Stream", "remote", {"mirror": {"name": "ORDERS", "remote": "east"}}, "Refused", "no remote of this account"),
        ("Consumer", "pay", {"streamName": "PAY"}, "StreamMissing", "shop/PAY"),
        ("User", "grants", {"grants": {"publish": ["payments"]}}, "GrantUnresolved", "payments does not exist"),
        ("User", "squatter", {"secretName": "database"}, "SecretUnavailable", "name conflict"),
        ("User", "huge", {"permissions": huge}, "InvalidSpec", "the limit is"),
    ]
    for kind, name, spec, _, _ in refused:
        join(SHOP, kind, name, **spec)
    join(SHOP, "Stream", "copy", mirror={"name": "PAY"})
    join(SHOP, "User", "root", permissions=EVERYTHING, secretName="headwater-password-key")
    for kind, name, _, reason, text in refused:
        cluster.reaches(kind, name, reason, text, space=SHOP)
    cluster.reaches("User", "root", space=SHOP)
    copy = functools.partial(get, resource("Stream"), "copy", SHOP)
    cluster.until("the mirror finds no origin", lambda: condition(copy(), "CopyFailing")[0] == "True")
    expect(secret("headwater-password-key", PLATFORM) == key, "the cluster's Secret changed")
    expect(secret("database", SHOP) == {"password": "kept"}, "the team's Secret changed")

    root = secret("headwater-password-key", SHOP)
    names = json.loads(cluster.nats(root, "request --raw $JS.API.STREAM.NAMES {}"))["streams"]
    expect(sorted(names) == ["AUDIT", "KV_carts", "SALES", "copy"], names)
    expect("error" in cluster.nats(root, "request --raw $JS.API.META.LEADER.STEPDOWN {}"), "it manages the cluster")
    for subject in ("pay", "$SYS.REQ.SERVER.PING", "$SYS.REQ.ACCOUNT.bank.CONNZ"):
        expect(not cluster.nats(root, f"request --raw {subject} {{}}").strip(), f"{subject} answered")

    kubectl("delete", "-n", SHOP, resource("Stream"), "theirs", "audit", f"--timeout={TIMEOUT}s")
    told("audit", "DataRetained", contains=["another namespace"], namespace=SHOP)
    expect(exists(cluster, "bank", "PAY") and exists(cluster, "shop", "AUDIT"), "another's stream was deleted")
    expect("confidential" not in kubectl("get", "headwater,events", "-n", SHOP, "-o", "json")[0], "a name leaked")

    # Once its owner is gone, a stream of the team's account can move to the team's namespace.
    kubectl("delete", "-n", PLATFORM, resource("Stream"), "confidential")
    join(SHOP, "Stream", "heir", name="AUDIT")
    told("heir", "Adopted", namespace=SHOP)


def an_outsider_learns_nothing(world: World) -> None:
    """a namespace that is not allowed gets the same status for a cluster that exists and for one that does not"""
    cluster = started(world)
    for kind in ("Stream", "User"):
        answers = set()
        for name in ("headwater", "absent"):
            declare(kind, name, space=OUTSIDER, clusterRef={**REFERENCE, "name": name})
            cluster.reaches(kind, name, "NotAllowed", space=OUTSIDER)
            conditions = get(resource(kind), name, OUTSIDER)["status"]["conditions"]
            answers.add(json.dumps([{**each, "lastTransitionTime": 0} for each in conditions]).replace(name, ""))
        expect(len(answers) == 1, answers)
    expect(OUTSIDER not in secret(cluster.mounted, PLATFORM)["auth.toml"], "the outsider has a login")


def a_restore_holds_a_teams_stream(world: World) -> None:
    """a Restore in the cluster's namespace keeps a team's manifest from creating the stream, in its account only"""
    cluster = started(world)
    declare("Restore", "back", space=PLATFORM, storage=VOLUME, streams=["bank/ledger"])
    for space in (BANK, SHOP):
        join(space, "Stream", "ledger", deletionPolicy="Delete")
    cluster.reaches("Stream", "ledger", "AwaitingRestore", "Restore platform/back", space=BANK)
    cluster.reaches("Stream", "ledger", space=SHOP)
    kubectl("delete", "-n", PLATFORM, resource("Restore"), "back")
    cluster.reaches("Stream", "ledger", space=BANK)


def an_operator_of_one_namespace_says_so(world: World) -> None:
    """an operator with watch.namespace says that it serves no reference across namespaces, and yields to another"""
    cluster = started(world)
    values = (f"watch.namespace={LONER}", f"fullnameOverride={LONER}")
    templates = ("serviceaccount.yaml", "rbac-namespaced.yaml", "lease-role.yaml")
    apply(helm_template(ROOT / "charts/headwater-operator", "default", *templates, values=values))
    config = kubeconfig(world, kubectl("create", "token", LONER)[0].strip())
    kinds = ("Stream", "User")
    with other_operator(world, config, "--http=127.0.0.1:0", f"--namespace={LONER}", "--resync-seconds=5"):
        for kind in kinds:
            join(LONER, kind, "mine")
            cluster.reaches(kind, "mine", "ClusterNotFound", "watch.namespace", space=LONER)
        external = {"clientURL": f"nats://127.0.0.1:{world.nodes[0].listen}", "adminURLs": [world.nodes[0].url()]}
        allowed = [{"name": OUTSIDER, "account": "outsider"}]
        declare("StreamCluster", "local", space=LONER, external=external, allowedNamespaces=allowed)
        cluster.until("a warning", lambda: sharing_warning("local", LONER) == "NamespacesNotWatched")
        everywhere = world.start_operator()
        try:
            for kind in kinds:
                cluster.reaches(kind, "mine", space=LONER)
                declare(kind, "unseen", space=OUTSIDER, clusterRef={"name": "local", "namespace": LONER})
                cluster.reaches(kind, "unseen", "NotAllowed", "watches only that namespace", space=OUTSIDER)
            kubectl("delete", "-n", LONER, resource("StreamCluster"), "local")
            changes: dict[str, Any] = {"Stream": {"maxMsgs": 1}, "User": {"privateInbox": True}}
            for kind, change in changes.items():
                with Watch(resource(kind), "mine", LONER) as watch:
                    join(LONER, kind, "mine", **change)
                    cluster.reaches(kind, "mine", space=LONER)
                    reasons = {condition(each, "Ready")[1] for each in watch.seen()}
                expect("ClusterNotFound" not in reasons, f"the operators overwrite each other's {kind} status")
        finally:
            everywhere.stop()


def a_changed_binding_revokes_and_keeps_the_data(world: World) -> None:
    """removing or rebinding a namespace revokes its Users, moves and deletes no stream, and blocks no deletion"""
    cluster = started(world)
    shop, bank = login(cluster, SHOP, "app"), login(cluster, BANK, "app")
    allow({SHOP: "spare"})
    for kind, name in EXAMPLE.items():
        cluster.reaches(kind, name, "NotAllowed", "belongs to account shop", space=SHOP)
        cluster.reaches(kind, name, "NotAllowed", "spec.allowedNamespaces", space=BANK)
    for each in (shop, bank):
        cluster.until("it is revoked", functools.partial(cluster.locks_out, each))
    join(SHOP, "Stream", "fresh")
    cluster.reaches("Stream", "fresh", space=SHOP)
    expect(exists(cluster, "spare", "fresh") and not exists(cluster, "spare", "SALES"), "a stream was recreated")
    kubectl("delete", "namespace", BANK, "--wait=false")

    allow({SHOP: "shop"})
    for kind, name in EXAMPLE.items():
        cluster.reaches(kind, name, space=SHOP)
    expect(messages(cluster, shop) == 1 and is_at("Stream", "fresh", "NotAllowed", space=SHOP), "it is not as it was")
    kubectl("delete", "-n", SHOP, resource("Stream"), "ledger", f"--timeout={TIMEOUT}s")
    cluster.until("an allowed object deletes its stream", lambda: not exists(cluster, "shop", "ledger"))
    cluster.until("the namespace is gone", lambda: not get("namespace", BANK))
    expect(exists(cluster, "bank", "ledger"), "a namespace that is not allowed deleted a stream")


shard("recovery")
case(teams_share_a_cluster)
case(the_api_server_keeps_the_boundary)
case(no_object_reaches_another_namespace)
case(an_outsider_learns_nothing)
case(a_restore_holds_a_teams_stream)
case(an_operator_of_one_namespace_says_so)
case(a_changed_binding_revokes_and_keeps_the_data)
