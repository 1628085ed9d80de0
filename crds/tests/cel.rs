//! Every CEL rule of the CRDs, evaluated without an API server: what it refuses and what it lets by.

use headwater_crds::{Stream, StreamCluster, crd};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::cel::Validator;
use serde_json::{Value, json};

fn schema(crd: &CustomResourceDefinition) -> Value {
    serde_json::to_value(&crd.spec.versions[0].schema.as_ref().unwrap().open_api_v3_schema).unwrap()
}

/// A Stream as the API server stores it, with the defaults of the schema.
fn stream(name: &str, spec: &Value) -> Value {
    let object = json!({
        "apiVersion": "headwater.dev/v1alpha1", "kind": "Stream",
        "metadata": {"name": name}, "spec": spec,
    });
    let typed: Stream = serde_json::from_value(object).unwrap();
    serde_json::to_value(typed).unwrap()
}

/// What the rules say, joined; empty if they let it by.
fn verdict(crd: &CustomResourceDefinition, new: &Value, old: Option<&Value>) -> String {
    match Validator::new().validate(&schema(crd), new, old) {
        Ok(()) => String::new(),
        Err(errors) => errors.to_string(),
    }
}

fn created(name: &str, spec: &Value) -> String {
    verdict(&crd::stream(), &stream(name, spec), None)
}

fn changed(old: &Value, new: &Value) -> String {
    verdict(&crd::stream(), &stream("s", new), Some(&stream("s", old)))
}

#[test]
fn streams_that_may_be_created() {
    for spec in [
        json!({}),
        json!({"maxAge": "0s", "duplicateWindow": "2m"}),
        json!({"maxAge": "1h30m", "duplicateWindow": "1h30m"}),
        json!({"syncMode": "interval", "syncInterval": "10ms"}),
        json!({"syncMode": "interval", "syncInterval": "5m"}),
        json!({"syncMode": "always", "allowAsyncFlush": true, "replicas": 3}),
        json!({"discardPerSubject": true, "discard": "new", "maxMsgsPerSubject": 1}),
        json!({"preventDelete": true, "deletionPolicy": "Retain"}),
        json!({"preventDelete": false, "deletionPolicy": "Delete"}),
        json!({"preventUpdate": true, "updatePolicy": "ObserveOnly"}),
        json!({"metadata": {"team": "shop"}}),
        json!({"retention": "workqueue", "subjectDeleteMarkerTtl": "1s", "allowMsgSchedules": true}),
        json!({"allowMsgCounter": true, "subjectDeleteMarkerTtl": "0s", "allowMsgTtl": false, "denyPurge": true}),
        json!({"republish": {}, "subjectTransform": {}}),
        json!({"republish": {"destination": "b.>"}, "subjectTransform": {"source": "s", "dest": "t"}}),
    ] {
        assert_eq!(created("s", &spec), "", "{spec}");
    }
    assert_eq!(created("a.b", &json!({"name": "AB"})), "");
}

#[test]
fn streams_that_are_refused_with_a_message_that_names_the_field() {
    for (spec, expected) in [
        (json!({"subjectDeleteMarkerTtl": "999ms"}), "subjectDeleteMarkerTtl must be 0s (no markers) or at least 1s"),
        (json!({"maxReplayBytes": "1M"}), "maxReplayBytes must be at least 1Mi"),
        (json!({"republish": {"headersOnly": true}}), "republish.destination is required"),
        (json!({"subjectTransform": {"source": "s"}}), "subjectTransform.dest is required"),
        (json!({"maxAge": "99ms"}), "maxAge must be 0s (unlimited) or at least 100ms"),
        (json!({"duplicateWindow": "1ms"}), "duplicateWindow must be at least 100ms"),
        (json!({"maxAge": "1m", "duplicateWindow": "2m"}), "duplicateWindow may not exceed maxAge"),
        (json!({"syncMode": "interval"}), "syncInterval is required with syncMode: interval"),
        (json!({"syncInterval": "1s"}), "syncInterval is required with syncMode: interval, and only then"),
        (json!({"syncMode": "interval", "syncInterval": "9ms"}), "syncInterval must be between 10ms and 5m"),
        (json!({"syncMode": "interval", "syncInterval": "301s"}), "syncInterval must be between 10ms and 5m"),
        (
            json!({"discardPerSubject": true, "discard": "new"}),
            "discardPerSubject needs discard: new and maxMsgsPerSubject above 0",
        ),
        (json!({"denyPurge": true, "allowRollup": true}), "denyPurge and allowRollup exclude"),
        (
            json!({"preventDelete": true, "deletionPolicy": "Delete"}),
            "preventDelete: true contradicts deletionPolicy: Delete",
        ),
        (
            json!({"preventUpdate": true, "updatePolicy": "Enforce"}),
            "preventUpdate: true contradicts updatePolicy: Enforce",
        ),
        (json!({"metadata": {"headwater.sync_mode": "noWait"}}), "metadata keys starting with"),
        (json!({"metadata": {"_nats.level": "1"}}), "metadata keys starting with"),
    ] {
        let verdict = created("s", &spec);
        assert!(verdict.contains(expected), "{spec}: {verdict:?}");
    }
    let verdict = created("a.b", &json!({}));
    assert!(verdict.contains("spec.name is required when metadata.name contains a dot"), "{verdict}");
}

#[test]
fn features_that_exclude_each_other_are_rejected() {
    let excluded_by_counter = json!({
        "allowMsgTtl": true, "subjectDeleteMarkerTtl": "1s", "allowMsgSchedules": true,
        "discard": "new", "retention": "interest",
    });
    for (field, value, excluded) in [
        ("subjectDeleteMarkerTtl", json!("1s"), json!({"allowMsgTtl": false, "allowRollup": false, "denyPurge": true})),
        ("allowMsgSchedules", json!(true), json!({"allowRollup": false, "denyPurge": true, "discard": "new"})),
        ("allowMsgCounter", json!(true), excluded_by_counter),
    ] {
        for (other, setting) in excluded.as_object().unwrap() {
            let verdict = created("s", &json!({field: value, other: setting}));
            assert!(verdict.contains(&format!("{field} cannot be combined with")), "{field}, {other}: {verdict:?}");
        }
    }
}

#[test]
fn what_may_change_and_what_may_not() {
    for (old, new, expected) in [
        (json!({}), json!({"storage": "memory"}), "storage is immutable"),
        (json!({"storage": "memory"}), json!({}), "storage is immutable"),
        (json!({}), json!({"storage": "file"}), ""),
        (json!({}), json!({"name": "other"}), "spec.name is immutable"),
        (json!({"name": "other"}), json!({}), "spec.name is immutable"),
        (json!({}), json!({"name": "s"}), ""),
        (json!({}), json!({"clusterRef": {"name": "other"}}), "clusterRef.name is immutable"),
        (json!({}), json!({"clusterRef": {"name": "headwater"}}), ""),
        (json!({"denyDelete": true}), json!({}), "denyDelete cannot be taken back"),
        (json!({"denyPurge": true}), json!({"denyPurge": false}), "denyPurge cannot be taken back"),
        (json!({}), json!({"denyPurge": true, "denyDelete": true}), ""),
        (json!({}), json!({"retention": "interest", "firstSequence": 0, "allowMsgCounter": false}), ""),
        (json!({}), json!({"allowMsgTtl": true, "allowMsgSchedules": true}), ""),
        (json!({"subjectDeleteMarkerTtl": "1s"}), json!({}), ""),
        (json!({}), json!({"retention": "workqueue"}), "retention cannot change to or from workqueue"),
        (json!({"retention": "workqueue"}), json!({}), "retention cannot change to or from workqueue"),
        (json!({"firstSequence": 5}), json!({}), "firstSequence is immutable"),
        (json!({}), json!({"allowMsgCounter": true}), "allowMsgCounter is immutable"),
        (json!({"allowMsgTtl": true}), json!({"allowMsgTtl": false}), "allowMsgTtl cannot be turned off"),
        (json!({"allowMsgSchedules": true}), json!({}), "allowMsgSchedules cannot be turned off"),
        (
            json!({"allowAsyncFlush": true, "syncMode": "always"}),
            json!({"allowAsyncFlush": false, "syncMode": "noWait"}),
            "",
        ),
    ] {
        let verdict = changed(&old, &new);
        if expected.is_empty() {
            assert_eq!(verdict, "", "{old} to {new}");
        } else {
            assert!(verdict.contains(expected), "{old} to {new}: {verdict:?}");
        }
    }
}

/// What the rules say of a cluster that is created, or changed from `old`.
fn cluster(spec: &Value, old: Option<&Value>) -> String {
    named_cluster("headwater", spec, old)
}

fn named_cluster(name: &str, spec: &Value, old: Option<&Value>) -> String {
    let object = |spec: &Value| {
        let object = json!({
            "apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster",
            "metadata": {"name": name}, "spec": spec,
        });
        let typed: StreamCluster = serde_json::from_value(object).unwrap();
        serde_json::to_value(typed).unwrap()
    };
    verdict(&crd::cluster(), &object(spec), old.map(object).as_ref())
}

fn external() -> Value {
    json!({"external": {"clientURL": "nats://a:4222", "adminURLs": ["http://a:8222"]}})
}

#[test]
fn clusters_that_may_be_created() {
    for spec in [
        json!({}),
        external(),
        json!({"replicas": 5, "storage": {"size": "1Ti", "storageClassName": "fast"}, "podLabels": {"team": "shop"}}),
        json!({"rollout": {"recoveryTimeout": "1h30m", "leaderTransferTimeout": "5s"}, "config": {"maxPayload": "8Mi"}}),
        json!({"config": {"maxPayload": 1_048_576}}),
        json!({"config": {"maxPayload": "64Mi"}}),
        json!({"config": {"maxPayload": "64Mi", "formatLevel": 4}}),
        json!({"config": {"maxPayload": "32Mi", "formatLevel": 3}}),
        json!({"security": {"peerTLS": {"enabled": false}, "adminTLS": {"secretName": "a"}, "certificateDuration": "1h"}}),
        json!({"config": {"maxRoundTrip": "500ms"}}),
        json!({"config": {"scrubEvery": "1s", "scrubRate": 0, "minFreeSpace": "1.5Gi"}}),
    ] {
        assert_eq!(cluster(&spec, None), "", "{spec}");
    }
}

#[test]
fn clusters_that_are_refused_with_a_message_that_names_the_field() {
    let mut both = external();
    both["image"] = json!("headwater:1");
    for (spec, expected) in [
        (both, "external excludes every other field"),
        (json!({"external": external()["external"], "security": {}}), "external excludes every other field"),
        (json!({"security": {"peerTLS": {"enabled": false, "secretName": "a"}}}), "secretName cannot be set"),
        (json!({"security": {"adminTLS": {"enabled": false, "secretName": "a"}}}), "secretName cannot be set"),
        (json!({"security": {"certificateDuration": "1000d"}}), "certificateDuration must be from"),
        (json!({"replicas": 2}), "replicas must be 1, 3, 5, 7 or 9"),
        (json!({"replicas": 8}), "replicas must be 1, 3, 5, 7 or 9"),
        (json!({"rollout": {"window": {"start": "02:00", "duration": "59s"}}}), "between 1m and 168h"),
        (json!({"rollout": {"window": {"start": "02:00", "duration": "169h"}}}), "between 1m and 168h"),
        (json!({"podServices": {"advertise": "nats.example.com:4222"}}), "needs {pod} or {ordinal}"),
        (json!({"podServices": {"advertise": "{pod}.example.com"}}), "must be HOST:PORT"),
        (json!({"podServices": {"advertise": "{pod}.{zone}.example.com:4222"}}), "only placeholders are"),
        (json!({"external": external()["external"], "stopped": true}), "external excludes every other field"),
        (json!({"external": external()["external"], "podServices": {}}), "external excludes every other field"),
        (json!({"podLabels": {"app.kubernetes.io/name": "x"}}), "podLabels starting with headwater.dev/ or"),
        (json!({"podAnnotations": {"headwater.dev/x": "x"}}), "podAnnotations starting with headwater.dev/"),
        (json!({"rollout": {"recoveryTimeout": "1s"}}), "recoveryTimeout must be between 10s and 168h"),
        (json!({"config": {"maxPayload": 67_108_865}}), "config.maxPayload is a number of bytes from 1 to 64Mi"),
        (json!({"config": {"maxPayload": "33Mi", "formatLevel": 3}}), "above 32Mi needs format level 4"),
        (json!({"config": {"maxRoundTrip": "199ms"}}), "from 200ms to 500ms"),
        (json!({"config": {"maxRoundTrip": "501ms"}}), "from 200ms to 500ms"),
        (json!({"config": {"scrubEvery": "0s"}}), "config.scrubEvery must be at least 1s"),
        (json!({"config": {"scrubEvery": "999ms"}}), "config.scrubEvery must be at least 1s"),
        (json!({"config": {"scrubRate": "100m"}}), "config.scrubRate is a number of bytes"),
        (json!({"config": {"minFreeSpace": -1}}), "config.minFreeSpace is a number of bytes"),
        (json!({"rollout": {"canaryDuration": "169h"}}), "canaryDuration must be at most 168h"),
        (json!({"rollout": {"leaderTransferTimeout": "2h"}}), "leaderTransferTimeout must be between 1s and 1h"),
    ] {
        let verdict = cluster(&spec, None);
        assert!(verdict.contains(expected), "{spec}: {verdict:?}");
    }
    assert_eq!(named_cluster("a.b", &external(), None), "");
    for name in ["a.b", &"a".repeat(51)] {
        let verdict = named_cluster(name, &json!({}), None);
        assert!(verdict.contains("metadata.name may have at most 50 characters and no dot"), "{name}: {verdict}");
    }
}

#[test]
fn what_may_change_of_a_cluster_and_what_may_not() {
    let size = |size: &str| json!({"storage": {"size": size}});
    let class = |class: &str| json!({"storage": {"storageClassName": class}});
    let wal = |wal: Value| json!({"storage": {"wal": wal}});
    for (old, new, expected) in [
        (json!({}), size("10Gi"), ""),
        (json!({}), size("9Gi"), ""),
        (size("20Gi"), json!({}), ""),
        (json!({"replicas": 7}), json!({"replicas": 9, "podServices": {"advertise": "example.com:3042{ordinal}"}}), ""),
        (size("1000Mi"), size("1Gi"), ""),
        (json!({}), class("fast"), "storageClassName is immutable"),
        (class("fast"), json!({}), "storageClassName is immutable"),
        (wal(json!({})), wal(json!({"size": "20Gi"})), ""),
        (json!({}), wal(json!({})), ""),
        (wal(json!({})), size("10Gi"), "storage.wal can be removed only while"),
        (wal(json!({})), wal(json!({"storageClassName": "fast"})), "storage.wal.storageClassName is immutable"),
        (json!({}), external(), "external can neither be added nor removed"),
        (external(), json!({}), "external can neither be added nor removed"),
        (json!({"replicas": 5}), json!({"replicas": 3, "image": "headwater:2"}), ""),
    ] {
        let verdict = cluster(&new, Some(&old));
        if expected.is_empty() {
            assert_eq!(verdict, "", "{old} to {new}");
        } else {
            assert!(verdict.contains(expected), "{old} to {new}: {verdict:?}");
        }
    }
}

#[test]
fn a_wal_volume_may_be_removed_only_before_it_holds_a_wal() {
    let object = |storage: Value, stage: &str| {
        let status = json!({"rollout": {"revision": "r", "walVolume": stage}});
        json!({"metadata": {"name": "hw"}, "spec": {"storage": storage}, "status": status})
    };
    let removal = |stage| verdict(&crd::cluster(), &object(json!({}), stage), Some(&object(json!({"wal": {}}), stage)));
    assert_eq!(removal("Mounting"), "");
    assert!(removal("Moving").contains("storage.wal can be removed only while"));
}

/// Each rule above is one that the schema has: a rule without a test would go unnoticed.
#[test]
fn the_number_of_rules_is_the_number_tested() {
    fn count(value: &Value) -> usize {
        match value {
            Value::Object(map) => map
                .iter()
                .map(|(key, value)| match value {
                    Value::Array(rules) if key == "x-kubernetes-validations" => rules.len(),
                    other => count(other),
                })
                .sum(),
            Value::Array(items) => items.iter().map(count).sum(),
            _ => 0,
        }
    }
    assert_eq!(count(&schema(&crd::stream())), 47);
    assert_eq!(count(&schema(&crd::cluster())), 41);
}

fn object(spec: &str) -> Value {
    let text = format!("{{metadata: {{name: x}}, spec: {{clusterRef: {{name: c}}, streamName: S, {spec}}}}}");
    serde_yaml::from_str(&text).unwrap()
}

/// Checks changes of a spec. An empty message means that the change is accepted.
fn check_changes(crd: &CustomResourceDefinition, changes: &[(&str, &str, &str)]) {
    for (old, new, message) in changes {
        let found = verdict(crd, &object(new), Some(&object(old)));
        assert!(found.contains(message) && found.is_empty() == message.is_empty(), "{old} to {new}: {found}");
    }
}

#[test]
fn no_kind_changes_its_account() {
    for crd in [crd::stream(), crd::consumer(), crd::key_value(), crd::object_store(), crd::user()] {
        let refused = "account is immutable";
        check_changes(&crd, &[("", "account: $G", ""), ("", "account: a", refused), ("account: a", "", refused)]);
    }
}

#[test]
fn only_some_kinds_name_a_namespace_and_none_changes_it() {
    let naming = |namespace: &str| {
        let mut object = object("");
        object["spec"]["clusterRef"]["namespace"] = namespace.into();
        object
    };
    for crd in [crd::stream(), crd::consumer(), crd::key_value(), crd::object_store(), crd::user()] {
        assert_eq!(verdict(&crd, &naming("a"), Some(&naming("a"))), "");
        for (old, new) in [(naming("a"), naming("b")), (object(""), naming("a")), (naming("a"), object(""))] {
            assert!(verdict(&crd, &new, Some(&old)).contains("clusterRef.namespace is immutable"), "{old} to {new}");
        }
    }
    for crd in [crd::account(), crd::backup(), crd::restore()] {
        assert!(verdict(&crd, &naming("a"), None).contains("clusterRef.namespace is not allowed"));
    }
}

#[test]
fn an_allowed_namespace_has_an_account_of_its_own() {
    let changes = [
        ("", "security: {tokenForReads: true}, allowedNamespaces: [{name: a, account: A}, {name: b, account: B}]", ""),
        ("", "allowedNamespaces: [{name: a, account: A}]", "needs security.tokenForReads"),
        ("external: {}", "external: {}, allowedNamespaces: [{name: a, account: A}]", ""),
        (
            "",
            "security: {tokenForReads: true}, allowedNamespaces: [{name: a, account: A}, {name: b, account: A}]",
            "cannot share an account",
        ),
        ("", "security: {tokenForReads: true}, allowedNamespaces: [{name: a, account: $G}]", "an account of its own"),
        ("", "security: {tokenForReads: true}, allowedNamespaces: [{name: a, account: $SYS}]", "an account of its own"),
    ];
    check_changes(&crd::cluster(), &changes);
}

#[test]
fn a_floor_can_be_met_and_enforced() {
    let changes = [
        ("", "streamPolicy: {enforce: true, minReplicas: 3}", ""),
        ("", "streamPolicy: {enforce: true}", "needs minSyncMode or minReplicas"),
        ("", "streamPolicy: {minReplicas: 5}", "exceeds replicas"),
        ("", "replicas: 5, streamPolicy: {minReplicas: 5}", ""),
        ("external: {}", "external: {}, streamPolicy: {minReplicas: 5, enforce: false}", ""),
        ("external: {}", "external: {}, streamPolicy: {minReplicas: 3, enforce: true}", "--min-replicas"),
    ];
    check_changes(&crd::cluster(), &changes);
}

#[test]
fn rules_of_accounts_and_users() {
    let accounts = [
        ("", "name: x, jetstream: false, maxConnections: 1", ""),
        ("", "name: other", "spec.name is immutable"),
        ("", "jetstream: false, maxStreams: 1", "only maxConnections"),
    ];
    check_changes(&crd::account(), &accounts);
    let users = [
        ("", "rotation: {version: 2, keepPrevious: true}", ""),
        ("", "rotation: {version: 3, keepPrevious: true}", "one at a time"),
        ("rotation: {version: 2}", "rotation: {version: 2, keepPrevious: true}", "one at a time"),
        ("rotation: {version: 2, keepPrevious: true}", "rotation: {version: 2, keepPrevious: true}", ""),
        ("rotation: {version: 2}", "", "cannot decrease"),
        ("", "secretName: s", "secretName is immutable"),
        ("account: $SYS", "account: $SYS, grants: {publish: [s]}", "no streams"),
        ("", "permissions: {allowResponses: {max: 0}}", "max must be"),
        ("", "permissions: {allowResponses: {expires: 0s}}", "expires must be"),
    ];
    check_changes(&crd::user(), &users);
}

#[test]
fn an_open_cluster_is_not_closed_by_accident() {
    let (on, auth) = ("users: {enabled: true}", "auth: {secretName: a}");
    let changes = [
        ("", on, "set users.allowAnonymous"),
        ("", "users: {enabled: true, allowAnonymous: false}", ""),
        (on, on, ""),
        (auth, &format!("{auth}, {on}"), ""),
        (auth, &format!("{auth}, users: {{enabled: true, allowAnonymous: true}}"), "no_auth_user"),
        (auth, &format!("auth: {{secretName: x-auth-file}}, {on}"), "generates"),
        ("external: {}", "external: {}, users: {enabled: false}", "external excludes"),
    ];
    check_changes(&crd::cluster(), &changes);
}

#[test]
fn rules_of_the_websocket_port() {
    let changes = [
        ("", "websocket: {port: 9222, advertise: 'ws.example.com:443'}", ""),
        ("", "websocket: {advertise: '{pod}.example.com:3044{ordinal}'}", ""),
        ("", "websocket: {advertise: 'wss://ws.example.com:443'}", "websocket.advertise must be HOST:PORT"),
        ("", "websocket: {port: 8222}", "websocket.port cannot be"),
        ("", "websocket: {tls: {enabled: false}}", ""),
        ("", "websocket: {tls: {secretName: w, clientCertificates: true}}", ""),
        ("", "websocket: {tls: {enabled: true}}, tls: {secretName: t}", ""),
        ("", "websocket: {tls: {enabled: true}}", "has no certificate"),
        ("", "websocket: {tls: {clientCertificates: true}}", "has no certificate"),
        ("", "websocket: {tls: {enabled: false, secretName: w}}", "when enabled is false"),
        ("", "websocket: {tls: {enabled: false, clientCertificates: true}}", "when enabled is false"),
        ("", "websocket: {noAuthUser: guest}, auth: {secretName: a}", ""),
        ("", "websocket: {noAuthUser: guest}, users: {enabled: true, allowAnonymous: false}", ""),
        ("", "websocket: {noAuthUser: guest}, users: {enabled: false}", "noAuthUser needs auth"),
        ("external: {}", "external: {}, websocket: {}", "external excludes"),
    ];
    check_changes(&crd::cluster(), &changes);
}

#[test]
fn the_websocket_port_drops_client_certificates_only_when_told_to() {
    for (websocket, message) in [
        ("{}", ""),
        ("{tls: {enabled: true}}", ""),
        ("{tls: {clientCertificates: false}}", ""),
        ("{tls: {enabled: false, clientCertificates: false}}", ""),
        ("{tls: {secretName: w, clientCertificates: true}}", ""),
        ("{tls: {enabled: false}}", "set websocket.tls.clientCertificates"),
        ("{tls: {secretName: w}}", "set websocket.tls.clientCertificates"),
    ] {
        let spec = format!("tls: {{secretName: t, clientCertificates: true}}, websocket: {websocket}");
        check_changes(&crd::cluster(), &[("", spec.as_str(), message)]);
    }
}

#[test]
fn rules_of_mirrors_and_sources() {
    let shared = [
        ("mirror: {name: x, remote: east}", "subjects: [a]", ""),
        ("sources: [{name: A}]", "sources: [{name: A, filterSubject: a}, {name: B, optStartSeq: 2}]", ""),
        ("", "mirror: {name: A}, sources: [{name: B}]", "mirror cannot be combined with sources"),
        ("", "mirror: {name: A, remote: a, externalApiPrefix: $JS.a.API}", "remote cannot be"),
        ("", "sources: [{name: A, optStartSeq: 2, optStartTime: '2030-01-01T00:00:00Z'}]", "optStartTime cannot be"),
        ("", "sources: [{name: A, filterSubject: a, subjectTransforms: [{source: b}]}]", "filterSubject cannot be"),
    ];
    check_changes(&crd::stream(), &shared);
    check_changes(&crd::key_value(), &shared);
    check_changes(
        &crd::key_value(),
        &[("mirror: {name: other, subjectTransforms: []}", "", "mirror cannot be removed")],
    );
    let streams = [
        ("mirror: {name: A}, mirrorDirect: true", "subjects: [a]", ""),
        ("", "mirror: {name: A}, subjects: [a]", "a mirror has no subjects"),
        ("mirror: {name: A}", "", "then needs subjects"),
        ("", "mirrorDirect: true", "mirrorDirect needs mirror"),
        ("", "mirror: {name: A}, firstSequence: 2", "firstSequence cannot be combined"),
        ("", "mirror: {name: A}, allowMsgCounter: true", "allowMsgCounter cannot be combined with mirror"),
        ("", "sources: [{name: A}], allowMsgSchedules: true", "mirror or sources"),
    ];
    check_changes(&crd::stream(), &streams);
}

#[test]
fn rules_of_order_keys_and_dead_letters() {
    let consumers = [
        ("", "orderKey: {}, deadLetterStream: DEAD, ackPolicy: explicit, deliverPolicy: new", ""),
        ("orderKey: {}", "orderKey: {tokens: [3, 2], lookahead: 5}", ""),
        ("orderKey: {}, deadLetterStream: DEAD", "", ""),
        ("", "deadLetterStream: '', ackPolicy: none", ""),
        ("", "orderKey: {tokens: [2, 3, 2]}", "cannot repeat a position"),
        ("", "orderKey: {}, ackPolicy: all", "orderKey needs"),
        ("", "orderKey: {}, deliverPolicy: lastPerSubject", "orderKey needs"),
        ("", "deadLetterStream: DEAD, ackPolicy: none", "deadLetterStream needs"),
        ("", "deadLetterStream: DEAD, deliverPolicy: lastPerSubject", "deadLetterStream needs"),
        ("", "deadLetterStream: S", "own stream"),
    ];
    check_changes(&crd::consumer(), &consumers);
    let counter = "allowMsgCounter: true";
    let streams = [
        ("", "deadLettersFrom: [A, B], deadLetterMaxHeldBytes: 1Ki, linearizableReads: true", ""),
        ("", "deadLetterMaxHeldBytes: 64Mi", ""),
        ("", "deadLetterMaxHeldBytes: 0", ""),
        ("", "deadLettersFrom: [], mirror: {name: A}", ""),
        ("name: other", "name: other, deadLettersFrom: [x]", ""),
        ("", "deadLettersFrom: [A, x]", "cannot list the stream itself"),
        ("name: other", "name: other, deadLettersFrom: [other]", "cannot list the stream itself"),
        ("", "deadLettersFrom: [A], mirror: {name: B}", "deadLettersFrom cannot be combined"),
        (counter, &format!("{counter}, deadLettersFrom: [A]"), "deadLettersFrom cannot be combined"),
        ("", "deadLetterMaxHeldBytes: 1023", "between 1Ki and 64Mi"),
        ("", "deadLetterMaxHeldBytes: 65Mi", "between 1Ki and 64Mi"),
    ];
    check_changes(&crd::stream(), &streams);
}

#[test]
fn rules_of_backups_and_restores() {
    let shared = [
        ("storage: {s3: {secretName: a}}", "storage: {s3: {secretName: a}}", ""),
        ("storage: {s3: {webIdentity: {}}}", "storage: {s3: {webIdentity: {}}}", ""),
        ("storage: {s3: {podIdentity: {}}}", "storage: {s3: {podIdentity: {}}}", ""),
        ("", "storage: {s3: {bucket: abc}}", "exactly one of secretName"),
        ("", "storage: {s3: {secretName: a, podIdentity: {}}}", "exactly one of secretName"),
        ("", "storage: {s3: {webIdentity: {}, podIdentity: {}}}", "exactly one of secretName"),
        ("", "streams: [A]", "immutable"),
        ("", "storage: {}", "exactly one of s3"),
        ("", "storage: {s3: {}, persistentVolumeClaim: {}}", "exactly one of s3"),
        ("", "streams: [A], accounts: [a]", "cannot be combined"),
    ];
    check_changes(&crd::backup(), &shared);
    check_changes(&crd::restore(), &shared);
    let backups = [
        ("schedule: a", "schedule: b, suspend: true, retention: {keepLast: 1}", ""),
        ("schedule: a", "", "cannot be removed"),
        ("schedule: a", "schedule: a, retention: {}", "retention needs"),
        ("", "suspend: true", "need a schedule"),
    ];
    check_changes(&crd::backup(), &backups);
    check_changes(&crd::restore(), &[("", "ifBackupExists: true, backupID: a", "a backup that is named must exist")]);
    let renamed = "streams: [A], newName: B";
    check_changes(&crd::restore(), &[(renamed, renamed, ""), ("", "newName: B", "exactly one entry")]);
}
