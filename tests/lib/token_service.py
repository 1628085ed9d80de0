"""Stand-ins on loopback for AWS STS and the container credential service. `FakeS3` accepts the keys they issue."""

import contextlib
import json
import secrets
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from . import loopback
from .certificates import Authority
from .files import replace
from .loopback import Request, Response

ROLE = "arn:aws:iam::000000000000:role/backups"


@dataclass
class Issued:
    source: str  # as in --s3-credentials
    identity_token: str
    request: Request
    key_id: str
    secret_key: str
    session_token: str
    expires: float


class TokenService:
    """Exchanges the token in `token_file` for temporary keys. Use it as a context manager."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        authority = Authority(directory, "sts-ca")
        self._certificate = authority.sign("sts", "IP:127.0.0.1")
        self._servers = contextlib.ExitStack()
        self.ca_file, self.token_file = authority.certificate, directory / "token"
        self.sts_url = self.container_url = ""
        # The client renews keys that expire within five minutes.
        self.lifetime_seconds = 3600
        # The tokens that are accepted.
        self.tokens: list[str] = []
        self.issued: list[Issued] = []
        # Sent, in order, instead of the next responses.
        self.failures: list[Response] = []
        self.rotate()

    def __enter__(self) -> Self:
        sts = self._servers.enter_context(loopback.serve(self._sts, self._certificate))
        container = self._servers.enter_context(loopback.serve(self._container))
        self.sts_url, self.container_url = f"https://127.0.0.1:{sts}", f"http://127.0.0.1:{container}/v1/credentials"
        return self

    def __exit__(self, *_: object) -> None:
        self._servers.close()

    def rotate(self) -> str:
        """Replaces the token file, as the kubelet does. The earlier tokens stay valid."""
        self.tokens.append(f"identity-{secrets.token_hex(8)}")
        replace(self.token_file, self.tokens[-1])
        return self.tokens[-1]

    def flags(self, source: str) -> list[str]:
        sts = [f"--s3-sts-endpoint={self.sts_url}", f"--s3-ca-file={self.ca_file}"]
        return [f"--s3-credentials={source}", *(sts if source == "web-identity" else [])]

    def environment(self) -> dict[str, str]:
        """The variables of both sources."""
        return {
            "AWS_ROLE_ARN": ROLE,
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(self.token_file),
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": self.container_url,
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(self.token_file),
        }

    def secrets(self) -> list[str]:
        """What must appear in no output."""
        return self.tokens + [text for keys in self.issued for text in (keys.secret_key, keys.session_token)]

    def _issue(self, source: str, token: str, request: Request) -> dict[str, str]:
        key_id, secret_key, session = (f"{kind}-{secrets.token_hex(8)}" for kind in ("key", "secret", "session"))
        expires = time.time() + self.lifetime_seconds
        self.issued.append(Issued(source, token, request, key_id, secret_key, session, expires))
        return {
            "AccessKeyId": key_id,
            "SecretAccessKey": secret_key,
            "SessionToken" if source == "web-identity" else "Token": session,
            "Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(expires)),
        }

    # The rejections quote the token, so that a test notices a client that prints them.
    def _sts(self, request: Request) -> Response:
        if self.failures:
            return self.failures.pop(0)
        token, action = request.query.get("WebIdentityToken", ""), "AssumeRoleWithWebIdentity"
        error = f"<ErrorResponse><Error><Code>%s</Code><Message>{token}</Message></Error></ErrorResponse>"
        if token not in self.tokens:
            return Response(400, (error % "InvalidIdentityToken").encode())
        if (request.query.get("Action"), request.query.get("RoleArn")) != (action, ROLE):
            return Response(403, (error % "AccessDenied").encode())
        body = "".join(f"<{name}>{text}</{name}>" for name, text in self._issue("web-identity", token, request).items())
        for element in ("Credentials", f"{action}Result", f"{action}Response"):
            body = f"<{element}>{body}</{element}>"
        return Response(200, body.encode())

    def _container(self, request: Request) -> Response:
        if self.failures:
            return self.failures.pop(0)
        token = request.headers.get("authorization", "")
        if token not in self.tokens:
            return Response(400, f"invalid token {token}".encode())
        return Response(200, json.dumps(self._issue("pod-identity", token, request)).encode())
