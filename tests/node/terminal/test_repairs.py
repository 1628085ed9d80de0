"""The JSON and exit codes of the commands that change or repair a cluster."""

import json
import shutil
import unittest

from api_server import api_server
from binaries import HEADWATER, PLUGIN, run
from lib.cluster import Cluster
from lib.connection import js_api
from lib.files import scratch
from lib.waiting import eventually


def named(name, **spec):
    return [
        {"metadata": {"name": name, "namespace": "default", "creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec}
    ]


class Repairs(unittest.TestCase):
    def setUp(self):
        self.dir = self.enterContext(scratch())

    def kubernetes(self, **objects):
        return self.enterContext(api_server(self.dir / "kubeconfig", objects))

    def lines(self, *command, code=0):
        done = run(*command, "--json", kubeconfig=str(self.dir / "kubeconfig"))
        self.assertEqual(done.returncode, code, done.stderr)
        return [json.loads(line) for line in done.stdout.splitlines()]

    def test_pause_and_resume(self):
        changes = self.kubernetes(streamclusters=named("headwater"))
        self.assertEqual(self.lines(PLUGIN, "roll", "--pause"), [{"paused": True}])
        self.assertEqual(self.lines(PLUGIN, "roll", "--resume"), [{"paused": False}])
        self.assertEqual(changes, ["PATCH streamclusters/headwater"] * 2)

    def test_replace(self):
        changes = self.kubernetes(
            streamclusters=named("a"),
            statefulsets=named("a", replicas=1),
            pods=named("a-0", nodeName="gone"),
            persistentvolumeclaims=named("data-a-0", volumeName="old"),
            persistentvolumes=named("old"),
        )
        replace, result = (PLUGIN, "replace", "a-0"), {"pod": "a-0", "keptVolume": "old", "atRisk": None}
        self.assertEqual(self.lines(*replace, code=1), [])
        self.assertEqual(self.lines(*replace, "--accept-loss", "--dry-run"), [result | {"replaced": False}])
        self.assertEqual(changes, [])
        self.assertEqual(self.lines(*replace, "--accept-loss"), [result | {"replaced": True}])
        self.assertIn("DELETE persistentvolumeclaims/data-a-0", changes)

    def test_a_cluster_grows_a_stream_and_then_loses_a_volume_and_its_quorum(self):
        nodes = self.enterContext(Cluster("headwater", HEADWATER, 3, self.dir))
        nodes.wait_ready()
        urls = [f"http://127.0.0.1:{http}" for _, http, _ in nodes.ports]

        def request(verb, name, replicas):
            answer = js_api(
                nodes.client_ports[0], f"STREAM.{verb}.{name}", {"name": name, "num_replicas": replicas}, 30
            )
            self.assertNotIn("error", answer)
            return answer

        lost = int(request("CREATE", "R1", 1)["cluster"]["leader"][1:]) - 1
        survivor, other = {0, 1, 2} - {lost}
        url = f"--url={urls[survivor]}"
        check = (HEADWATER, "recovery", "--check", "--stream=S", url)
        request("CREATE", "S", 1)
        request("UPDATE", "S", 3)
        [reports] = eventually(lambda: self.lines(*check), 60)
        self.assertIn(3, [len(group["voters"]) for each in reports for group in each["report"]["groups"]])

        nodes.kill(lost)
        shutil.rmtree(self.dir / f"n{lost + 1}/store")
        nodes.start(lost)
        self.kubernetes(streamclusters=named("a", external={"clientURL": nodes.urls, "adminURLs": urls}))
        discarded = eventually(lambda: self.lines(PLUGIN, "discard-lost", "R1", "--cluster=a"), 60)
        self.assertEqual(discarded, [{"account": "$G", "stream": "R1", "deleted": True}])

        nodes.kill(lost)
        nodes.kill(other)
        recover = (HEADWATER, "recover", f"--voters=n{survivor + 1}", url)
        for what, stream in (("--catalogue", ""), ("S", "S")):
            [planned] = eventually(lambda what=what: self.lines(*recover, what, code=1), 60)
            [done] = self.lines(*recover, what, "--accept-loss")
            self.assertEqual((planned["done"], done["done"], done["stream"]), (False, True, stream))
        # With a second --url, the dead nodes are not asked.
        eventually(lambda: "S has 1 of 3 voting replicas" in run(*check, url).stderr, 60)
        self.assertEqual(run(*check, url).returncode, 1)
