"""An S3 in memory, on loopback, for the responses that SeaweedFS does not give. It verifies signatures."""

import base64
import contextlib
import hashlib
import hmac
import re
import threading
import time
from collections.abc import Callable
from typing import Self
from urllib.parse import quote, unquote

from . import loopback
from .loopback import Request, Response
from .s3 import BUCKET, KEYS
from .token_service import TokenService

# Takes the operation, such as "PUT objects/…", "LIST locks/" or "BULK-DELETE". None lets the request through.
Interceptor = Callable[[str, Request], Response | None]


def error(status: int, code: str, **elements: str) -> Response:
    body = "".join(f"<{name}>{text}</{name}>" for name, text in {"Code": code, **elements}.items())
    return Response(status, f'<?xml version="1.0" encoding="UTF-8"?>\n<Error>{body}</Error>'.encode())


class FakeS3:
    """Has the bucket `BUCKET`. Accepts `KEYS`, or else only the keys that `tokens` has issued. A context manager."""

    def __init__(self, tokens: TokenService | None = None) -> None:
        self._tokens, self._server, self._lock = tokens, contextlib.ExitStack(), threading.Lock()
        self.port, self.page_size = 0, 1000
        # Each key's content and time.
        self.objects: dict[str, tuple[bytes, float]] = {}
        # The operation and the key id of each request with a valid signature.
        self.requests: list[tuple[str, str]] = []
        self.intercept: Interceptor = lambda _operation, _request: None

    def __enter__(self) -> Self:
        self.port = self._server.enter_context(loopback.serve(self._respond))
        return self

    def __exit__(self, *_: object) -> None:
        self._server.close()

    def keys(self, prefix: str) -> list[str]:
        return sorted(key for key in list(self.objects) if key.startswith(prefix))

    def _respond(self, request: Request) -> Response:
        bucket, _, key = unquote(request.path[1:]).partition("/")
        operation = f"{request.method} {key}"
        if not key:
            operation = "BULK-DELETE" if "delete" in request.query else f"LIST {request.query.get('prefix', '')}"
        with self._lock:
            key_id = self._signer(request)
            if not key_id:
                return error(403, "SignatureDoesNotMatch", Token=request.headers.get("x-amz-security-token", ""))
            if bucket != BUCKET:
                return error(404, "NoSuchBucket")
            self.requests.append((operation, key_id))
            return self.intercept(operation, request) or self.execute(request)

    def execute(self, request: Request) -> Response:
        """The ordinary response, which an interceptor may alter."""
        key = unquote(request.path[1:]).partition("/")[2]
        if request.method == "PUT":
            checksum = base64.b64encode(hashlib.sha256(request.body).digest()).decode()
            if request.headers.get("x-amz-checksum-sha256", checksum) != checksum:
                return error(400, "BadDigest")
            self.objects[key] = (request.body, time.time())
            return Response(headers={"ETag": f'"{checksum}"'})
        if request.method == "DELETE":
            self.objects.pop(key, None)
            return Response(204)
        if request.method == "POST":
            keys = re.findall("<Key>(.*?)</Key>", request.body.decode())
            for key in keys:
                self.objects.pop(key, None)
            deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
            return Response(body=f"<DeleteResult>{deleted}</DeleteResult>".encode())
        if not key:
            return self._list(request.query.get("prefix", ""), request.query.get("continuation-token", ""))
        return Response(body=self.objects[key][0]) if key in self.objects else error(404, "NoSuchKey")

    def _list(self, prefix: str, after: str) -> Response:
        keys, body = [key for key in self.keys(prefix) if key > after], ""
        for key in keys[: self.page_size]:
            data, written = self.objects[key]
            modified = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(written))
            body += f"<Contents><Key>{key}</Key><Size>{len(data)}</Size>"
            body += f"<LastModified>{modified}</LastModified></Contents>"
        if len(keys) > self.page_size:
            body += f"<NextContinuationToken>{keys[self.page_size - 1]}</NextContinuationToken>"
        return Response(body=f"<ListBucketResult>{body}</ListBucketResult>".encode())

    def _secret_key(self, key_id: str, session_token: str | None) -> str | None:
        if not self._tokens:
            return KEYS["AWS_SECRET_ACCESS_KEY"] if key_id == KEYS["AWS_ACCESS_KEY_ID"] else None
        valid = {(k.key_id, k.session_token): k.secret_key for k in self._tokens.issued if k.expires > time.time()}
        return valid.get((key_id, session_token or ""))

    def _signer(self, request: Request) -> str | None:
        """The key id, if the request has a valid Signature Version 4."""
        headers = request.headers
        fields = dict(re.findall(r"(\w+)=([^, ]+)", headers.get("authorization", "")))
        key_id, _, scope = fields.get("Credential", "").partition("/")
        secret_key = self._secret_key(key_id, headers.get("x-amz-security-token"))
        if not secret_key:
            return None
        names = fields["SignedHeaders"]
        canonical = [
            request.method,
            request.path,
            "&".join(f"{quote(name, '')}={quote(value, '')}" for name, value in sorted(request.query.items())),
            "".join(f"{name}:{headers[name]}\n" for name in names.split(";")),
            names,
            hashlib.sha256(request.body).hexdigest(),
        ]
        digest = hashlib.sha256("\n".join(canonical).encode()).hexdigest()
        signature = f"AWS4{secret_key}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{headers['x-amz-date']}\n{scope}\n{digest}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        return key_id if signature.hex() == fields["Signature"] else None
