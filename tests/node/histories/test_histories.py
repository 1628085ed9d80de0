import os
import random
import shutil
import tempfile
import time
import unittest
from pathlib import Path

from faults import BUCKETS, LINEARIZABLE, Faults
from lib.cluster import Cluster
from lib.processes import Process
from lib.programs import find_headwater, go
from lib.waiting import eventually

CHECKER = Path(__file__).resolve().with_name("checker")
FIRST_SEED = int(os.environ.get("HEADWATER_SOAK_SEED", "1"))
SEEDS, ROUNDS = (6, 4) if os.environ.get("HEADWATER_LONG") else (1, 1)


def create_buckets(faults):
    for name, replicas in BUCKETS.items():
        config = {"name": f"KV_{name}", "subjects": [f"$KV.{name}.>"], "num_replicas": replicas}
        config |= {"max_msgs_per_subject": 1, "discard": "new", "allow_direct": True}
        metadata = {"headwater.sync_mode": "always"}
        if name == LINEARIZABLE:
            metadata["headwater.linearizable_reads"] = "true"
        faults.api(f"STREAM.CREATE.KV_{name}", {**config, "metadata": metadata})
    faults.wait_for_leaders()


class Histories(unittest.TestCase):
    def test_the_model_rejects_anomalies(self):
        self.assertIn("--- PASS: TestAnomaliesAreRejected", go(CHECKER, "test", "-count=1", "-vet=off", "-v"))

    def test_key_value_operations_are_linearizable_under_faults(self):
        for seed in range(FIRST_SEED, FIRST_SEED + SEEDS):
            directory = Path(tempfile.mkdtemp(prefix="headwater-histories-"))
            with self.subTest(HEADWATER_SOAK_SEED=seed, logs=str(directory)):
                self.check(seed, directory)
                shutil.rmtree(directory)

    def check(self, seed, directory):
        go(CHECKER, "build", "-o", directory / "checker")
        cluster = Cluster("headwater", find_headwater(), 3, directory)
        faults = Faults(cluster, random.Random(seed))
        cluster.flags = [["--threads", threads] for threads in faults.dice.sample("124", 3)]
        command = [directory / "checker", "-servers", cluster.urls, "-buckets", ",".join(BUCKETS)]
        command += ["-linearizable", LINEARIZABLE, "-seed", seed, "-least", 10 * ROUNDS, "-out", directory]
        with cluster:
            cluster.wait_ready()
            create_buckets(faults)
            with Process(command, directory / "checker.log") as checker:
                started = time.monotonic()
                self.assertEqual(eventually(checker.tail, 60), "started")
                time.sleep(1)
                for fault in [fault for _ in range(ROUNDS) for fault in faults.round()]:
                    print(f"seed {seed}, from {time.monotonic() - started:.1f} s: {fault()}", flush=True)
                    faults.wait_for_leaders()
                    time.sleep(1)
                self.assertEqual(checker.stop(240), 0, checker.tail())
                print(f"seed {seed}: {checker.tail(1)}", flush=True)
            cluster.check_alive()
        for log in directory.glob("n*/log"):
            self.assertFalse("panicked at" in log.read_text(errors="replace"), f"{log} has a panic")
