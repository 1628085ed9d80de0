"""The WebSocket port behind Debian's nginx."""

import socket

from frames import Socket
from launch import Case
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
