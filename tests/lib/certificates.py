"""Certificates for nodes and clients, made by openssl."""

import ssl
from pathlib import Path

from .processes import run

PEER_NAME = "peer.headwater.internal"


class Authority:
    """A CA. A certificate's key lies beside it, with the suffix `.key`."""

    def __init__(self, directory: Path, name: str = "ca", *options: str) -> None:
        self.directory = directory
        self.certificate = self._make(name, f"/CN={name}", *options)

    def sign(
        self, name: str, alternative_names: str, subject: str = "", *extensions: str, curve: str = "P-256"
    ) -> Path:
        added = [f"subjectAltName={alternative_names}", "basicConstraints=critical,CA:FALSE", *extensions]
        issuer = ["-CA", self.certificate, "-CAkey", self.certificate.with_suffix(".key")]
        options = [word for extension in added for word in ("-addext", extension)]
        return self._make(name, subject or f"/CN={name}", *issuer, *options, curve=curve)

    def trusted_by(self, own: Path | None = None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.certificate)
        if own:
            context.load_cert_chain(own, own.with_suffix(".key"))
        return context

    def _make(self, name: str, subject: str, *options: object, curve: str = "P-256") -> Path:
        certificate = self.directory / f"{name}.crt"
        key = [
            "-newkey",
            "ec",
            "-pkeyopt",
            f"ec_paramgen_curve:{curve}",
            "-nodes",
            "-keyout",
            certificate.with_suffix(".key"),
        ]
        run(["openssl", "req", "-x509", "-days", "2", "-subj", subject, *key, "-out", certificate, *options])
        return certificate


def tls_flags(prefix: str, certificate: Path, authority: Path | None) -> list[str]:
    files = {"cert": certificate, "key": certificate.with_suffix(".key"), "ca": authority}
    return [f"--{prefix}-{kind}-file={path}" for kind, path in files.items() if path]
