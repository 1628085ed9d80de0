"""Headwater beside a real nats-server."""

import os
import unittest
from collections import Counter

from pair import describe, start
from programs import generate
from tolerated import TOLERANCES, ack, burst, change, consumer, pull, request, stream, update

IS_LONG = bool(os.environ.get("HEADWATER_LONG"))
FIRST_SEED = int(os.environ.get("HEADWATER_SOAK_SEED", "1")) if IS_LONG else 1

# Shrunk programs that once failed, or that few seeds reach.
REGRESSIONS = {
    "an unwanted message displaces nothing": [
        stream(retention="interest", max_msgs=1),
        consumer(filter_subject="s.c"),
        burst("s.c", "s.a.a"),
    ],
    "a nak outlasts a change of ack_wait": [
        stream(),
        consumer(),
        burst("s.c"),
        pull(),
        ack("-NAK"),
        change(ack_wait=10**13),
        pull(),
    ],
    "a message replaces one that is not yet committed": [
        stream(discard="new", max_bytes=50, max_msgs_per_subject=1),
        burst(*["s.c"] * 200),
    ],
    "a cumulative ack makes room for its pull": [
        stream(),
        consumer(ack_policy="all", max_ack_pending=1),
        burst("s.c", "s.c"),
        pull(1),
        pull(1) | {"with_ack_of": 0},
    ],
    "a full stream accepts an unwanted message": [
        stream(retention="interest", max_msgs=1, discard="new"),
        consumer(filter_subject="s.c"),
        burst("s.c", "s.a.a"),
    ],
    "a change of retention keeps an ephemeral consumer's position": [
        stream(),
        consumer(durable_name=None, inactive_threshold=10**12, ack_policy="none", mem_storage=True),
        {"op": "create_consumer", "consumer": "B", "config": {}},
        burst("s.c"),
        pull(),
        update(retention="interest"),
        pull(),
    ],
    "the removal of a pending message is advised": [
        stream(retention="workqueue"),
        consumer(),
        burst("s.c"),
        pull(),
        request("delete", seq=1),
    ],
    "filters may overlap": [stream(), burst("s.a.b", "s.b.b"), consumer(filter_subjects=["s.a.*", "s.*.b"]), pull()],
    "a nak after progress counts": [stream(), consumer(), burst("s.c"), pull(), ack("+WPI", "-NAK"), pull()],
}


class Comparison:
    """The tests that run at each number of replicas."""

    @classmethod
    def setUpClass(cls):
        cls.pair = cls.enterClassContext(start(cls.replicas))

    def test_random_programs_show_only_declared_differences(self):
        operations = Counter()
        for seed in range(FIRST_SEED, FIRST_SEED + self.seeds):
            # A follower may answer a direct get with older data.
            program = [step for step in generate(seed) if self.replicas == 1 or step["op"] != "direct_get"]
            result = self.pair.check(program)
            if result.mismatches:
                self.fail(f"seed {seed}, --replicas {self.replicas}: {self.pair.report(program, result)}")
            operations.update(step["op"] for step, _ in result.trace)
        # A tolerance that ended every program early would leave nothing compared.
        self.assertGreater(operations.total(), 15 * self.seeds, operations)

    def test_earlier_failures_show_no_difference(self):
        for name, program in REGRESSIONS.items():
            with self.subTest(name):
                result = self.pair.check(program)
                self.assertFalse(result.mismatches, describe(program[: result.length], result))
                self.assertEqual(result.steps, len(program))

    def test_each_tolerated_difference_occurs_and_is_matched(self):
        for tolerance in (tolerance for tolerance in TOLERANCES if tolerance.replicas == self.replicas):
            with self.subTest(tolerance.name):
                result = self.pair.check(tolerance.example)
                self.assertFalse(result.mismatches, describe(tolerance.example[: result.length], result))
                # Some differences depend on batching or on a timer, so one occurrence is enough.
                runs = (self.pair.run(tolerance.example, 0.02, without=tolerance.name) for _ in range(20))
                self.assertTrue(any(run.mismatches for run in runs), "the example no longer needs this tolerance")


class OneReplica(Comparison, unittest.TestCase):
    replicas, seeds = 1, 3000 if IS_LONG else 40


class ThreeReplicas(Comparison, unittest.TestCase):
    replicas, seeds = 3, 250 if IS_LONG else 5
