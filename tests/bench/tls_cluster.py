"""Servers whose clients must use TLS."""

import subprocess
from pathlib import Path
from typing import Any

from lib.cluster import Cluster
from lib.waiting import wait_until


class TlsCluster(Cluster):
    """All nodes share one self-signed certificate. Traffic between them is not encrypted."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.certificate, self.key = self.directory / "tls.crt", self.directory / "tls.key"
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        command += ["-subj", "/CN=bench", "-addext", "subjectAltName=IP:127.0.0.1"]
        subprocess.run([*command, "-out", self.certificate, "-keyout", self.key], check=True, capture_output=True)

    def _command(self, i: int, home: Path, client: int, http: int, cluster: int) -> list[str]:
        certificate, key = ("--tls-cert-file", "--tls-key-file")
        if self.kind == "nats-server":
            certificate, key = ("--tlscert", "--tlskey")
        command = super()._command(i, home, client, http, cluster)
        return [*command, certificate, str(self.certificate), key, str(self.key)]

    def wait_ready(self, seconds: int = 60) -> None:
        """Asks only over HTTP, because the inherited check speaks NATS without TLS."""

        def is_healthy() -> bool:
            self.check_alive()
            return all(self.get(node, "/healthz") for node in range(len(self.ports)))

        wait_until(seconds, f"{self.kind} is healthy", is_healthy, retry=(OSError,))
