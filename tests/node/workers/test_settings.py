"""What the metadata keys accept and reject, and who can send dead letters where."""

import unittest

from fixtures import (
    FROM,
    LINEARIZABLE,
    LOOKAHEAD,
    MAX_HELD,
    ORDER_KEY,
    TARGET,
    accepted,
    cluster,
    payloads,
    publish,
    pull,
    put_consumer,
    put_stream,
    terminate,
)
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually

STREAM_ERROR, CONSUMER_ERROR = 10052, 10012
STREAM_KEYS = {FROM: "A,B", MAX_HELD: "4096", LINEARIZABLE: "true"}
CONSUMER_KEYS = {ORDER_KEY: "2,3", LOOKAHEAD: "50", TARGET: "LATER"}
INVALID_FOR_STREAMS = {
    FROM: ["a.b", "*", "A,,B", "A B", ",", "x" * 300],
    MAX_HELD: ["0", "1023", str((64 << 20) + 1), "-1", "8MiB", "1e4", "9" * 30],
    LINEARIZABLE: ["yes", "1", "TRUE"],
    "headwater.linearizable": ["true"],
    ORDER_KEY: ["2"],
}
INVALID_FOR_CONSUMERS = {
    ORDER_KEY: ["0", "256", "-1", "2,2", "2,", "two", "1.5", "subject,2", ",".join(map(str, range(1, 18)))],
    LOOKAHEAD: ["0", "1000001", "-5", "many", "9" * 30],
    TARGET: ["a.b", ">", "A B", "SHOP/DEAD", "x" * 300, "STRICT"],
    "headwater.order": ["2"],
    LINEARIZABLE: ["true"],
}


def settings(reply, keys):
    return {key: value for key, value in accepted(reply)["config"].get("metadata", {}).items() if key in keys}


class Case(unittest.TestCase):
    def assert_rejected(self, reply, key, code):
        self.assertIn("error", reply)
        self.assertEqual(reply["error"]["err_code"], code, reply)
        self.assertIn(key, reply["error"]["description"])


class Settings(Case):
    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(cluster())
        cls.app = cls.enterClassContext(cls.site.client(0))

    def create(self, name, metadata=None, **config):
        return accepted(put_stream(self.app, "CREATE", name, metadata or {}, **config))

    def until_held(self, stream, consumer):
        """Waits until the target has refused the consumer's one letter."""
        eventually(lambda: self.site.report(stream, consumer).get("dead_letter_error"))
        self.assertEqual(self.site.report(stream, consumer)["dead_letters_held"], 1)

    def test_an_invalid_stream_value_is_rejected_by_key_and_changes_nothing(self):
        before = self.create("VALID", STREAM_KEYS)["config"]
        for key, values in INVALID_FOR_STREAMS.items():
            for value in values:
                with self.subTest(key=key, value=value):
                    for verb, name in ("CREATE", "NEVER"), ("UPDATE", "VALID"):
                        reply = put_stream(self.app, verb, name, {key: value}, description="changed")
                        self.assert_rejected(reply, key, STREAM_ERROR)
        self.assertEqual(self.app.api("STREAM.INFO.VALID")["config"], before)
        self.assertNotIn("NEVER", self.app.api("STREAM.NAMES")["streams"])

    def test_an_invalid_consumer_value_is_rejected_by_key_and_changes_nothing(self):
        self.create("STRICT")
        before = accepted(put_consumer(self.app, "STRICT", "valid", CONSUMER_KEYS))["config"]
        for key, values in INVALID_FOR_CONSUMERS.items():
            for value in values:
                with self.subTest(key=key, value=value):
                    for name in "never", "valid":
                        reply = put_consumer(
                            self.app, "STRICT", name, CONSUMER_KEYS | {key: value}, description="changed"
                        )
                        self.assert_rejected(reply, key, CONSUMER_ERROR)
        last_per_subject = {"deliver_policy": "last_per_subject", "filter_subject": "STRICT.>"}
        for key in ORDER_KEY, TARGET:
            for config in {"ack_policy": "none"}, {"ack_policy": "all"}, last_per_subject:
                with self.subTest(key=key, **config):
                    reply = put_consumer(self.app, "STRICT", "never", {key: CONSUMER_KEYS[key]}, **config)
                    self.assert_rejected(reply, key, CONSUMER_ERROR)
        self.assert_rejected(put_consumer(self.app, "STRICT", "never", {LOOKAHEAD: "5"}), LOOKAHEAD, CONSUMER_ERROR)
        self.assertEqual(self.app.api("CONSUMER.INFO.STRICT.valid")["config"], before)
        self.assertEqual(self.app.api("CONSUMER.NAMES.STRICT")["consumers"], ["valid"])

    def test_an_absent_key_is_unchanged_and_an_empty_one_is_removed(self):
        self.create("KEPT", STREAM_KEYS)
        accepted(put_consumer(self.app, "KEPT", "c", CONSUMER_KEYS))
        for keys, update, info in (
            (STREAM_KEYS, lambda metadata: put_stream(self.app, "UPDATE", "KEPT", metadata), "STREAM.INFO.KEPT"),
            (CONSUMER_KEYS, lambda metadata: put_consumer(self.app, "KEPT", "c", metadata), "CONSUMER.INFO.KEPT.c"),
        ):
            left = dict(keys)
            self.assertEqual(settings(update({"team": "billing"}), keys), left)
            for key in reversed(keys):
                del left[key]
                self.assertEqual(settings(update({key: ""}), keys), left)
                self.assertEqual(settings(self.app.api(info), keys), left)

    def test_the_lookahead_goes_away_with_the_order_key(self):
        self.create("BOTH")
        accepted(put_consumer(self.app, "BOTH", "c", {ORDER_KEY: "subject", LOOKAHEAD: "5"}))
        self.assertEqual(settings(put_consumer(self.app, "BOTH", "c", {ORDER_KEY: ""}), CONSUMER_KEYS), {})

    def test_a_full_lookahead_holds_up_other_keys_until_a_waiting_message_is_delivered(self):
        self.create("AHEAD")
        accepted(put_consumer(self.app, "AHEAD", "c", {ORDER_KEY: "2", LOOKAHEAD: "2"}))
        for key in "aabac":
            publish(self.app, f"AHEAD.{key}", key)
        first, other = pull(self.app, "AHEAD", "c"), pull(self.app, "AHEAD", "c")
        nothing = self.app.request("$JS.API.CONSUMER.MSG.NEXT.AHEAD.c", {"batch": 1, "expires": 200_000_000})
        self.assertRegex(nothing, "^NATS/1.0 408")
        self.app.request(first, "+ACK")
        order = [first, other, pull(self.app, "AHEAD", "c"), pull(self.app, "AHEAD", "c")]
        self.assertEqual([int(reply.split(".")[-4]) for reply in order], [1, 3, 2, 5])

    def test_a_key_that_is_turned_on_waits_for_the_messages_that_were_outstanding(self):
        self.create("LIVE")
        accepted(put_consumer(self.app, "LIVE", "c", {}))
        for key in "aaabc":
            publish(self.app, f"LIVE.{key}", key)
        outstanding = [pull(self.app, "LIVE", "c") for _ in range(2)]
        accepted(put_consumer(self.app, "LIVE", "c", {ORDER_KEY: "2"}))
        order = [pull(self.app, "LIVE", "c")]
        for reply in outstanding:
            self.app.request(reply, "+ACK")
            order.append(pull(self.app, "LIVE", "c"))
        self.assertEqual([int(reply.split(".")[-4]) for reply in order], [4, 5, 3])

    def test_a_message_that_exhausted_max_deliver_is_no_lag(self):
        self.create("SPENT")
        accepted(put_consumer(self.app, "SPENT", "c", {}, max_deliver=1))
        publish(self.app, "SPENT.job", "fails")
        reply = pull(self.app, "SPENT", "c")
        self.assertIn("oldest_unacknowledged", self.site.report("SPENT", "c"))
        self.app.request(reply, "-NAK")
        eventually(lambda: not {"oldest_unacknowledged", "oldest_undelivered"} & set(self.site.report("SPENT", "c")))

    def test_a_cycle_is_rejected(self):
        self.assert_rejected(put_stream(self.app, "CREATE", "SELF", {FROM: "SELF"}), FROM, STREAM_ERROR)
        self.create("C1")
        self.create("C2", {FROM: "C1"})
        self.create("C3", {FROM: "C2"})
        self.create("MIRROR", subjects=[], mirror={"name": "C2"})
        before = [self.app.api(f"STREAM.INFO.{name}")["config"] for name in ("C1", "C2")]
        for what, name, metadata, config in (
            ("two streams", "C1", {FROM: "C2"}, {}),
            ("three streams", "C1", {FROM: "C3"}, {}),
            ("a source", "C1", {}, {"sources": [{"name": "C3"}]}),
            ("a mirror", "C1", {FROM: "MIRROR"}, {}),
            ("republish", "C2", {}, {"republish": {"src": ">", "dest": "C1.again.>"}}),
        ):
            with self.subTest(what):
                self.assert_rejected(put_stream(self.app, "UPDATE", name, metadata, **config), FROM, STREAM_ERROR)
        self.assertEqual([self.app.api(f"STREAM.INFO.{name}")["config"] for name in ("C1", "C2")], before)
        # The stream that closes a cycle may also be a new one.
        self.create("C4", {FROM: "C5"})
        self.assert_rejected(put_stream(self.app, "CREATE", "C5", {FROM: "C4"}), FROM, STREAM_ERROR)

    def test_a_mirror_or_a_counter_stream_is_no_target(self):
        for config in {"subjects": [], "mirror": {"name": "ORIGIN"}}, {"allow_msg_counter": True}:
            self.assert_rejected(put_stream(self.app, "CREATE", "UNFIT", {FROM: "A"}, **config), FROM, STREAM_ERROR)

    def test_only_a_user_who_may_update_the_target_can_open_it(self):
        self.create("OPEN")
        self.create("PRIVATE")
        with self.site.client(1, "guest") as guest:
            self.assert_rejected(put_consumer(guest, "OPEN", "c", {TARGET: "PRIVATE"}), TARGET, CONSUMER_ERROR)
            self.assertIn("Permissions Violation", put_stream(guest, "UPDATE", "PRIVATE", {FROM: "OPEN"}))
            # A name is accepted before its stream exists, which must not open the stream that later has it.
            accepted(put_consumer(guest, "OPEN", "c", {TARGET: "FUTURE"}))
            self.create("FUTURE")
            terminate(guest, "OPEN", "c", "from the guest")
        self.until_held("OPEN", "c")
        self.assertEqual(payloads(self.app, "PRIVATE") + payloads(self.app, "FUTURE"), [])

        accepted(put_stream(self.app, "UPDATE", "FUTURE", {FROM: "OPEN"}))
        self.assertEqual(eventually(lambda: payloads(self.app, "FUTURE")), ["from the guest"])

    def test_a_target_that_withdraws_its_permission_gets_no_more_letters(self):
        self.create("FORMER")
        self.create("CLOSED", {FROM: "FORMER"})
        accepted(put_consumer(self.app, "FORMER", "c", {TARGET: "CLOSED"}))
        terminate(self.app, "FORMER", "c", "before")
        eventually(lambda: "dead_letters_held" not in self.site.report("FORMER", "c"))
        accepted(put_stream(self.app, "UPDATE", "CLOSED", {FROM: ""}))
        terminate(self.app, "FORMER", "c", "after")
        self.until_held("FORMER", "c")
        self.assertEqual(payloads(self.app, "CLOSED"), ["before"])

    def test_a_stream_of_another_account_is_never_reached(self):
        with self.site.client(2, "shop") as shop:
            accepted(put_stream(shop, "CREATE", "THEIRS", {FROM: "OURS"}))
            self.create("OURS")
            accepted(put_consumer(self.app, "OURS", "c", {TARGET: "THEIRS"}))
            terminate(self.app, "OURS", "c", "private")
            self.until_held("OURS", "c")
            self.create("THEIRS", {FROM: "OURS"})
            self.assertEqual(eventually(lambda: payloads(self.app, "THEIRS")), ["private"])
            self.assertEqual(payloads(shop, "THEIRS"), [])

    def test_held_bytes_reject_publishes_until_the_target_exists(self):
        self.create("FULL", {MAX_HELD: "1024"})
        accepted(put_consumer(self.app, "FULL", "c", {TARGET: "ABSENT"}))
        letters = ["small", "x" * 1024]
        for letter in letters:
            terminate(self.app, "FULL", "c", letter)
        error = self.app.request("FULL.job", "rejected")["error"]
        self.assertEqual((error["code"], error["err_code"]), (503, 10077))
        self.assertIn("maximum bytes of held dead letters exceeded", error["description"])

        self.create("ABSENT", {FROM: "FULL"})
        eventually(lambda: "error" not in self.app.request("FULL.job", "accepted"))
        self.assertEqual(payloads(self.app, "FULL"), [*letters, "accepted"])
        eventually(lambda: payloads(self.app, "ABSENT") == letters)

    def test_held_letters_survive_a_backup_and_restore(self):
        self.create("SAVED")
        accepted(put_consumer(self.app, "SAVED", "c", {TARGET: "RESCUED"}))
        for letter in "one", "two":
            terminate(self.app, "SAVED", "c", letter)
        # From here on, the held letters are the only copies.
        self.app.api("STREAM.PURGE.SAVED")
        flags = [f"--url=http://127.0.0.1:{self.site.ports[0][1]}", f"--storage={self.site.directory / 'backups'}"]
        run([find_headwater(), "backup", "create", *flags, "--stream=SAVED"])
        self.app.api("STREAM.DELETE.SAVED")
        run([find_headwater(), "backup", "restore", *flags])

        self.assertEqual(self.site.report("SAVED", "c")["dead_letters_held"], 2)
        self.create("RESCUED", {FROM: "SAVED"})
        terminate(self.app, "SAVED", "c", "three")
        eventually(lambda: "dead_letters_held" not in self.site.report("SAVED", "c"))
        self.assertEqual(payloads(self.app, "RESCUED"), ["one", "two", "three"])


class OwnCluster(Case):
    def test_format_level_3_rejects_every_key(self):
        with cluster(1, level=3) as site, site.client(0) as app:
            accepted(put_stream(app, "CREATE", "OLD", {}, num_replicas=1))
            for key, value in STREAM_KEYS.items():
                for verb, name in ("CREATE", "NEW"), ("UPDATE", "OLD"):
                    reply = put_stream(app, verb, name, {key: value}, num_replicas=1)
                    self.assert_rejected(reply, key, STREAM_ERROR)
                    self.assertIn("format level", reply["error"]["description"])
            for key in ORDER_KEY, TARGET:
                reply = put_consumer(app, "OLD", "c", {key: CONSUMER_KEYS[key]})
                self.assert_rejected(reply, key, CONSUMER_ERROR)
                self.assertIn("format level", reply["error"]["description"])

    def test_a_follower_without_a_quorum_answers_a_linearizable_get_with_an_error(self):
        with cluster() as site:
            with site.client(0) as app:
                accepted(put_stream(app, "CREATE", "READ", {LINEARIZABLE: "true"}, allow_direct=True))
                publish(app, "READ.key", "value")
            follower = (site.leader("READ") + 1) % 3
            with site.client(follower) as app:
                eventually(lambda: app.request("$JS.API.DIRECT.GET.READ.READ.key") == "value")
                for node in {0, 1, 2} - {follower}:
                    site.kill(node)
                self.assertRegex(app.request("$JS.API.DIRECT.GET.READ.READ.key"), "^NATS/1.0 504")
