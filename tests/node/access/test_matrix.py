"""Every user tries every operation through every node. Headwater must answer as nats-server does."""

import contextlib
import unittest

from lib.client import first_answer, until_routed
from lib.connection import Closed
from lib.files import scratch
from lib.logins import Nodes, user
from lib.routes import flush_cluster
from lib.waiting import eventually

HEADWATER = "".join(
    [
        'no_auth_user = "guest"\n[accounts.CORE]\njetstream = false\n',
        '[[users]]\nuser = "guest"\naccount = "A"\npermissions.publish.allow = ["public.>"]\n',
        user("admin", 'account = "A"'),
        user("other", 'account = "B"'),
        user("core", 'account = "CORE"'),
        user("system", 'account = "$SYS"'),
        user(
            "writer",
            'account = "A"',
            'permissions.publish.allow = ["orders.>"]',
            'permissions.publish.deny = ["orders.*.secret"]',
            'permissions.subscribe.allow = ["_INBOX.>", "sync.*"]',
        ),
        user(
            "reader",
            'account = "A"',
            'permissions.subscribe.deny = ["orders.*.secret", "public.b"]',
            'permissions.publish.deny = ["orders.>", "$JS.API.STREAM.PURGE.*", "$JS.API.CONSUMER.>"]',
        ),
        user(
            "worker",
            'account = "A"',
            'permissions.subscribe.deny = ["> *.prod", "orders.eu.secret v1"]',
            'permissions.subscribe.allow = ["orders.> v1", "orders.> *.dev", "public.*", "_INBOX.>", "sync.*"]',
        ),
        user("service", 'account = "A"', "permissions.allow_responses = { max = 2 }"),
    ]
)
NATS_SERVER = """
no_auth_user: guest
system_account: SYS
accounts {
  A { jetstream: enabled, users: [
    {user: guest, permissions: {publish: {allow: ["public.>"]}}}
    {user: admin, password: pw-admin}
    {user: writer, password: pw-writer, permissions: {
      publish: {allow: ["orders.>"], deny: ["orders.*.secret"]}, subscribe: {allow: ["_INBOX.>", "sync.*"]}}}
    {user: reader, password: pw-reader, permissions: {
      subscribe: {deny: ["orders.*.secret", "public.b"]}
      publish: {deny: ["orders.>", "$JS.API.STREAM.PURGE.*", "$JS.API.CONSUMER.>"]}}}
    {user: worker, password: pw-worker, permissions: {subscribe: {
      deny: ["> *.prod", "orders.eu.secret v1"]
      allow: ["orders.> v1", "orders.> *.dev", "public.*", "_INBOX.>", "sync.*"]}}}
    {user: service, password: pw-service, permissions: {allow_responses: {max: 2}}}
  ]}
  B { jetstream: enabled, users: [{user: other, password: pw-other}] }
  CORE { users: [{user: core, password: pw-core}] }
  SYS { users: [{user: system, password: pw-system}] }
}
"""
OUTSIDERS = ["other", "core", "system"]
USERS = ["", "admin", *OUTSIDERS, "writer", "reader", "worker", "service"]
SUBJECTS = ["orders.eu.new", "orders.eu.secret", "public.a", "public.b", 'odd"\\subject']
FILTERS = [
    *SUBJECTS,
    ">",
    "orders.>",
    "orders.*.*",
    "public.*",
    "orders.> v1",
    "orders.> v2",
    "orders.*.new a.dev",
    "public.a any",
    "public.a a.prod",
]
REQUESTS = [
    ("$JS.API.INFO", ""),
    ("$JS.API.STREAM.INFO.ORDERS", ""),
    ("$JS.API.STREAM.MSG.GET.ORDERS", {"seq": 1}),
    ("$JS.API.DIRECT.GET.ORDERS", {"seq": 1}),
    ("$JS.API.CONSUMER.INFO.ORDERS.C", ""),
    ("$JS.API.STREAM.PURGE.ORDERS", {"filter": "orders.none"}),
    ("orders.eu.new", "x"),
    ("orders.eu.secret", "x"),
]
PULL = "$JS.API.CONSUMER.MSG.NEXT.JOBS.PULL"


def outcome(answer):
    if isinstance(answer, dict):
        return answer["error"]["err_code"] if "error" in answer else "ok"
    return answer


def refusal(nodes, node, **login):
    try:
        nodes.client(node, **login).close()
    except Closed as closed:
        return closed.args[0]


def try_everything(nodes, node, name, sender):
    with nodes.client(node, name) as client:
        for subject, body in REQUESTS:
            yield f"request {subject}", outcome(client.request(subject, body))
        for subject in SUBJECTS:
            client.publish(subject)
            yield f"publish {subject}", client.take_errors()
        filters = {}
        for wanted in FILTERS:
            filters[client.subscribe(wanted)] = wanted
            yield f"subscribe {wanted}", client.take_errors()
        if name not in OUTSIDERS:
            done = client.subscribe("sync.done")
            until_routed(sender, client)
            for subject in SUBJECTS:
                sender.publish(subject, "test")
            # nats-server counts each further subscription that gets a request as a response. Only `>` matches this one.
            sender.publish("once", "", "reply.once")
            sender.publish("sync.done")
            client.next(done)
            received = [message for message in client.take_messages() if message.payload == b"test"]
            yield "receives", sorted((filters[message.sid], message.subject) for message in received)
            for _ in range(3):
                client.publish("reply.once")
            yield "replies", client.take_errors()
        if name not in ("admin", *OUTSIDERS):
            client.publish("public.a", "", "$JS.ACK.ORDERS.C.1.1.1.1.0")
            yield "reply to an ack subject", client.take_errors()


def add_consumer(admin, name, **config):
    admin.api(f"CONSUMER.CREATE.JOBS.{name}", {"stream_name": "JOBS", "config": {"durable_name": name, **config}})


def try_consuming(nodes, node):
    with contextlib.ExitStack() as stack:
        clients = {name: stack.enter_context(nodes.client(node, name)) for name in USERS}
        admin = stack.enter_context(nodes.client(node, "admin"))
        inbox = admin.subscribe(f"pulled.{node}")
        for name, client in clients.items():
            yield name, "pull", outcome(client.request(PULL, "1"))
            # A user who may not pull can still learn an ack subject.
            admin.publish(PULL, "1", f"pulled.{node}")
            ack = admin.next(inbox).reply
            yield name, "ack", client.request(ack, "+ACK").replace(ack, "ACK")
            yield name, "unacknowledged", admin.api("CONSUMER.INFO.JOBS.PULL")["num_ack_pending"]

        subject = f"public.pushed{node}"
        sids = {name: client.subscribe(subject) for name, client in clients.items()}
        errors = {name: client.take_errors() for name, client in clients.items()}
        add_consumer(admin, f"PUSH{node}", deliver_subject=subject, deliver_policy="last", ack_policy="none")
        # Once these have the message, it would have reached the others too.
        due = {name: [clients[name].next(sids[name])] for name in USERS if name not in OUTSIDERS and not errors[name]}
        for name, client in clients.items():
            pushed = due.get(name, []) + client.take_messages()
            yield name, "push", (errors[name], [(message.subject, message.payload) for message in pushed])
            yield name, "ping servers", outcome(client.request("$SYS.REQ.SERVER.PING.IDZ"))


def transcript(nodes):
    nodes.until_healthy()
    with nodes.client(0, "admin") as admin:
        config = {"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3, "allow_direct": True}
        eventually(lambda: admin.api("STREAM.CREATE.ORDERS", config), 60)
        admin.api(
            "CONSUMER.CREATE.ORDERS.C",
            {"stream_name": "ORDERS", "config": {"durable_name": "C", "ack_policy": "explicit"}},
        )
        first_answer(admin, "orders.first", "first")
        admin.api("STREAM.CREATE.JOBS", {"name": "JOBS", "storage": "memory"})
        add_consumer(admin, "PULL", ack_policy="explicit", ack_wait=3600 * 10**9)
        eventually(lambda: outcome(admin.request("JOBS", "first")) == "ok")
        for number in range(2 * 3 * len(USERS)):
            admin.request("JOBS", f"job {number}")
    if nodes.kind == "nats-server":
        flush_cluster(nodes, {"user": "admin", "pass": "pw-admin"})
    for node in range(3):
        with nodes.client(node, "admin") as admin:
            eventually(lambda: admin.request("$JS.API.DIRECT.GET.ORDERS", {"seq": 1}) == "first")
            eventually(lambda: admin.request(PULL, "1").startswith(("first", "job")))
    # First, because a closed client's subscription to `>` can linger and suppress a "no responders" answer.
    said = {(node, name, what): answer for node in range(3) for name, what, answer in try_consuming(nodes, node)}
    for node in range(3):
        with nodes.client((node + 1) % 3, "admin") as sender:
            said[node, "auth_required"] = sender.info.get("auth_required")
            for name in USERS:
                said |= {(node, name, what): answer for what, answer in try_everything(nodes, node, name, sender)}
        for login in [{"user": "admin"}, {"user": "nobody", "pass": "pw-admin"}, {"auth_token": "pw-admin"}]:
            said[node, str(login)] = refusal(nodes, node, **login)
    return said


class Matrix(unittest.TestCase):
    def test_every_user_gets_nats_servers_answers_through_every_node(self):
        with scratch() as directory, contextlib.ExitStack() as stack:
            theirs = stack.enter_context(Nodes(directory, 3, NATS_SERVER, kind="nats-server"))
            ours = transcript(stack.enter_context(Nodes(directory, 3, HEADWATER)))
            theirs = transcript(theirs)
        self.assertGreater(sum("Permissions Violation" in str(answer) for answer in theirs.values()), 150)
        self.assertEqual(ours.keys(), theirs.keys())
        for node in range(3):
            # Both refuse these. Headwater does as for any account without JetStream; nats-server treats $SYS apart.
            for what in ("pull", "request $JS.API.DIRECT.GET.ORDERS"):
                key = node, "system", what
                self.assertEqual((ours.pop(key), theirs.pop(key)), ("NATS/1.0 503", 10039))
        differences = [f"{key}: {ours[key]} instead of {theirs[key]}" for key in ours if ours[key] != theirs[key]]
        self.assertFalse(differences, "\n".join(differences))
