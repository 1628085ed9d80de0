"""What NATS tools read from a server's monitoring port and its system account. nats-server passes the shared tests."""

import json
import urllib.error
import urllib.request
from datetime import UTC, datetime, timedelta

from launch import HEADWATER, NATS, Case, page
from lib.certificates import Authority
from lib.client import Client, until_routed
from lib.connection import Closed
from lib.processes import run
from lib.programs import find_nats_cli
from lib.waiting import eventually

ACCOUNTS = """
accounts {
  OPS { users: [{user: sys, password: pw-sys}] }
  SHOP { jetstream: enabled, users: [{user: shop, password: pw-shop}] }
}
system_account: OPS
"""
LISTENERS = "server_name: n1\nlisten: localhost:4222\nhttp_port: 8222\n"
SINGLE = LISTENERS + 'jetstream { store_dir: store, sync_interval: "45s" }\nserver_metadata { rack: r1 }\n' + ACCOUNTS
NO_RESPONDERS = "NATS/1.0 503"


def pick(value, keys):
    return [value.get(key) for key in keys.split()]


def status(path, token="", method="GET"):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"http://127.0.0.1:8222{path}", headers=headers, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code


class Shared:
    binary = ""

    def single(self, config=SINGLE, **variables):
        self.write("n.conf", config)
        self.start("-c n.conf", self.binary, **variables).until()

    def login(self, name, port=4222):
        return self.enterContext(Client(port, name))

    def test_the_system_account_has_its_configured_name(self):
        self.single()
        system = self.login("sys")
        self.assertEqual(system.request("$SYS.REQ.USER.INFO")["data"]["account"], "OPS")
        detail = system.request("$SYS.REQ.ACCOUNT.OPS.INFO")["data"]
        self.assertEqual(pick(detail, "account_name is_system client_connections"), ["OPS", True, 1])
        self.assertEqual((page("/varz")["system_account"], page("/accountz")["system_account"]), ("OPS", "OPS"))
        self.assertEqual(sorted(page("/accountz")["accounts"]), ["$G", "OPS", "SHOP"])
        self.assertEqual(
            [it["acc"] for it in system.request("$SYS.REQ.ACCOUNT.OPS.STATZ")["data"]["account_statz"]], ["OPS"]
        )
        (conn,) = page("/connz?acc=OPS&auth=1")["connections"]
        self.assertEqual(pick(conn, "account name_tag"), ["OPS", "OPS"])

        events = system.subscribe("$SYS.ACCOUNT.OPS.CONNECT")
        subscriptions = system.request("$SYS.REQ.ACCOUNT.OPS.SUBSZ")["data"]["subscriptions_list"]
        self.assertIn(["OPS", "$SYS.ACCOUNT.OPS.CONNECT"], [pick(it, "account subject") for it in subscriptions])
        self.login("sys")
        self.assertEqual(json.loads(system.next(events).payload)["client"]["acc"], "OPS")

    def test_a_server_describes_itself_as_it_was_configured(self):
        self.single()
        system, varz = self.login("sys"), page("/varz")
        described = ["localhost", varz["server_id"], {"rack": "r1"}]
        self.assertRegex(varz["server_id"], "^N[A-Z2-7]{55}$")
        self.assertEqual(pick(varz, "host server_id metadata"), described)
        self.assertEqual(pick(varz, "http_host http_base_path websocket"), ["localhost", "", {}])
        self.assertEqual(pick(system.info, "host server_id"), described[:2])
        answer = system.request("$SYS.REQ.SERVER.PING.JSZ", {"host": "localhost", "exact_match": True})
        self.assertEqual(pick(answer["server"], "host id metadata"), described)
        self.assertEqual(pick(answer["data"]["config"], "sync_interval strict"), [45 * 10**9, True])
        self.assertFalse(answer["data"]["config"].get("sync_always"))
        login = ["--no-context", "--server=127.0.0.1:4222", "--user=sys", "--password=pw-sys", "--timeout=10s"]
        shown = run([find_nats_cli(), *login, "server", "info", varz["server_id"]])
        self.assertRegex(shown, "Write sync Frequency: 45")

    def test_there_are_no_leaf_nodes_or_gateways_but_an_account_has_streams(self):
        self.single()
        system = self.login("sys")
        for subject in ("SERVER.PING.LEAFZ", "ACCOUNT.SHOP.LEAFZ"):
            leafz = system.request(f"$SYS.REQ.{subject}", {"subscriptions": True})["data"]
            self.assertEqual((leafz["leafnodes"], leafz["leafs"] or []), (0, []))
        gatewayz = system.request("$SYS.REQ.SERVER.PING.GATEWAYZ", {"accounts": True})["data"]
        for shown in (gatewayz, page("/gatewayz")):
            self.assertEqual(pick(shown, "outbound_gateways inbound_gateways"), [{}, {}])
        self.assertEqual(page("/leafz")["leafnodes"], 0)
        self.login("shop").api("STREAM.CREATE.S", {"name": "S"})
        account = system.request("$SYS.REQ.ACCOUNT.SHOP.JSZ", {"streams": True})["data"]
        self.assertEqual((account["name"], [it["name"] for it in account["stream_detail"]]), ("SHOP", ["S"]))
        self.assertIn("error", system.request("$SYS.REQ.ACCOUNT.OPS.JSZ"))

    def test_only_the_system_account_kicks_and_reloads(self):
        self.single()
        system, shop = self.login("sys"), self.login("shop")
        server, body = f"$SYS.REQ.SERVER.{system.info['server_id']}", {"cid": shop.info["client_id"]}
        self.assertEqual([shop.request(f"{server}.{it}", body) for it in ("KICK", "RELOAD")], [NO_RESPONDERS] * 2)
        self.assertIn("error", system.request(f"{server}.KICK", {"cid": 9999}))
        self.assertEqual(list(system.request(f"{server}.KICK", body)), ["server"])
        self.assertRaises(Closed, shop.next, "no subscription")
        closed = eventually(lambda: page(f"/connz?state=closed&cid={body['cid']}")["connections"])
        self.assertEqual(closed[0]["reason"], "Kicked")

        self.write("n.conf", SINGLE.replace("user: shop, password: pw-shop", "user: till, password: pw-till"))
        self.assertEqual(list(system.request(f"{server}.RELOAD")), ["server"])
        self.login("till")
        self.write("n.conf", SINGLE + "max_payload: {")
        self.assertIn("error", system.request(f"{server}.RELOAD"))

    def test_pages_below_a_base_path_show_websockets_and_certificates(self):
        Authority(self.directory).sign("n1", "DNS:localhost")
        websocket = """websocket {
          listen: "127.0.0.1:8080", no_tls: true, compression: true, handshake_timeout: "3s"
          advertise: "ws.example:443", allowed_origins: ["https://app.example"]
        }
        """
        self.single(SINGLE + websocket + 'http_base_path: "/nats"\ntls { cert_file: n1.crt, key_file: n1.key }')
        varz = page("/nats/varz")
        self.assertEqual(varz["http_base_path"], "/nats")
        wanted = {
            "host": "127.0.0.1",
            "port": 8080,
            "no_tls": True,
            "compression": True,
            "handshake_timeout": 3 * 10**9,
        }
        wanted |= {"advertise": "ws.example:443", "allowed_origins": ["https://app.example"]}
        self.assertEqual(varz["websocket"], wanted)
        left = datetime.fromisoformat(varz["tls_cert_not_after"]) - datetime.now(UTC)
        self.assertAlmostEqual(left, timedelta(days=2), delta=timedelta(hours=1))
        self.assertEqual(page("/nats/connz?limit=7")["limit"], 7)
        pages = ["healthz", "jsz", "subsz", "subscriptionsz", "routez", "leafz", "gatewayz", "accountz", "accstatz"]
        self.assertEqual([it for it in pages if status(f"/nats/{it}") != 200], [])

    def test_clients_and_routes_count_their_own_traffic(self):
        for n in (1, 2):
            cluster = f'cluster {{ name: C, listen: "127.0.0.1:622{n}", routes: ["nats://127.0.0.1:622{3 - n}"] }}'
            own = f"server_name: n{n}\nlisten: localhost:422{n}\nserver_metadata {{ rack: r{n} }}\n"
            self.write(f"n{n}.conf", f"{own}http_port: 822{n}\njetstream {{ store_dir: d{n} }}\n{cluster}{ACCOUNTS}")
            self.start(f"-c n{n}.conf", self.binary).until()
        eventually(lambda: page("/healthz", 8221) and page("/healthz", 8222))
        system, sender, receiver = self.login("sys", 4221), self.login("shop", 4221), self.login("shop", 4222)
        sid = receiver.subscribe("orders")
        until_routed(sender, receiver)
        eventually(lambda: system.request(f"$SYS.REQ.SERVER.{receiver.info['server_id']}.IDZ") != NO_RESPONDERS)

        def counts():
            """What n1 has sent and n2 has received: by account, by client, over all routes and in all."""
            stats = system.request("$SYS.REQ.SERVER.PING", {"server_name": "n2"})
            self.assertEqual(pick(stats["server"], "host metadata"), ["localhost", {"rack": "r2"}])
            stats, routes = stats["statsz"], page("/routez", 8221)["routes"]
            self.assertEqual({it["name"] for it in stats["routes"]}, {"n1"})
            self.assertEqual({it["remote_id"] for it in routes}, {receiver.info["server_id"]})
            first, second = (
                next(it for it in page("/accstatz", port)["account_statz"] if it["acc"] == "SHOP")
                for port in (8221, 8222)
            )
            exact = [first["sent"], first["sent"]["routes"], second["received"], second["received"]["routes"]]
            exact = [it["bytes"] for it in (*exact, stats["sent_to_clients"])]
            exact.append(page("/varz", 8222)["out_client_bytes"])
            links = [sum(it["out_bytes"] for it in routes), sum(it["received"]["bytes"] for it in stats["routes"])]
            return exact, [*links, stats["received"]["bytes"]]

        before = eventually(counts)
        for _ in range(10):
            sender.publish("orders", "x" * 10_000)
            receiver.next(sid)

        def have_grown():
            exact, links = ([b - a for a, b in zip(*pair, strict=True)] for pair in zip(before, counts(), strict=True))
            self.assertEqual(exact, [100_000] * 6)
            self.assertGreaterEqual(min(links), 100_000)
            return True

        eventually(have_grown)


class NatsServer(Shared, Case):
    binary = NATS


class Headwater(Shared, Case):
    binary = HEADWATER

    def test_a_request_that_is_not_served_gets_an_error_that_names_it(self):
        self.single()
        system, shop = self.login("sys"), self.login("shop")
        for request in [
            *(f"SERVER.PING.{it}" for it in ("RAFTZ", "IPQUEUESZ", "PROFILEZ", "EXPVARZ")),
            f"SERVER.{system.info['server_id']}.LDM",
            *("ACCOUNT.SHOP.CONNS", "ACCOUNT.NSUBS", "ACCOUNT.SHOP.CLAIMS.LOOKUP", "CLAIMS.UPDATE", "USER.SHOP.INFO"),
        ]:
            for body in ({"name": "heap"}, "not JSON"):
                error = system.request(f"$SYS.REQ.{request}", body)["error"]
                self.assertTrue(error["code"] == 501 and f"$SYS.REQ.{request}" in error["description"], error)
            self.assertEqual(shop.request(f"$SYS.REQ.{request}"), NO_RESPONDERS)

    def test_the_released_name_and_id_still_work(self):
        self.single()
        system, former_id = self.login("sys"), f"HW{int(page('/varz')['headwater']['node_id']):X}"
        self.assertEqual(system.request(f"$SYS.REQ.SERVER.{former_id}.IDZ")["id"], system.info["server_id"])
        self.assertEqual(system.request("$SYS.REQ.ACCOUNT.$SYS.INFO")["data"]["account_name"], "OPS")
        self.assertEqual(page("/connz?acc=%24SYS")["total"], 1)
        self.assertEqual([status(f"/healthz?account={it}") for it in ("OPS", "%24SYS", "SYS")], [200, 200, 404])

        every = system.subscribe("$SYS.ACCOUNT.*.CONNECT")
        system.flush()
        self.login("sys")
        self.assertEqual((system.next(every).subject, system.take_messages()), ("$SYS.ACCOUNT.OPS.CONNECT", []))
        connects, failures = system.subscribe("$SYS.ACCOUNT.$SYS.*"), system.subscribe(f"$SYS.SERVER.{former_id}.>")
        system.flush()
        self.login("sys")
        self.assertRaises(Closed, Client, 4222, "stranger")
        self.assertEqual(system.next(connects).subject, "$SYS.ACCOUNT.$SYS.CONNECT")
        self.assertEqual(system.next(failures).subject, f"$SYS.SERVER.{former_id}.CLIENT.AUTH.ERR")

    def test_a_tenant_that_takes_over_the_system_accounts_name_sees_only_itself(self):
        self.single()
        system = self.login("sys")
        self.write("n.conf", SINGLE.replace("OPS", "ADMIN").replace("SHOP", "OPS"))
        system.request(f"$SYS.REQ.SERVER.{system.info['server_id']}.RELOAD")
        tenant = self.login("shop")
        self.assertEqual(tenant.request("$SYS.REQ.USER.INFO")["data"]["account"], "OPS")
        seen = tenant.request("$SYS.REQ.ACCOUNT.PING.CONNZ")["data"]["connections"]
        self.assertEqual([it["cid"] for it in seen], [tenant.info["client_id"]])

    def test_a_base_path_has_the_same_token_rules_and_moves_no_route(self):
        self.write("token", "secret")
        variables = {"HEADWATER_ADMIN_TOKEN_FILE": "token", "HEADWATER_ADMIN_TOKEN_FOR_READS": "true"}
        self.single(LISTENERS + 'jetstream { store_dir: store }\nhttp_base_path: "/nats"', **variables)
        for path in ("/varz", "/nats/varz", "/nats/healthz", "/nats"):
            self.assertEqual([status(path, token) for token in ("", "wrong", "secret")], [401, 403, 200], path)
        self.assertEqual(
            [status("/readyz"), status("/nats/readyz"), status("/nats/v1/config", "secret")], [200, 401, 404]
        )
        for path, authorized in (("/v1/reload", 200), ("/v1/clients/9/kick", 404)):
            self.assertEqual([status(path, token, "POST") for token in ("", "secret")], [401, authorized], path)
