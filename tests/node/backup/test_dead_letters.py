"""Dead letters that move from one stream to another while a backup runs."""

import base64
import http.server
import json
import random
import threading
import unittest
import urllib.request

from fixtures import Storage, cluster, create, names
from lib.files import scratch
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually


class DeadLetters(unittest.TestCase):
    def admin_proxy(self, port, before, lists_routes):
        """The URL of a proxy for the admin API, which first calls `before` with each path."""

        class Handler(http.server.BaseHTTPRequestHandler):
            def forward(self):
                before(self.path)
                body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
                request = urllib.request.Request(f"http://127.0.0.1:{port}{self.path}", body, method=self.command)
                with urllib.request.urlopen(request, timeout=60) as answer:
                    content = answer.read()
                if self.path == "/v1/inventory" and not lists_routes:
                    inventory = json.loads(content)
                    del inventory["dead_letter_routes"]
                    content = json.dumps(inventory).encode()
                self.send_response(answer.status)
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, *_):
                pass

        Handler.do_GET = Handler.do_POST = Handler.do_DELETE = Handler.forward
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"--url=http://127.0.0.1:{server.server_port}"

    def test_a_message_that_becomes_a_letter_during_a_backup_is_in_it(self):
        self.check_letter_is_in_backup(lists_routes=True)

    def test_it_is_also_if_the_inventory_lists_no_routes_as_in_release_0_2(self):
        self.check_letter_is_in_backup(lists_routes=False)

    def check_letter_is_in_backup(self, lists_routes):
        site = self.enterContext(cluster(1))
        client, backup = self.enterContext(site.client(0)), Storage(self.enterContext(scratch()))
        # By their names, the target would be captured long before the queue.
        create(client, "DEAD", metadata={"headwater.dead_letters_from": "QUEUE"})
        for number in range(8):
            create(client, f"OTHER{number}")
        create(client, "QUEUE", 1, retention="workqueue")
        config = {"durable_name": "c", "ack_policy": "explicit", "metadata": {"headwater.dead_letter_stream": "DEAD"}}
        client.api("CONSUMER.CREATE.QUEUE.c", {"stream_name": "QUEUE", "config": config})

        def messages():
            return [client.api(f"STREAM.INFO.{name}")["state"]["messages"] for name in ("QUEUE", "DEAD")]

        def terminate(path):
            if path.endswith("/QUEUE/backup"):
                sid = client.subscribe("_INBOX.job")
                client.publish("$JS.API.CONSUMER.MSG.NEXT.QUEUE.c", "1", "_INBOX.job")
                client.request(client.next(sid).reply, "+TERM")
                eventually(lambda: messages() == [0, 1])

        backup("create", self.admin_proxy(site.ports[0][1], terminate, lists_routes))
        for name in names(client):
            client.api(f"STREAM.DELETE.{name}")
        backup("restore", site.admin())
        self.assertEqual(messages(), [0, 1])

    def test_a_restore_names_the_letters_that_will_not_reach_their_target(self):
        site = self.enterContext(cluster(1))
        client, backup = self.enterContext(site.client(0)), Storage(self.enterContext(scratch()))
        create(client, "J", 1)
        config = {"durable_name": "c", "ack_policy": "explicit", "metadata": {"headwater.dead_letter_stream": "JD"}}
        eventually(lambda: client.api("CONSUMER.CREATE.J.c", {"stream_name": "J", "config": config}))
        sid = client.subscribe("_INBOX.job")
        client.publish("$JS.API.CONSUMER.MSG.NEXT.J.c", "1", "_INBOX.job")
        client.request(client.next(sid).reply, "+TERM")
        backup("create", site.admin())
        create(client, "JD", metadata={"headwater.dead_letters_from": "J"})

        def log(*args):
            return backup.run("restore", site.admin(), *args)[1].replace('\\"', '"')

        renamed = log("--as=J2", "--subject=other.>")
        self.assertIn('J2 holds 1 dead letter, and stream "JD" takes no dead letters from "J2"', renamed)
        self.assertIn("J2 will hold the dead letters of consumer c", renamed)
        self.assertIn("SHOP/J holds 1 dead letter, and stream SHOP/JD does not exist", log("--as=SHOP/J"))
        client.api("STREAM.DELETE.J2")
        backup("create", site.admin())
        self.assertIn("sends to JD will not reach stream JD2", log("--stream=JD", "--as=JD2", "--subject=other.>"))
        for name in "J", "JD":
            client.api(f"STREAM.DELETE.{name}")
        self.assertNotIn("dead letter", log("--stream=J", "--stream=JD"))

    def hold_letter(self, site):
        """Leaves stream J with a held letter and no message. Returns a client."""
        client = self.enterContext(site.client(0))
        create(client, "J", 1, retention="workqueue")
        config = {"durable_name": "c", "ack_policy": "explicit", "metadata": {"headwater.dead_letter_stream": "JD"}}
        eventually(lambda: client.api("CONSUMER.CREATE.J.c", {"stream_name": "J", "config": config}))
        sid = client.subscribe("_INBOX.job")
        client.publish("$JS.API.CONSUMER.MSG.NEXT.J.c", "1", "_INBOX.job")
        client.request(client.next(sid).reply, "+TERM")
        client.api("STREAM.PURGE.J")
        return client

    def test_a_backup_of_only_held_letters_does_not_look_empty(self):
        site, directory = self.enterContext(cluster(1)), self.enterContext(scratch())
        client, backup = self.hold_letter(site), Storage(directory)
        results = [backup("create", site.admin()), *backup("list")["backups"], backup("verify")]
        client.api("STREAM.DELETE.J")
        results.append(backup("restore", site.admin()))
        self.assertEqual([(each["messages"], each.get("dead_letters_held")) for each in results], [(0, 1)] * 4)
        self.assertRegex(
            run([find_headwater(), "backup", "list", f"--storage={directory}"]), r"HELD-LETTERS.*\n.* 0 B +1 "
        )
        create(client, "OTHER")
        self.assertNotIn("dead_letters_held", backup("create", site.admin(), "--stream=OTHER"))

    def test_a_state_above_the_share_of_a_client_is_explained_at_backup_and_restore(self):
        site, path = self.enterContext(cluster(1, "--memory-limit", "128MiB")), self.enterContext(scratch()) / "J"
        client = self.hold_letter(site)
        client.api("CONSUMER.DELETE.J.c")
        # The letter selects Headwater's own format, and these fill the state faster than more letters would.
        for number in range(22):
            config = {"ack_policy": "explicit", "filter_subject": f"J.x{number}", "metadata": {"a": "a" * 100_000}}
            config["durable_name"] = f"c{number}"
            client.api(f"CONSUMER.CREATE.J.c{number}", {"stream_name": "J", "config": config})
        run(site.cli("", "stream", "backup", "J", path, "--no-progress"))
        client.api("STREAM.DELETE.J")
        error = run(site.cli("", "stream", "restore", path, "--no-progress"), 1)
        rule = r"1/64 of the node's memory limit, and needs a limit of 1[34]\dMiB; `headwater backup` allows it 1/4"
        self.assertRegex(error, rule)
        eventually(lambda: "could not restore the backup" in site.log(0))

    def test_a_node_that_is_short_of_memory_restores_only_a_target(self):
        site = self.enterContext(cluster(1, "--memory-limit", "192MiB"))
        client, backup = self.enterContext(site.client(0)), Storage(self.enterContext(scratch()))
        eventually(lambda: site.page(0, "/v1/nodes")["format_level"] >= 4)
        create(client, "DEAD", 1, metadata={"headwater.dead_letters_from": "QUEUE"})
        create(client, "OTHER", 1)
        backup("create", site.admin())
        for name in names(client):
            client.api(f"STREAM.DELETE.{name}")
        create(client, "QUEUE", storage="memory", metadata={"headwater.in_memory": "true"})
        noise = base64.b64encode(random.Random(1).randbytes(700_000)).decode()
        replies = (client.request("QUEUE.x", noise) for _ in range(1000))
        self.assertEqual(next(reply["error"] for reply in replies if "error" in reply)["err_code"], 10023)
        self.assertIn("memory", backup("restore", site.admin(), "--stream=OTHER", fails="Rejected"))
        self.assertEqual(backup("restore", site.admin(), "--stream=DEAD")["messages"], 1)
