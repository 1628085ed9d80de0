"""Clients of one node, with no more than it takes to see its certificate, log in, and stay, or to be let in as its administrator."""

import ssl
import subprocess
import urllib.error
import urllib.request

from lib.connection import Conn


class LoginRefused(Exception):
    """The node's words."""


def certificate(folder, host):
    """Makes `tls.crt` and `tls.key` for a host, signed by nobody else."""
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "30",
                    "-subj", f"/CN={host}"[:67], "-addext", f"subjectAltName=DNS:{host}", "-keyout", folder / "tls.key", "-out", folder / "tls.crt"],
                   check=True, capture_output=True)
    return folder / "tls.crt"


def takes_changes(port, token):
    """Whether the admin port takes changes from who has this token."""
    ask = urllib.request.Request(f"http://127.0.0.1:{port}/v1/fence", b'{"holder": "somebody", "ttl_ms": 1}',
                                 {"Authorization": f"Bearer {token}", "Content-Type": "application/json"})
    try:
        urllib.request.urlopen(ask, timeout=10).close()
    except urllib.error.HTTPError as refusal:
        return refusal.code not in (401, 403)
    return True


class Client:
    """Connects over TLS, trusting one certificate only, and logs in. ssl.SSLError if the node shows another one."""

    def __init__(self, port, trusted, host, user, password):
        self.conn = Conn(("127.0.0.1", port), handshake=False, timeout=10)
        first = self.conn.op(10)
        if first[0] != "INFO":
            raise ConnectionError(f"not a greeting: {first!r}")
        self.conn.secure(ssl.create_default_context(cafile=trusted), host)
        self.conn.login({"user": user, "pass": password, "verbose": False, "tls_required": True, "lang": "python", "version": "0"})
        self.until_pong()

    def ping(self):
        """Returns once the node has answered."""
        self.conn.send(b"PING\r\n")
        self.until_pong()

    def until_pong(self):
        while (answer := self.conn.op(10))[0] != "PONG":
            if answer[0] == "-ERR":
                raise LoginRefused(" ".join(answer))

    def close(self):
        """Hangs up."""
        self.conn.close()
