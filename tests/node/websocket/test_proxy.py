"""The WebSocket port behind Debian's nginx."""

import socket
import time

from frames import Socket
from launch import Case, page
from lib.processes import run
from lib.programs import find_nats_cli, find_nginx
from lib.waiting import eventually

# Only `location` says how to proxy. The rest keeps nginx in one process, and its files in the test's directory.
NGINX = """
daemon off; master_process off; user root; pid nginx.pid; error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {
        listen 127.0.0.1:8000;
        location / {
            proxy_pass http://127.0.0.1:8080;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
        }
    }
}
"""
NODE = "websocket { port: 8080, no_tls: true, token_cookie: tk, authorization { token: secret } }"


class Proxy(Case):
    def test_clients_connect_through_nginx_with_its_default_settings(self):
        self.write("n.conf", NODE)
        self.write("nginx.conf", NGINX)
        self.start("-js -c n.conf").until()
        self.start(f"-p {self.directory} -c nginx.conf", find_nginx())
        eventually(lambda: self.enterContext(socket.create_connection(("127.0.0.1", 8000))))

        with Socket({"Cookie": "other=1; tk=secret"}, port=8000) as page:
            self.assertEqual(page.status, 101, page.body)
            self.assertTrue(page.login())
            page.send("SUB greetings 1\r\n")
            page.flush()
            run([find_nats_cli(), "--no-context", "--server", "ws://secret@127.0.0.1:8000", "pub", "greetings", "hi"])
            self.assertEqual(page.flush(), [b"MSG greetings 1 2", b"hi"])

    def test_what_a_client_writes_before_it_notices_a_stop_reaches_its_subscribers(self):
        self.write("nginx.conf", NGINX)
        peers = "n1=127.0.0.1:6221,n2=127.0.0.1:6222"
        stopping, _ = (
            self.start(
                f"node --name n{n} --store-dir d{n} --peers {peers} --cluster-listen 127.0.0.1:622{n} --threads 1 "
                f"--listen 127.0.0.1:422{n} --http 127.0.0.1:822{n} --websocket-listen 127.0.0.1:{8079 + n}"
            )
            for n in (1, 2)
        )
        self.start(f"-p {self.directory} -c nginx.conf", find_nginx())
        eventually(lambda: all(page("/readyz", 8220 + n) for n in (1, 2)))
        eventually(lambda: self.enterContext(socket.create_connection(("127.0.0.1", 8000))))

        with Socket(port=8081) as subscriber, Socket(port=8000) as publisher:
            subscriber.login()
            subscriber.send("SUB early 1\r\nSUB late 2\r\n")
            publisher.login()
            eventually(lambda: publisher.send("PUB early 0\r\n\r\n") or subscriber.flush())
            subscriber.send("UNSUB 1\r\n")
            subscriber.flush()
            stopping.process.terminate()
            self.assertEqual(publisher.end(), (1001, "Server Shutdown"))
            time.sleep(0.05)  # in which nginx would end the connection
            publisher.send("PUB late 2\r\nhi\r\n")
            self.assertEqual(eventually(subscriber.flush), [b"MSG late 2 2", b"hi"])
