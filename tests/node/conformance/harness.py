"""Transcripts and masks for the conformance cases.

A case talks to a server over plain sockets and writes what it sent and what came back, line by
line, with everything masked that rightly differs between two servers or two runs: times, ids,
generated names, the servers' names. Two servers conform to each other where their transcripts are
equal.
"""

import json
import re
import time
import traceback

from lib.connection import Conn, Timeout
from lib.masks import mask_text
from lib.routes import flush_routes
from verdict import CLEANUP, EXCEPTION, UNMET

CASES = []


def case(name, modes=("single", "cluster")):
    """Registers a case; `modes` says in which set-ups it makes sense."""

    def register(function):
        assert all(existing[0] != name for existing in CASES), f"two cases named {name}"
        assert modes and set(modes) <= {"single", "cluster"}, f"{name} would never run: modes {modes!r}"
        CASES.append((name, modes, function))
        return function

    return register


# ---------------------------------------------------------------- masks

MASKED_KEYS = {"leader", "raft_group", "leader_since", "traffic_account", "server_id", "server_name", "git_commit", "client_id", "xkey", "nonce"}
# What only one server family has, and what plain clients do not read: advice of versions.
DROPPED_METADATA = {"_nats.ver", "_nats.level", "_nats.req.level"}


def mask(value, key=""):
    if key in MASKED_KEYS and value:
        return f"<{key}>"
    if key == "cluster" and isinstance(value, dict):
        out = {k: mask(v, k) for k, v in value.items() if k not in ("name", "replicas", "system_account", "traffic_account", "raft_group", "leader_since")}
        if value.get("replicas"):
            out["replicas"] = len(value["replicas"])
        return out
    if key == "metadata" and isinstance(value, dict):
        kept = {k: v for k, v in value.items() if k not in DROPPED_METADATA and not k.startswith("headwater.")}
        return {k: mask(v) for k, v in sorted(kept.items())}
    if isinstance(value, dict):
        out = {k: mask(v, k) for k, v in sorted(value.items())}
        if out.get("metadata") == {}:
            del out["metadata"]
        # A cluster of one may or may not call itself a cluster.
        if isinstance(out.get("cluster"), dict) and "replicas" not in out["cluster"]:
            del out["cluster"]
        return out
    if isinstance(value, list):
        return [mask(v) for v in value]
    if isinstance(value, str):
        return mask_text(value)
    return value


class Transcript:
    """What one case saw, and the conveniences to see it with."""

    def __init__(self, case_name, addresses, mode, http=()):
        self.case_name = case_name
        self.addresses = addresses
        self.http = http
        self.mode = mode
        self.replicas = 3 if mode == "cluster" else 1
        self.lines = []
        self.streams = []
        self.names = {}
        self.conns = []
        self._main = None
        self._routes = []

    # -- connections
    def connect(self, node=0, connect=None, handshake=True):
        conn = Conn(self.addresses[node % len(self.addresses)], connect, handshake)
        self.conns.append(conn)
        return conn

    @property
    def c(self):
        if self._main is None:
            self._main = self.connect()
        return self._main

    # -- writing
    def log(self, text):
        for generated, shown in self.names.items():
            text = text.replace(generated, shown)
        self.lines.append(mask_text(text))

    def check(self, what, holds):
        """A condition that must hold on every server."""
        self.log(what if holds else UNMET + what)

    def hide(self, generated, shown):
        """A generated name, shown by another name from now on."""
        self.names[generated] = shown

    def json(self, prefix, value):
        self.log(prefix + json.dumps(mask(value), sort_keys=True))

    def show(self, op, prefix="< "):
        """One operation, message headers and payload included."""
        if op[0] in ("MSG", "HMSG"):
            _, subject, _, reply, headers, payload = op
            text = f"{prefix}{op[0]} {subject}"
            if reply:
                text += f" reply {reply}"
            if headers:
                head, *rest = headers.decode("utf-8", "backslashreplace").rstrip("\r\n").split("\r\n")
                text += f" {[head] + sorted(rest)}"
            self.log(f"{text} {payload!r}")
        elif op[0] == "INFO":
            self.log(f"{prefix}INFO")
        else:
            self.log(prefix + " ".join(op).strip())

    def all(self, ops, prefix="< "):
        for op in ops:
            self.show(op, prefix)
        if not ops:
            self.log(prefix + "(nothing)")

    # -- requests
    def ask(self, subject, payload="", conn=None, timeout=6.0):
        """A request. Logs its answer, without the generated inbox that it came to."""
        op = (conn or self.c).request(subject, payload, timeout=timeout)
        self.answers([op], op[1])

    def answers(self, ops, reply):
        """Logs what came to the inbox `reply`, and beside it."""
        self.all([(op[0], "<reply>" if op[1] == reply else op[1], *op[2:]) for op in ops])

    # -- JetStream
    def api(self, subject, body=None, headers=None, log=True, only=None, conn=None):
        """A $JS.API request. Logs it and its answer (of which `only` these keys, if given)."""
        if isinstance(body, (dict, list)):
            payload = json.dumps(body)
        else:
            payload = body or ""
        if log:
            self.log(f"> {subject} {payload}" + (f" {headers}" if headers else ""))
        conn = conn or self.c
        for _ in range(40):
            op = conn.request(f"$JS.API.{subject}", payload, headers)
            try:
                answer = json.loads(op[5])
            except ValueError:
                answer = None
            error = (answer or {}).get("error", {}) if isinstance(answer, dict) else {}
            # No leader yet, or peers not all known yet: an election, not an answer.
            # 10049: nats-server could not make the stream's folder; seen under load, and gone with the next try.
            if error.get("err_code") == 10049 or (error.get("err_code") in (10008, 10005) and self.mode == "cluster"):
                time.sleep(0.25)
                # Transcripts number the replies, and the next try is the same request.
                conn.replies -= 1
                continue
            break
        if isinstance(answer, dict) and "error" not in answer:
            if subject.startswith("STREAM.CREATE."):
                self.streams.append(subject.split(".")[2])
                self.await_stream(answer.get("config") or {})
            elif ".CREATE." in subject and answer.get("config", {}).get("deliver_subject") is None:
                self.await_consumer(answer)
            elif re.match(r"(STREAM|CONSUMER)\.(DURABLE\.)?(CREATE|UPDATE|DELETE)\.", subject):
                self.await_routes()
        if log:
            if answer is None:
                self.show(op)
            else:
                shown = answer
                if only and "error" not in answer:
                    shown = {k: answer[k] for k in only if k in answer}
                self.json("< ", shown)
        return answer

    def must(self, subject, body=None):
        """A $JS.API request that must succeed; not logged."""
        answer = self.api(subject, body, log=False)
        if not answer or "error" in answer:
            raise RuntimeError(f"{subject}: {answer}")

    def await_routes(self):
        """In a nats-server cluster, until every server knows what the others subscribe to. Headwater gets no such help."""
        if self.mode == "cluster" and self.c.info.get("go") != "rust":
            self._routes = self._routes or [self.connect(node) for node in range(len(self.addresses))]
            flush_routes(self._routes)

    def await_answer(self, subject, payload, headers=None, conn=None):
        """Until somebody answers: a leader was elected, and this node has heard of it."""
        conn = conn or self.c
        for _ in range(100):
            op = conn.request(subject, payload, headers)
            if not op[4].startswith(b"NATS/1.0 503"):
                return
            # As in `api`.
            conn.replies -= 1
            time.sleep(0.05)
        raise Timeout(f"no responders on {subject}")

    def await_stream(self, config):
        """Asks with a publish that every stream refuses."""
        self.await_routes()
        if self.mode == "cluster" and not config.get("no_ack") and config.get("subjects"):
            subject = config["subjects"][0].replace("*", "probe").replace(">", "probe")
            self.await_answer(subject, "", {"Nats-Expected-Stream": "none-of-that-name"})

    def await_consumer(self, info):
        """Asks with a pull request that every consumer refuses."""
        self.await_routes()
        if self.mode == "cluster":
            for conn in (self.c, *map(self.connect, range(1, len(self.addresses)))):
                self.await_answer(f"$JS.API.CONSUMER.MSG.NEXT.{info['stream_name']}.{info['name']}", '{"batch":', conn=conn)

    def stream(self, name, log=False, **config):
        """Creates a stream on `<name>.>` unless told otherwise."""
        body = {"name": name, "subjects": [f"{name}.>"], "num_replicas": self.replicas, **config}
        answer = self.api(f"STREAM.CREATE.{name}", body, log=log)
        if "error" in answer:
            raise RuntimeError(f"creating {name}: {answer['error']}")
        return answer

    def consumer(self, stream, name, log=False, **config):
        config = {"durable_name": name, "ack_policy": "explicit", **config}
        answer = self.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config}, log=log)
        if "error" in answer:
            raise RuntimeError(f"creating {stream} {name}: {answer['error']}")
        return answer

    def publish(self, subject, payload="", headers=None, log=True):
        """A publish with its ack."""
        try:
            op = self.c.request(subject, payload, headers, timeout=3)
        except Timeout:
            op = ("(no answer)", "")
        if log:
            self.log(f"> publish {subject} {payload!r}" + (f" {headers}" if headers else ""))
            try:
                self.json("< ", json.loads(op[5]))
            except (ValueError, IndexError):
                self.show(op)
        return op

    def store(self, subject, payload, headers=None):
        """A publish that must be acknowledged; not logged."""
        op = self.publish(subject, payload, headers, log=False)
        if op[0] != "MSG" or "error" in json.loads(op[5]):
            raise RuntimeError(f"publishing {subject}: {op}")

    def fill(self, subject, count, start=1):
        """`count` messages, their payloads m1, m2, …, not logged one by one."""
        for n in range(start, start + count):
            self.store(subject.replace("{n}", str(n)), f"m{n}")

    def state(self, stream, body=None, keys=("messages", "first_seq", "last_seq", "num_subjects", "num_deleted", "deleted", "subjects", "consumer_count")):
        """Logs what the stream reports of itself, once its replicas agree."""
        self.settle(stream)
        answer = self.api(f"STREAM.INFO.{stream}", body, log=False)
        if "error" in answer:
            self.json("state: ", answer)
        else:
            self.json("state: ", {k: answer["state"][k] for k in keys if k in answer["state"]})
        return answer

    def before_next_poll(self, seconds):
        """Waits, and reuses the last reply's number: transcripts show it, and the number of polls depends on timing."""
        time.sleep(seconds)
        self.c.replies -= 1

    def settle(self, stream):
        """Waits until every replica has everything: answers may come from any of them."""
        if self.mode != "cluster":
            # Acknowledgements may overtake what nats-server says of itself, on a busy machine.
            last = None
            for _ in range(50):
                state = self.api(f"STREAM.INFO.{stream}", log=False).get("state")
                if state == last:
                    return
                last = state
                self.before_next_poll(0.01)
            raise Timeout(f"the state of {stream} keeps changing")
        for _ in range(100):
            info = self.api(f"STREAM.INFO.{stream}", log=False)
            replicas = info.get("cluster", {}).get("replicas") or []
            if "error" in info or all(r.get("current") and not r.get("lag") for r in replicas):
                break
            self.before_next_poll(0.05)
        else:
            raise Timeout(f"the replicas of {stream} do not catch up: {replicas}")
        time.sleep(0.1)

    def stable(self, subject, pick, tries=30):
        """Asks until two answers in a row are equal, then logs what `pick` takes of it."""
        last = None
        for _ in range(tries):
            answer = pick(self.api(subject, log=False))
            if answer == last:
                break
            last = answer
            self.before_next_poll(0.15)
        else:
            raise Timeout(f"the answer to {subject} keeps changing")
        self.json(f"{subject}: ", last)
        return last

    def consumer_state(self, stream, name):
        def pick(info):
            if "error" in info:
                return info["error"]
            out = {k: info.get(k) for k in ("num_ack_pending", "num_redelivered", "num_waiting", "num_pending")}
            for k in ("delivered", "ack_floor"):
                out[k] = {"consumer_seq": info[k]["consumer_seq"], "stream_seq": info[k]["stream_seq"]}
            return out

        return self.stable(f"CONSUMER.INFO.{stream}.{name}", pick)

    def pull(self, stream, consumer, body, timeout=3.0, log=True, most=10_000, conn=None, due=1):
        """One pull request; returns what came until a status ended it (or nothing more came)."""
        conn = conn or self.c
        reply = conn.new_reply()
        payload = json.dumps(body) if isinstance(body, dict) else str(body)
        if log:
            self.log(f"> pull {consumer} {payload}")
        conn.pub(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", payload, reply)

        def ended(op):
            if op[0] != "HMSG" or op[5]:
                return False
            status = re.match(rb"NATS/1\.0 (\d\d\d)", op[4])
            return bool(status) and status.group(1) not in (b"100",)

        ops = [op for op in conn.collect(timeout, ended, most, due) if op[1] == reply or op[3].startswith("$JS.ACK")]
        if log:
            self.answers(ops, reply)
        return [op for op in ops if op[3].startswith("$JS.ACK")]

    def ack(self, message, payload="+ACK", confirm=True):
        """Acknowledges a delivery, and waits for the confirmation unless told not to."""
        if confirm:
            status = self.c.request(message[3], payload)[4]
            if status:
                raise RuntimeError(f"{payload} was answered with {status}")
        else:
            self.c.pub(message[3], payload)

    def took(self, what, started, low, high):
        """Logs whether something took between `low` and `high` seconds, not how long."""
        seconds = time.monotonic() - started
        self.log(f"{what}: in time" if low <= seconds <= high else f"{UNMET}{what}: after {seconds:.1f} s, expected {low} to {high}")

    def run(self, function):
        try:
            function(self)
        except Exception as error:  # the case's own failure is part of its transcript
            where = traceback.extract_tb(error.__traceback__)[-1]
            self.log(f"{EXCEPTION}{type(error).__name__}: {error} (in {where.name})")
        finally:
            for name in dict.fromkeys(self.streams):
                try:
                    error = self.api(f"STREAM.DELETE.{name}", log=False, conn=self.connect()).get("error")
                    # 10059: the case deleted it.
                    if error and error["err_code"] != 10059:
                        raise RuntimeError(error)
                except Exception as error:
                    self.log(f"{CLEANUP}deleting {name}: {error!r}")
            for conn in self.conns:
                conn.close()
        return self.lines
