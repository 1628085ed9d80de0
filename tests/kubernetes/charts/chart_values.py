"""What each chart value does, and the charts under Flux, Argo CD, OpenShift and an umbrella chart."""

import contextlib
import json
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

OLDEST_KUBERNETES = "1.31.0"
OPERATOR = "headwater-operator"
# The JSON Schema of these comes from a CRD or a subchart.
OPAQUE = {"cluster", "crds"}
# Helm reads these; `an_umbrella_chart_can_switch_each_chart_off` covers them.
HELMS_OWN = {"global", "enabled"}


def render(chart: Path, values: Any, *flags: str, release: str = "test") -> list[Any]:
    command = ["helm", "template", release, str(chart), "--kube-version", OLDEST_KUBERNETES, "--values=-", *flags]
    run = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
    assert not run.returncode, f"{chart.name} with {values}: {run.stderr}"
    return [each for each in yaml.load_all(run.stdout, yaml.CSafeLoader) if each]


def nested(flat: dict[str, Any]) -> dict[str, Any]:
    """Turns {"a.b": 1} into {"a": {"b": 1}}."""
    values: dict[str, Any] = {}
    for path, value in flat.items():
        *parents, last = path.split(".")
        at = values
        for parent in parents:
            at = at.setdefault(parent, {})
        at[last] = value
    return values


def fields(value: Any, path: str = "") -> Iterator[str]:
    """One `path=JSON` line per scalar; list items share their list's path."""
    if isinstance(value, dict):
        for key, each in value.items():
            yield from fields(each, f"{path}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from fields(each, path)
    else:
        yield f"{path}={json.dumps(value, default=str)}"


def holds(objects: list[Any], expectation: str) -> bool:
    kind, _, text = expectation.removeprefix("no ").partition(" ")
    found = any(text in line for each in objects if each["kind"] == kind for line in fields(each))
    return found != expectation.startswith("no ")


def declared(schema: Any, prefix: str = "") -> Iterator[str]:
    for name, each in schema["properties"].items():
        if "properties" in each and name not in OPAQUE:
            yield from declared(each, f"{prefix}{name}.")
        else:
            yield prefix + name


def every_value_has_its_effect(charts: Path) -> None:
    """every value in the charts' schemas has a row in effects.yaml, and the effect stated there"""
    for chart, groups in yaml.safe_load(Path(__file__).with_name("effects.yaml").read_text()).items():
        schema = json.loads((charts / chart / "values.schema.json").read_text())
        missing = set(declared(schema)) - HELMS_OWN - {path for group in groups for path in group}
        assert not missing, f"{chart}: tests/kubernetes/charts/effects.yaml has no row for {sorted(missing)}"
        default = render(charts / chart, {})
        for group in groups:
            objects = render(charts / chart, nested({path: row[0] for path, row in group.items()}))
            for path, (_, *expectations) in group.items():
                assert not all(holds(default, each) for each in expectations), f"{chart}: {path} changes nothing"
                for each in expectations:
                    assert holds(objects, each), f"{chart}: {path} does not give {each}"


def names_that_look_like_numbers_stay_strings(charts: Path) -> None:
    """a stream, release, namespace or Secret called 2024 is rendered as a string"""
    name, secret = "2024", {"secretName": "2024"}
    monitoring = {f"monitoring.{part}.enabled": True for part in ("monitors", "alerts", "dashboard")}
    cases: list[tuple[str, dict[str, Any]]] = [
        ("headwater", {"streams.2024": {}, "cluster.tls": secret, "cluster.auth": secret, "toolbox.enabled": True}),
        (OPERATOR, {"fullnameOverride": name, "podTemplate.priorityClassName": name, **monitoring}),
        (OPERATOR, {"watch.namespace": name, "serviceAccount.name": name, **monitoring}),
    ]
    for chart, values in cases:
        lines = list(fields(render(charts / chart, nested(values), "--namespace", name, release=name)))
        numbers = [line for line in lines if line.endswith("=2024")]
        assert not numbers and '.metadata.name="2024"' in lines, f"{chart}: {numbers}"


def a_flux_version_gives_valid_labels(charts: Path) -> None:
    """a chart version with build metadata, however long, gives valid labels"""
    for chart in ("headwater-crds", OPERATOR, "headwater"):
        with tempfile.TemporaryDirectory() as directory:
            package = ["helm", "package", str(charts / chart), "--version", "0.1.0+" + "a" * 64, "-d", directory]
            subprocess.run(package, check=True, capture_output=True)
            objects = render(next(Path(directory).iterdir()), {})
        labels = [label for each in objects for label in each["metadata"]["labels"].values()]
        assert any("0.1.0_a" in label for label in labels), labels
        assert all(re.fullmatch(r"[^\W_][\w.-]{0,61}[^\W_]", label) for label in labels), labels


def an_umbrella_chart_can_switch_each_chart_off(charts: Path) -> None:
    """as dependencies, the charts accept `enabled` and `global`"""
    kinds = {OPERATOR: "Deployment", "headwater": "StreamCluster"}
    with tempfile.TemporaryDirectory() as directory:
        umbrella = Path(directory)
        needs = [{"name": name, "version": "*", "condition": f"{name}.enabled"} for name in kinds]
        chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": needs}
        (umbrella / "Chart.yaml").write_text(json.dumps(chart))
        for name in kinds:
            shutil.copytree(charts / name, umbrella / "charts" / name)
        for enabled in kinds:
            objects = render(umbrella, {"global": {"a": 1}, **{name: {"enabled": name == enabled} for name in kinds}})
            assert [name for name, kind in kinds.items() if holds(objects, kind)] == [enabled]


def openshift_assigns_the_ids(charts: Path) -> None:
    """where the OpenShift API is served, no pod of either chart names a user or group"""
    for chart, values in ((OPERATOR, {}), ("headwater", {"toolbox": {"enabled": True}})):
        objects = render(charts / chart, values, "--api-versions=security.openshift.io/v1")
        text = "\n".join(fields(objects))
        assert "runAsNonRoot=true" in text and not re.search("(runAsUser|runAsGroup|fsGroup)=", text), chart


def the_values_of_each_release_still_render(charts: Path) -> None:
    """with only a release's defaults, as under `helm upgrade --reuse-values`, the charts render the same objects"""
    releases = [yaml.safe_load(path.read_text()) for path in sorted(Path(__file__).parent.glob("values-*.yaml"))]
    assert releases
    for chart, values in (each for released in releases for each in released.items()):
        with tempfile.TemporaryDirectory() as directory:
            copy = Path(shutil.copytree(charts / chart, Path(directory, chart)))
            (copy / "values.yaml").write_text(json.dumps(values))
            assert render(copy, {}) == render(charts / chart, values), chart


@contextlib.contextmanager
def with_notes(charts: Path) -> Iterator[Path]:
    """A copy of the chart that renders its notes as an object, because `helm template` does not print them."""
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(shutil.copytree(charts / "headwater", Path(directory, "headwater")))
        (copy / "templates/notes.yaml").write_text(
            '{kind: Notes, text: {{ include (print .Template.BasePath "/NOTES.txt") . | toJson }} }'
        )
        yield copy


def the_notes_warn_of_a_volume_below_the_wals_size(charts: Path) -> None:
    """a storage.size below 704Mi is recognized in every unit"""
    with with_notes(charts) as copy:
        for size, warns in {"703Mi": 1, "704Mi": 0, "0.5Gi": 1, "738M": 1, "1G": 0, "1000": 1, "0.5Ti": 0}.items():
            objects = render(copy, {"cluster": {"storage": {"size": size}}})
            assert holds(objects, "Notes WARNING: cluster.storage.size") == warns, size


def the_notes_describe_the_websocket_port(charts: Path) -> None:
    """the notes give the WebSocket URL as the status does, and warn of a port that is weaker than the client port"""

    def patched(**port: Any) -> Any:
        return {"spec": {"ports": [{"name": "websocket", **port}]}}

    url, tls, plain = "Notes WebSocket clients connect to", {"secretName": "t"}, {"tls": {"enabled": False}}
    no_certificates = {"tls": {"enabled": False, "clientCertificates": False}}
    cases: list[tuple[Any, list[str]]] = [
        ({"websocket": {"enabled": False}}, ["no Notes WebSocket"]),
        ({"websocket": {}}, [f"{url} ws://headwater.default.svc:8080", "no Notes WARNING"]),
        ({"websocket": {"port": 9222}, "tls": tls}, [f"{url} wss://headwater.default.svc:9222"]),
        ({"websocket": {"tls": tls}, "service": patched(port=443)}, [f"{url} wss://headwater.default.svc:443"]),
        ({"websocket": {}, "service": patched(**{"$patch": "delete"})}, [f"no {url}"]),
        ({"websocket": plain, "tls": tls}, [f"{url} ws://", "no Notes WARNING"]),
        ({"websocket": plain, "service": {"spec": {"type": "NodePort"}}}, ["Notes publishes the WebSocket port"]),
        ({"websocket": no_certificates, "tls": {**tls, "clientCertificates": True}}, ["Notes need no certificate"]),
    ]
    with with_notes(charts) as copy:
        for cluster, expectations in cases:
            objects = render(copy, {"cluster": cluster})
            assert next(each for each in objects if each["kind"] == "StreamCluster")["spec"] == cluster
            for each in expectations:
                assert holds(objects, each), f"{cluster} does not give {each}"


CASES = [
    the_notes_describe_the_websocket_port,
    the_notes_warn_of_a_volume_below_the_wals_size,
    every_value_has_its_effect,
    names_that_look_like_numbers_stay_strings,
    a_flux_version_gives_valid_labels,
    an_umbrella_chart_can_switch_each_chart_off,
    openshift_assigns_the_ids,
    the_values_of_each_release_still_render,
]
