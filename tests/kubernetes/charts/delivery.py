"""The image's files, and the commands that charts/deploy runs. No container engine is involved."""

import os
import ssl
import subprocess
import tempfile
from pathlib import Path

RECORDER = """#!/bin/sh
call="${0##*/} $*"
echo "$call" >>"$CALLS"
case $call in
  "$FAILING"*) exit 1 ;;
  "docker image inspect"*) echo sha256:0123456789abcdef ;;
esac
"""
IMAGE = "headwater:0.3.0-0123456789ab"


def deploy(charts: Path, arguments: str, failing: str = "nothing") -> tuple[int, str, list[str]]:
    """Runs the script with recorders in place of its tools. Returns its exit code, its errors and their calls."""
    with tempfile.TemporaryDirectory() as directory:
        for tool in ("docker", "helm", "kind", "k3d", "minikube"):
            Path(directory, tool).write_text(RECORDER)
            Path(directory, tool).chmod(0o755)
        calls = Path(directory, "calls")
        calls.touch()
        env = {"PATH": f"{directory}:{os.environ['PATH']}", "CALLS": str(calls), "FAILING": failing}
        run = subprocess.run([charts / "deploy", *arguments.split()], env=env, capture_output=True, text=True)
        return run.returncode, run.stderr, calls.read_text().splitlines()


def deploy_installs_the_image_that_it_delivered(charts: Path) -> None:
    """charts/deploy delivers the image to the named target, then installs both charts with it in that context"""
    for arguments, delivery, context in (
        ("--kind dev", f"kind load docker-image --name dev {IMAGE}", "kind-dev"),
        ("--k3d dev", f"k3d image import --cluster dev {IMAGE}", "k3d-dev"),
        ("--minikube dev", f"minikube image load --profile dev {IMAGE}", "dev"),
        ("--registry example.com:5000/a/ --context prod", f"docker push example.com:5000/a/{IMAGE}", "prod"),
    ):
        code, errors, calls = deploy(charts, f"{arguments} --namespace shop --values c.yaml --operator-values o.yaml")
        assert not code, errors
        delivered, operator, cluster = calls[-3:]
        repository, _, tag = delivery.split()[-1].rpartition(":")
        assert delivered == delivery, calls
        assert f"o.yaml --set-string image.repository={repository},image.tag={tag}," in operator, operator
        assert f"c.yaml --namespace shop --set-string test.image={repository}:{tag}," in cluster, cluster
        assert all(f"--kube-context {context} " in call for call in (operator, cluster)), calls


def deploy_installs_nothing_after_an_error(charts: Path) -> None:
    """charts/deploy never guesses the cluster, and stops at bad arguments and failed steps"""
    for arguments, failing, message in (
        ("", "nothing", "usage"),
        ("--registry example.com", "nothing", "needs --context"),
        ("--kind", "nothing", "--kind needs a value"),
        ("--kind a --k3d b", "nothing", "exclude each other"),
        ("--knid a", "nothing", "unknown argument --knid"),
        ("--kind a", "helm list", "cannot reach the context kind-a"),
        ("--kind a --platform linux/arm64", "docker build --provenance=false --platform linux/arm64", ""),
        ("--kind a", "kind load", ""),
    ):
        code, errors, calls = deploy(charts, arguments, failing)
        assert code and message in errors and "helm upgrade" not in "".join(calls), (arguments, errors, calls)


def the_image_has_a_ca_bundle_and_a_writable_store(charts: Path) -> None:
    """the image has CA certificates, and any UID can write /data"""
    with tempfile.TemporaryDirectory() as root:
        subprocess.run([charts.parent / "tests/tools/rootfs", root, "/bin/true"], check=True)
        assert Path(root, "data").stat().st_mode & 0o777 == 0o777
        assert ssl.create_default_context(cafile=f"{root}/etc/ssl/certs/ca-certificates.crt").get_ca_certs()


CASES = [
    deploy_installs_the_image_that_it_delivered,
    deploy_installs_nothing_after_an_error,
    the_image_has_a_ca_bundle_and_a_writable_store,
]
