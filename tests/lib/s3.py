"""A real S3 server on loopback: SeaweedFS, with one bucket and one pair of keys."""

import contextlib
import json
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .certificates import Authority
from .ports import free_port
from .processes import Process
from .waiting import eventually

KEYS = {"AWS_ACCESS_KEY_ID": "test-key-id", "AWS_SECRET_ACCESS_KEY": "test-secret-key"}
BUCKET = "backups"


@dataclass
class S3:
    port: int
    filer_port: int
    tls_port: int
    ca_file: Path

    def file(self, method: str, key: str, data: bytes | None = None) -> bytes:
        """Reaches an object through SeaweedFS's file API, which needs no signature."""
        url = f"http://127.0.0.1:{self.filer_port}/buckets/{BUCKET}/{key}"
        request = urllib.request.Request(url, data, {"Content-Type": "application/octet-stream"}, method=method)
        with urllib.request.urlopen(request, timeout=30) as response:
            return bytes(response.read())


@contextlib.contextmanager
def serve(weed: str, directory: Path, host: str = "127.0.0.1") -> Iterator[S3]:
    directory.mkdir()
    keys = {"accessKey": KEYS["AWS_ACCESS_KEY_ID"], "secretKey": KEYS["AWS_SECRET_ACCESS_KEY"]}
    identity = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    parts = ("master", "volume", "filer", "s3")
    ports = {f"{part}.{kind}": free_port() for part in parts for kind in ("port", "port.grpc")}
    ports["s3.port.https"], authority = free_port(), Authority(directory)
    certificate = authority.sign("s3", f"IP:{host}")
    flags = {
        **ports,
        "s3.cert.file": certificate,
        "s3.key.file": certificate.with_suffix(".key"),
        "dir": directory,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "s3.ip.bind": host,
        "master.telemetry": "false",
        "master.peers": "none",
        "master.volumeSizeLimitMB": 1024,
        "volume.max": 100,
        "filer.localSocket": directory / "filer.sock",
        "s3.localSocket": directory / "s3.sock",
        "s3.config": directory / "s3.json",
        "s3.port.iceberg": 0,
    }
    command = [weed, "-logtostderr", "server", "-s3", *(f"-{flag}={value}" for flag, value in flags.items())]
    with Process(command, directory / "log", cwd=directory) as server:
        try:
            s3 = S3(ports["s3.port"], ports["filer.port"], ports["s3.port.https"], authority.certificate)
            eventually(lambda: s3.file("PUT", "ready", b"ready"), 60)
            eventually(lambda: urllib.request.urlopen(f"http://{host}:{s3.port}/status", timeout=5).close() or True)
            yield s3
        finally:
            server.kill()
            for part in parts:
                Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)
