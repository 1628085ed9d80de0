"""The certificates of a test that asks for servers with TLS."""

import re
import subprocess
from pathlib import Path
from typing import Any


class Tls:
    """A new CA with a server's and a client's certificate. `options` is ntf-client's TLSOptions."""

    def __init__(self, directory: Path, options: dict[str, Any]) -> None:
        directory.mkdir()
        self.mutual = options["mode"] == "mutual"
        self.handshake_first = options.get("handshake_first", False)
        names = ",".join(f"IP:{name}" if re.fullmatch(r"[\d.:]+", name) else f"DNS:{name}" for name in options["sans"])
        self.ca, ca_key = _make(directory / "ca")
        signed = ["-CA", str(self.ca), "-CAkey", str(ca_key), "-addext", "basicConstraints=critical,CA:FALSE"]
        self.certificate, self.key = _make(directory / "server", *signed, "-addext", f"subjectAltName={names}")
        files = {"ca_pem": self.ca}
        if self.mutual:
            files["client_cert_pem"], files["client_key_pem"] = _make(directory / "client", *signed)
        self.for_client = {field: path.read_text(encoding="utf-8") for field, path in files.items()}


def _make(stem: Path, *options: str) -> tuple[Path, Path]:
    certificate, key = stem.with_suffix(".crt"), stem.with_suffix(".key")
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-subj", f"/CN={stem.name}", "-keyout", str(key), "-out", str(certificate), *options]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key
