"""Sets up nats-server's JWT authentication, with keys from the `nats` CLI."""

import base64
import json
from pathlib import Path

from lib.processes import run
from lib.programs import find_nats_cli


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Key:
    def __init__(self, file: Path, kind: str) -> None:
        self.file, self.kind = file, kind
        run([find_nats_cli(), "auth", "nkey", "gen", kind, "--output", file])
        self.public = run([find_nats_cli(), "auth", "nkey", "show", file]).strip()

    def issue(self, to: Key, **claims: object) -> str:
        body = {"iss": self.public, "sub": to.public, "nats": {"type": to.kind, "version": 2, **claims}}
        text = ".".join(encoded(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, body))
        (unsigned := self.file.with_suffix(".claims")).write_text(text)
        signature = run([find_nats_cli(), "auth", "nkey", "sign", unsigned, self.file])
        return f"{text}.{encoded(base64.urlsafe_b64decode(signature.strip() + '=='))}"


def operator_mode(creds: Path) -> tuple[str, str]:
    """Writes a `.creds` file. Returns the server's configuration, and a JWT that needs no signature."""
    kinds = ("operator", "account", "account", "user")
    operator, system, account, user = (Key(creds.with_name(f"key{n}"), kind) for n, kind in enumerate(kinds))
    unlimited = dict.fromkeys(("subs", "data", "payload"), -1)
    limits = unlimited | dict.fromkeys(("conn", "mem_storage", "disk_storage", "streams", "consumer"), -1)
    parts = {"NATS USER JWT": account.issue(user, **unlimited), "USER NKEY SEED": user.file.read_text().strip()}
    creds.write_text(
        "".join(f"-----BEGIN {name}-----\n{text}\n------END {name}------\n\n" for name, text in parts.items())
    )
    accounts = {system.public: operator.issue(system), account.public: operator.issue(account, limits=limits)}
    config = f"""
        operator: "{operator.issue(operator)}"
        system_account: {system.public}
        resolver: MEMORY
        resolver_preload: {json.dumps(accounts)}
    """
    return config, account.issue(user, bearer_token=True, **unlimited)
