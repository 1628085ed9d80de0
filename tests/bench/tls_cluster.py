"""Servers whose clients must use TLS."""

import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import bench


class TlsCluster(bench.Cluster):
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

    def wait_ready(self, patience: int = 60) -> None:
        """Asks only over HTTP, because the inherited check speaks NATS without TLS."""
        deadline = time.monotonic() + patience
        while time.monotonic() < deadline:
            self.check_alive()
            with suppress(OSError):
                for node in range(len(self.ports)):
                    self.get(node, "/healthz")
                return
            time.sleep(0.1)
        raise TimeoutError(f"{self.kind} is not healthy after {patience} s")
