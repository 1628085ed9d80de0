"""Manifests that the API server must refuse, and the field that each refusal must name."""


def stream(object_name="bad", /, **spec):
    """A Stream object; `name=` is the stream's name on the server."""
    return {"apiVersion": "headwater.dev/v1alpha1", "kind": "Stream",
            "metadata": {"name": object_name, "namespace": "default"}, "spec": spec}


def pods(name="bad", /, **spec):
    """A StreamCluster object whose nodes are pods."""
    return {"apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster",
            "metadata": {"name": name, "namespace": "default"}, "spec": spec}


def cluster(name="headwater", **external):
    """A StreamCluster object; without arguments its spec is empty."""
    return {"apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster",
            "metadata": {"name": name, "namespace": "default"}, "spec": {"external": external} if external else {}}


GOOD_URL = {"clientURL": "nats://127.0.0.1:4222", "adminURLs": ["http://127.0.0.1:8222"]}

# (what is wrong, manifest, text that the message must contain)
REFUSED = [
    ("no subjects", stream(subjects=[]), "spec.subjects"),
    ("a space in a subject", stream(subjects=["a b"]), "spec.subjects[0]"),
    ("an empty token in a subject", stream(subjects=["a..b"]), "spec.subjects[0]"),
    ("unknown storage", stream(storage="tape"), "spec.storage"),
    ("unknown retention", stream(retention="forever"), "spec.retention"),
    ("unknown discard", stream(discard="none"), "spec.discard"),
    ("no replicas", stream(replicas=0), "spec.replicas"),
    ("too many replicas", stream(replicas=6), "spec.replicas"),
    ("replicas as text", stream(replicas="3"), "spec.replicas"),
    ("maxMsgs below -1", stream(maxMsgs=-2), "spec.maxMsgs"),
    ("maxBytes below -1", stream(maxBytes=-2), "spec.maxBytes"),
    ("maxMsgSize above 2 GiB", stream(maxMsgSize=2147483648), "spec.maxMsgSize"),
    ("weeks in maxAge", stream(maxAge="1w"), "spec.maxAge"),
    ("maxAge below 100ms", stream(maxAge="1ms"), "maxAge must be"),
    ("duplicateWindow above maxAge", stream(maxAge="1m", duplicateWindow="2m"), "spec.duplicateWindow"),
    ("duplicateWindow below 100ms", stream(duplicateWindow="1ms"), "duplicateWindow must be"),
    ("unknown syncMode", stream(syncMode="sometimes"), "spec.syncMode"),
    ("interval without syncInterval", stream(syncMode="interval"), "spec.syncInterval"),
    ("syncInterval without interval", stream(syncMode="always", syncInterval="1s"), "spec.syncInterval"),
    ("syncInterval alone", stream(syncInterval="1s"), "spec.syncInterval"),
    ("syncInterval too short", stream(syncMode="interval", syncInterval="1ms"), "syncInterval must be"),
    ("syncInterval too long", stream(syncMode="interval", syncInterval="10m"), "syncInterval must be"),
    ("allowAsyncFlush as text", stream(allowAsyncFlush="yes"), "spec.allowAsyncFlush"),
    ("a typing error in a field", stream(allowAsyncFlsh=True), "spec.allowAsyncFlsh"),
    ("discardPerSubject with discard old", stream(discardPerSubject=True), "spec.discardPerSubject"),
    ("denyPurge with allowRollup", stream(denyPurge=True, allowRollup=True), "spec.denyPurge"),
    ("a reserved metadata key", stream(metadata={"headwater.sync_mode": "noWait"}), "spec.metadata"),
    ("a dot in the stream's name", stream(name="a.b"), "spec.name"),
    ("a dot in the object's name only", stream("a.b"), "spec.name"),
    ("unknown deletionPolicy", stream(deletionPolicy="Drop"), "spec.deletionPolicy"),
    ("unknown updatePolicy", stream(updatePolicy="Always"), "spec.updatePolicy"),
    ("unknown adoptionPolicy", stream(adoptionPolicy="Maybe"), "spec.adoptionPolicy"),
    ("preventDelete against Delete", stream(preventDelete=True, deletionPolicy="Delete"), "spec.preventDelete"),
    ("preventUpdate against Enforce", stream(preventUpdate=True, updatePolicy="Enforce"), "spec.preventUpdate"),
    ("an empty cluster name", stream(clusterRef={"name": ""}), "spec.clusterRef.name"),
    ("a cluster without adminURLs", cluster(clientURL="nats://127.0.0.1:4222", adminURLs=[]), "spec.external.adminURLs"),
    ("an admin URL of another scheme", cluster(**{**GOOD_URL, "adminURLs": ["ftp://x"]}), "spec.external.adminURLs[0]"),
    ("a client URL of another scheme", cluster(**{**GOOD_URL, "clientURL": "http://x"}), "spec.external.clientURL"),
    ("pods for an external cluster", pods(external=GOOD_URL, replicas=3), "spec.external"),
    ("two nodes", pods(replicas=2), "replicas must be 1, 3, 5, 7 or 9"),
    ("a window at 24:00", pods(rollout={"window": {"start": "24:00", "duration": "1h"}}), "spec.rollout.window.start"),
    ("one address for all pods", pods(podServices={"advertise": "example.com:4222"}), "needs {pod} or {ordinal}"),
    ("a size without a number", pods(storage={"size": "big"}), "spec.storage.size"),
    ("a label of the operator's", pods(podLabels={"headwater.dev/cluster": "x"}), "spec.podLabels"),
    ("an annotation of the operator's", pods(podAnnotations={"headwater.dev/x": "x"}), "spec.podAnnotations"),
    ("a recoveryTimeout of a second", pods(rollout={"recoveryTimeout": "1s"}), "spec.rollout.recoveryTimeout"),
    ("a leaderTransferTimeout of a day", pods(rollout={"leaderTransferTimeout": "24h"}), "spec.rollout.leaderTransferTimeout"),
    ("a payload of a terabyte", pods(config={"maxPayload": "1Ti"}), "config.maxPayload is a number of bytes from 1 to 64Mi"),
    ("a payload above its format level", pods(config={"maxPayload": "64Mi", "formatLevel": 3}), "needs format level 4"),
    ("an origin with a path", pods(websocket={"allowedOrigins": ["https://a/b"]}), "spec.websocket.allowedOrigins[0]"),
    ("a port around client certificates", pods(tls={"secretName": "t", "clientCertificates": True}, websocket={"tls": {"enabled": False}}),
     "set websocket.tls.clientCertificates"),
    ("an unknown strategy", pods(rollout={"strategy": "Fast"}), "spec.rollout.strategy"),
    ("a name that a Service may not have", pods("a.b"), "metadata.name"),
]
# (what is wrong, spec before, spec after, text that the message must contain)
REFUSED_CHANGES = [
    ("change of storage", {"storage": "file"}, {"storage": "memory"}, "spec.storage"),
    ("removal of non-default storage", {"storage": "memory"}, {}, "spec.storage"),
    ("rename", {"name": "A"}, {"name": "B"}, "spec.name"),
    ("rename by removing the name", {"name": "A"}, {}, "spec.name"),
    ("change of cluster", {}, {"clusterRef": {"name": "other"}}, "spec.clusterRef"),
    ("denyDelete taken back", {"denyDelete": True}, {"denyDelete": False}, "spec.denyDelete"),
    ("denyPurge taken back", {"denyPurge": True}, {}, "spec.denyPurge"),
]
# The same for a StreamCluster.
REFUSED_CLUSTER_CHANGES = [
    ("another storage class", {}, {"storage": {"storageClassName": "fast"}}, "storageClassName is immutable"),
    ("pods given up", {}, {"external": GOOD_URL}, "external can neither be added nor removed"),
]
