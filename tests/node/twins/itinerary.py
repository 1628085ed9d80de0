"""Turns a program of the differential tier into one for twins: with Headwater's own features, and with a journey.

These steps are added. A program still depends only on its seed.

  target    creates or updates DEAD, the stream for dead letters, so that it takes or rejects them
  expire    lowers `max_age` until the messages have expired
  precopy   runs `headwater migrate` without the cut-over
  lag       stops a follower, which misses the steps until the journey `catch-up`
  travel    sends one twin on its journey
  drain     delivers and acknowledges all that is left
"""

from random import Random

from programs import Json, Program, Steps, generate

ORDER_KEY = "headwater.order_key"
DEAD_LETTER_STREAM = "headwater.dead_letter_stream"
IN_MEMORY = "headwater.in_memory"
LINEARIZABLE = "headwater.linearizable_reads"
MAX_HELD = "headwater.dead_letter_max_held_bytes"
MAX_REPLAY = "headwater.max_replay_bytes"

# Consecutive seeds take these in turn. Those that translate a stream's state come more often.
TURNS = [
    *("migrate", "restart", "nats-server", "snapshot", "migrate", "backup"),
    *("nats-backup", "resize", "migrate", "nats-server", "move", "migrate"),
]
JOURNEYS = sorted({*TURNS, "catch-up"})
# The numbers of replicas that a journey can start with, in a cluster of three.
REPLICAS = {"restart": [1, 3], "snapshot": [1], "resize": [1, 2, 3], "move": [1, 2]}
# The same for the targets. A move needs a free node, and every stream must serve while a follower lags.
TARGET_REPLICAS = {"move": [1, 2], "catch-up": [3]}
LENGTH = 30


def journey_of(seed: int) -> str:
    """`catch-up` takes every other turn of `snapshot`."""
    rounds, turn = divmod(seed, len(TURNS))
    return "catch-up" if TURNS[turn] == "snapshot" and rounds % 2 else TURNS[turn]


def plan(seed: int) -> Program:
    """The placement has a generator of its own, so that a change to it leaves the seed's steps as they are."""
    program, random, journey = steps_of(seed), Random(f"placement {seed}"), journey_of(seed)
    # The `nats` CLI refuses to back up a memory stream.
    in_memory = random.random() < 0.35 and not journey.startswith("nats")
    # A single replica in memory does not promise to survive a restart.
    counts = [2, 3] if in_memory and journey == "restart" else TARGET_REPLICAS.get(journey, [1, 2, 3, 3])
    added: dict[str, Json] = {
        "target": {"replicas": random.choice(counts), "in_memory": in_memory},
        # Whether a restart takes the leader of DEAD along with that of S.
        "travel": {"journey": journey, "with_target": random.random() < 0.7},
    }
    program = [step | added.get(step["op"], {}) for step in program]
    return with_lag(program, random) if journey == "catch-up" else program


def with_lag(program: Program, random: Random) -> Program:
    """Stops a follower at some step before the journey."""
    # A replica in memory would return without its old state, and the journey fills the log with empty purges.
    unfit = ("storage", IN_MEMORY, "deny_purge", "sealed")

    def fit(config: Json) -> Json:
        return {key: fit(item) if key == "metadata" else item for key, item in config.items() if key not in unfit}

    create, *steps = (step | {"config": fit(step["config"])} if "_stream" in step["op"] else step for step in program)
    ops = [step["op"] for step in steps]
    last = ops.index("travel")
    # The creation of a target needs all three nodes.
    first = ops.index("target") + 1 if "target" in ops[:last] else 0
    steps.insert(random.randint(first, max(first, last - 3)), {"op": "lag"})
    return [create | {"replicas": 3}, *steps]


def steps_of(seed: int) -> Program:
    random = Random(f"twins {seed}")
    journey = TURNS[seed % len(TURNS)]
    create, *steps, read_all = generate(seed, LENGTH)
    features = Features(random)
    create = features.create_stream(create, journey)
    steps = [part for step in steps for part in features.adapt(step)]

    def insert(step: Json, first: int = 0, last: int | None = None) -> int:
        at = random.randint(first, len(steps) if last is None else last)
        steps.insert(at, step)
        return at

    # Many programs create their first consumer late, or before any message.
    insert(features.create_consumer({"op": "create_consumer", "consumer": "A", "config": {}}), 0, 8)
    target = {"op": "target", "open": True, "chain": features.chance(0.3)}
    if features.has_letters and features.chance(0.7):
        insert(target, 0, random.choice([0, 0, len(steps)]))
        if features.chance(0.2):
            insert(target | {"open": False})
    if features.chance(0.35):
        insert({"op": "expire"}, len(steps) // 3)
    at = insert(features.travel(journey, create["replicas"]), len(steps) // 4)
    steps[at:at] = features.last_steps()
    if journey == "migrate" and features.chance(0.4):
        insert({"op": "precopy"}, 0, at)
    return [create, *steps, *([target] if features.has_letters else []), read_all, {"op": "drain"}]


class Features:
    """Adds Headwater's settings to steps. Each seed has its own mix."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.has_letters = self.chance(0.6)
        self.has_order = self.chance(0.6)
        self.is_queue = False
        self.consumers = {"A"}

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def some(self, *candidates: tuple[float, Json]) -> Json:
        return {key: value for share, some in candidates if self.chance(share) for key, value in some.items()}

    def create_stream(self, step: Json, journey: str) -> Json:
        config, replicas = step["config"], self.random.choice(REPLICAS.get(journey, [1, 1, 1, 3]))
        self.is_queue = config["retention"] == "workqueue"
        metadata = self.some((0.3, {LINEARIZABLE: "true"}), (0.2, {MAX_HELD: str(1 << 20)}))
        # These would make the configuration invalid.
        if config.get("discard") != "new" or config.get("max_msgs_per_subject", 0) <= 0:
            config.pop("discard_new_per_subject", None)
        if config.get("allow_rollup_hdrs"):
            config.pop("deny_purge", None)
        if journey.startswith("nats"):
            # The `nats` CLI refuses to back up a memory stream.
            config.pop("storage", None)
        elif self.chance(0.2):
            config, metadata = config | {"storage": "memory"}, metadata | {IN_MEMORY: "true"}
            # A single replica in memory does not promise to survive a restart.
            replicas = 3 if journey == "restart" else replicas
        if config.get("storage") != "memory":
            interval = {"headwater.sync_mode": "interval", "headwater.sync_interval": "50ms"}
            metadata |= self.some((0.2, interval), (0.2, {MAX_REPLAY: str(1 << 20)}))
        return step | {"config": config | {"metadata": metadata}, "replicas": replicas}

    def adapt(self, step: Json) -> Program:
        if step["op"] == "create_consumer":
            self.consumers.add(step["consumer"])
            return [self.create_consumer(step)]
        if step.get("consumer", "A") not in self.consumers:
            step = step | {"consumer": "A"}
        if step["op"] == "update_consumer" and self.chance(0.3):
            metadata = self.random.choice([self.consumer_settings(), {ORDER_KEY: ""}, {DEAD_LETTER_STREAM: ""}])
            return [step | {"config": {"metadata": metadata}}]
        if step["op"] == "update_stream" and self.chance(0.3):
            key, value = self.random.choice([(LINEARIZABLE, "true"), (MAX_HELD, str(2 << 20))])
            return [step | {"config": {"metadata": {key: self.random.choice([value, ""])}}}]
        if step["op"] == "ack":
            # The order of letters, and their reasons, would depend on which acks a server takes together.
            return [step | {"deliveries": [back], "kinds": step["kinds"][-1:]} for back in step["deliveries"]]
        if step["op"] == "pull" and self.chance(0.3):
            # Workers often finish all that they have.
            return [step, {"op": "ack", "consumer": step["consumer"], "deliveries": [0, 1, 2], "kinds": ["+ACK"]}]
        return [step]

    def consumer_settings(self) -> Json:
        order = {ORDER_KEY: self.random.choice(["1", "2", "2", "3", "2,3", "subject"])}
        order |= self.some((0.2, {"headwater.order_lookahead": "2"}))
        return self.some((0.8 * self.has_order, order), (0.8 * self.has_letters, {DEAD_LETTER_STREAM: "DEAD"}))

    def create_consumer(self, step: Json) -> Json:
        config = dict(step["config"])
        if not self.is_queue and "deliver_policy" not in config:
            if self.chance(0.25):
                config["deliver_policy"] = "last_per_subject"
                config |= {} if "filter_subjects" in config else {"filter_subject": config.get("filter_subject", "s.>")}
            elif self.chance(0.1):
                start = self.random.choice(["now", "2001-01-01T00:00:00Z"])
                config |= {"deliver_policy": "by_start_time", "opt_start_time": start}
        if config.get("deliver_policy") != "last_per_subject" and (metadata := self.consumer_settings()):
            config |= {"ack_policy": "explicit", "metadata": metadata}
            config |= self.some((0.25, {"max_deliver": self.random.choice([1, 2])}))
        return step | {"config": config}

    def last_steps(self) -> Program:
        """What often comes just before a journey: a consumer that has delivered nothing, and workers that finish."""
        some, steps = Steps(self.random, "workqueue" if self.is_queue else "limits"), []
        if self.chance(0.4):
            create = some.create_consumer() | {"consumer": "D"}
            if not self.is_queue and self.chance(0.3):
                create["config"] = {"deliver_policy": "last_per_subject", "filter_subject": "s.>"}
            steps += [some.burst(), self.create_consumer(create), some.burst()]
        if self.chance(0.5):
            steps += [some.burst(), {"op": "pull", "consumer": "A", "batch": 10}]
            steps.append({"op": "ack", "consumer": "A", "deliveries": [*range(20)], "kinds": ["+ACK"]})
        return steps

    def travel(self, journey: str, replicas: int) -> Json:
        return {
            "op": "travel",
            "journey": journey,
            # For a resize.
            "replicas": self.random.choice([count for count in (1, 2, 3) if count != replicas]),
            # For a restart of a replicated stream.
            "kill": self.chance(0.5),
            # Whether a message with a TTL of a second is published just before.
            "ttl": self.chance(0.5),
        }
