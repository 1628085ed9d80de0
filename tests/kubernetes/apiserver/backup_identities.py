"""Backups and Restores that get their S3 keys through a ServiceAccount, from a token service on loopback."""

import json
from typing import Any

from cases import create, js, publish, shard, stream_info
from harness import World
from kinds import apply_all, manifest, reaches, typed_case
from kubelet import run_job
from lib.fake_s3 import FakeS3
from lib.kube import kubectl
from lib.s3 import BUCKET
from lib.token_service import ROLE, TokenService
from lib.waiting import expect

ACCOUNT = {"serviceAccountName": "saver"}

shard("gitops")


def subject(token: str, *audiences: str) -> Any:
    """Whom the API server takes the token for."""
    spec = {"token": token, "audiences": audiences}
    review = json.dumps({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec})
    return json.loads(kubectl("create", "-o", "json", "-f", "-", stdin=review)[0])["status"]["user"].get("username")


class Trusted(list[str]):
    """Also accepts the ServiceAccount's tokens for STS, as a role's trust policy does."""

    def __contains__(self, token: object) -> bool:
        is_own = super().__contains__(token)
        return is_own or subject(str(token), "sts.amazonaws.com") == "system:serviceaccount:default:saver"


@typed_case
def jobs_get_their_keys_through_an_identity(world: World) -> None:
    """a projected token, an injected one and a pod identity each reach S3; a missing account or webhook is named"""
    create(world, "vault")
    publish(world, "vault", 2)
    with TokenService(world.dir / "tokens") as tokens, FakeS3(tokens) as s3:
        tokens.tokens = Trusted(tokens.tokens)
        kubectl("create", "secret", "generic", "sts-ca", f"--from-file=ca.crt={tokens.ca_file}")
        web = {**ACCOUNT, "stsEndpoint": tokens.sts_url}

        def declare(kind: str, name: str, identity: Any, ok: bool = True, **spec: Any) -> str:
            place = {"bucket": BUCKET, "endpoint": f"http://127.0.0.1:{s3.port}", "caSecretName": "sts-ca"}
            return apply_all(manifest(kind, name, storage={"s3": place | identity}, streams=["vault"], **spec), ok=ok)

        for kind in ("Backup", "Restore"):
            for identity in ({}, {"secretName": "s3", "podIdentity": ACCOUNT}):
                expect("exactly one of secretName" in declare(kind, "bad", identity, ok=False), f"{identity}")
            expect("serviceAccountName: Required" in declare(kind, "bad", {"podIdentity": {}}, ok=False), kind)

        declare("Backup", "projected", {"webIdentity": {**web, "roleARN": ROLE}})
        reaches("Backup", "projected", "Ready", "False", "Pending", "ServiceAccount saver")
        kubectl("create", "serviceaccount", "saver")
        kubectl("delete", "job", "projected-backup")
        run_job(world, "projected-backup")
        reaches("Backup", "projected", "Ready", "True", "Succeeded")
        expect(not subject(tokens.issued[-1].identity_token), "the API server accepts the Job's token")

        declare("Backup", "injected", {"webIdentity": web})
        run_job(world, "injected-backup")
        status = reaches("Backup", "injected", "Stalled", "True", "Failed", "webIdentity needs it", "roleARN")
        expect("--" not in json.dumps(status), f"a flag in {status}")
        kubectl("delete", "job", "injected-backup")
        run_job(world, "injected-backup", injected=tokens.environment())
        reaches("Backup", "injected", "Ready", "True", "Succeeded")

        declare("Restore", "agent", {"podIdentity": ACCOUNT}, newName="vault2", subjects=["vault2"])
        run_job(world, "agent-restore", injected=tokens.environment())
        reaches("Restore", "agent", "Ready", "True", "Succeeded")
        sources = [keys.source for keys in tokens.issued]
        expect(sources == ["web-identity", "web-identity", "pod-identity"], f"keys were issued for {sources}")
    expect(stream_info(world, "vault2")["state"]["messages"] == 2, "the copy differs")
    kubectl("delete", "hbk/projected", "hbk/injected", "hrs/agent")
    for name in ("vault", "vault2"):
        js(world, f"STREAM.DELETE.{name}")
