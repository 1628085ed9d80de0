use super::{Converted, File, Options, Remark};

fn convert(text: &str, options: &Options) -> Converted {
    super::convert(&[File { name: "a.yaml".to_owned(), content: Ok(text.into()) }], options)
}

/// The errors if there are any, and otherwise the output and the warnings.
fn run(text: &str, accept_loss: bool) -> String {
    let options = Options { cluster: "headwater".to_owned(), accept_loss };
    let lines = |remarks: &[Remark]| remarks.iter().map(|remark| format!("{remark}\n")).collect::<String>();
    let converted = convert(text, &options);
    match converted.errors.as_slice() {
        [] => format!("{}======\n{}", converted.yaml, lines(&converted.warnings)),
        errors => format!("ERRORS\n{}", lines(errors)),
    }
}

#[test]
fn a_plain_stream_keeps_its_fields_and_says_what_deletion_does() {
    let text = "
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata:
  name: orders
  labels: {team: shop}
spec:
  name: ORDERS
  subjects: [orders.>]
  storage: file
  replicas: 3
  maxAge: 720h
  allowDirect: true
---
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {name: audit, namespace: shop}
spec:
  name: AUDIT
  subjects: ['audit.*']
  storage: file
  preventDelete: true
  preventUpdate: true
  account: tenant-a
  maxMsgsPerSubject: 0
";
    insta::assert_snapshot!(run(text, false), @r"
    apiVersion: headwater.dev/v1alpha1
    kind: Stream
    metadata:
      name: orders
      labels:
        team: shop
    spec:
      clusterRef:
        name: headwater
      name: ORDERS
      subjects:
      - orders.>
      storage: file
      replicas: 3
      maxAge: 720h
      allowDirect: true
      deletionPolicy: Delete
    ---
    # spec.account: left out: NACK's Account is a connection; set spec.account unless this belongs in $G
    apiVersion: headwater.dev/v1alpha1
    kind: Stream
    metadata:
      name: audit
      namespace: shop
    spec:
      clusterRef:
        name: headwater
      name: AUDIT
      subjects:
      - audit.*
      storage: file
      deletionPolicy: Retain
      updatePolicy: CreateOnly
      maxMsgsPerSubject: 0
    ======
    a.yaml, document 2 (Stream shop/audit), spec.account: left out: NACK's Account is a connection; set spec.account unless this belongs in $G
    ");
}

#[test]
fn what_kubectl_get_prints_is_read_without_what_servers_added() {
    let text = r#"
apiVersion: v1
kind: List
items:
- apiVersion: jetstream.nats.io/v1beta2
  kind: Stream
  metadata:
    annotations:
      kubectl.kubernetes.io/last-applied-configuration: '{"a":1}'
      stream.nats.io/state: '{"config":{}}'
    creationTimestamp: "2026-01-01T00:00:00Z"
    finalizers: [stream.nats.io/finalizer]
    generation: 1
    name: clicks
    namespace: web
    resourceVersion: "12"
    uid: 1b0
  spec:
    allowDirect: false
    compression: ""
    creds: ""
    discard: old
    duplicateWindow: ""
    firstSequence: 0
    maxAge: ""
    maxBytes: -1
    maxConsumers: -1
    maxMsgSize: -1
    maxMsgs: -1
    name: CLICKS
    nkey: ""
    noAck: false
    replicas: 1
    retention: limits
    servers: []
    subjects: [clicks]
  status: {observedGeneration: 1}
- apiVersion: jetstream.nats.io/v1beta2
  kind: Consumer
  metadata: {name: reader, namespace: web}
  spec: {streamName: CLICKS, durableName: reader}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: other}
"#;
    insta::assert_snapshot!(run(text, false), @r"
    # spec.storage: was not set, so it keeps the NACK default, memory; by default, Headwater keeps both kinds in files
    apiVersion: headwater.dev/v1alpha1
    kind: Stream
    metadata:
      name: clicks
      namespace: web
    spec:
      clusterRef:
        name: headwater
      allowDirect: false
      discard: old
      maxBytes: -1
      maxMsgSize: -1
      maxMsgs: -1
      name: CLICKS
      replicas: 1
      retention: limits
      subjects:
      - clicks
      storage: memory
      deletionPolicy: Delete
    ---
    # spec.ackPolicy: was not set, so it keeps the NACK default, none; the default here is explicit
    apiVersion: headwater.dev/v1alpha1
    kind: Consumer
    metadata:
      name: reader
      namespace: web
    spec:
      clusterRef:
        name: headwater
      streamName: CLICKS
      durableName: reader
      ackPolicy: none
      deletionPolicy: Delete
    ======
    a.yaml, document 1, item 1 (Stream web/clicks), spec.storage: was not set, so it keeps the NACK default, memory; by default, Headwater keeps both kinds in files
    a.yaml, document 1, item 2 (Consumer web/reader), spec.ackPolicy: was not set, so it keeps the NACK default, none; the default here is explicit
    a.yaml, document 1, item 3 (ConfigMap other): left out: it is not NACK's
    ");
}

const LOSSY: &str = "
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {name: jobs}
spec:
  name: JOBS
  subjects: [jobs]
  storage: file
  sources: [{name: OTHER, externalApiPrefix: imported}]
  compression: s2
  placement: {tags: [ssd]}
  persistMode: async
  noAck: true
  servers: ['nats://nats:4222']
";

#[test]
fn a_lossy_conversion_is_an_error_unless_accepted() {
    insta::assert_snapshot!(run(LOSSY, false), @r"
    ERRORS
    a.yaml, document 1 (Stream jobs), spec.sources[0]: has no counterpart: accounts import nothing; use a remote; --accept-loss converts the rest (line 9)
    ");
    insta::assert_snapshot!(run(LOSSY, true), @r"
    # spec.sources[0]: left out: accounts import nothing; use a remote
    # spec.compression: left out: it has no effect; payloads of 1 KiB to 1 MiB are compressed if that saves space
    # spec.persistMode: is syncMode: noWait here: acknowledged before it is written
    # spec.noAck: left out: set it with a NATS client, such as `nats stream edit`, once the stream exists; the operator leaves it alone
    # spec.servers: left out: the StreamCluster says where the stream is kept
    apiVersion: headwater.dev/v1alpha1
    kind: Stream
    metadata:
      name: jobs
    spec:
      clusterRef:
        name: headwater
      name: JOBS
      subjects:
      - jobs
      storage: file
      placement:
        tags:
        - ssd
      syncMode: noWait
      deletionPolicy: Delete
    ======
    a.yaml, document 1 (Stream jobs), spec.sources[0]: left out: accounts import nothing; use a remote
    a.yaml, document 1 (Stream jobs), spec.compression: left out: it has no effect; payloads of 1 KiB to 1 MiB are compressed if that saves space
    a.yaml, document 1 (Stream jobs), spec.persistMode: is syncMode: noWait here: acknowledged before it is written
    a.yaml, document 1 (Stream jobs), spec.noAck: left out: set it with a NATS client, such as `nats stream edit`, once the stream exists; the operator leaves it alone
    a.yaml, document 1 (Stream jobs), spec.servers: left out: the StreamCluster says where the stream is kept
    ");
}

#[test]
fn every_mistake_is_named_with_its_document_and_field() {
    let text = "
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {name: a}
spec: {storage: file, maxAge: 1w, replicas: three, maxMsg: 5}
---
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {namespace: shop}
spec: {name: 'b.c', storage: disk}
---
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {name: c}
---
apiVersion: jetstream.nats.io/v1beta2
kind: Stream
metadata: {name: d}
spec: {storage: file, maxAge: 1w, replicas: 9}
---
{ not: [closed
";
    insta::assert_snapshot!(run(text, false), @r#"
    ERRORS
    a.yaml, document 1 (Stream a), spec.replicas: must be a whole number, not "three" (line 5)
    a.yaml, document 1 (Stream a), spec.maxMsg: is not a field of NACK's Stream; correct or remove it (line 5)
    a.yaml, document 2 (Stream without a name), metadata.name: is missing
    a.yaml, document 2 (Stream without a name), spec.storage: must be one of file, memory, not "disk" (line 10)
    a.yaml, document 3 (Stream c), spec: is missing
    a.yaml, document 4 (Stream d), spec.replicas: must be between 1 and 5 (line 19)
    a.yaml, document 4 (Stream d), spec.maxAge: "1w" has an unknown unit; the units are ns, us, ms, s, m, h and d (a day is 24h) (line 19)
    a.yaml, document 5: is not YAML: did not find expected ',' or ']' at line 22 column 1, while parsing a flow sequence at line 21 column 8
    "#);
    insta::assert_snapshot!(run("# nothing\n", false), @r"
    ERRORS
    the input: has no Stream, Consumer, KeyValue or ObjectStore of jetstream.nats.io
    ");
    insta::assert_snapshot!(run("kind: Pod\nmetadata: {name: p}\n", false), @r"
    ERRORS
    the input: has no Stream, Consumer, KeyValue or ObjectStore of jetstream.nats.io
    ");
}

fn run_spec(spec: &str) -> String {
    let head = "apiVersion: jetstream.nats.io/v1beta2\nkind: Stream\nmetadata: {name: jobs}";
    run(&format!("{head}\nspec: {{storage: file, {spec}}}"), false)
}

#[test]
fn optional_features_are_carried_over() {
    let spec = "retention: workqueue, firstSequence: 1000, allowMsgTtl: true, subjectDeleteMarkerTtl: 1m, \
                allowMsgSchedules: true, allowMsgCounter: false, subjectTransform: {source: '', dest: 'v1.>'}, \
                republish: {source: 'v1.>', destination: 'seen.>', headers_only: true}";
    insta::assert_snapshot!(run_spec(spec), @r"
    apiVersion: headwater.dev/v1alpha1
    kind: Stream
    metadata:
      name: jobs
    spec:
      clusterRef:
        name: headwater
      storage: file
      retention: workqueue
      firstSequence: 1000
      allowMsgTtl: true
      subjectDeleteMarkerTtl: 1m
      allowMsgSchedules: true
      subjectTransform:
        dest: v1.>
      republish:
        source: v1.>
        destination: seen.>
        headersOnly: true
      deletionPolicy: Delete
    ======
    ");
    for field in ["allowMsgCounter: true", "retention: interest", "maxConsumers: 5"] {
        assert!(run_spec(field).contains(&format!("\n  {field}\n")), "{field}");
    }
}

#[test]
fn settings_that_nats_server_overrides_are_left_out() {
    for feature in ["subjectDeleteMarkerTtl: 1m", "allowMsgSchedules: true"] {
        let output = run_spec(&format!("allowRollup: false, denyPurge: true, allowMsgTtl: false, {feature}"));
        assert!(output.contains(&run_spec(feature)), "{output}");
        assert!(output.contains("# spec.allowRollup: left out") && output.contains("# spec.denyPurge: left out"));
    }
}

#[test]
fn mistakes_in_subject_mappings_name_the_field() {
    for (spec, expected) in [
        ("republish: {dest: seen}", "spec.republish.dest: is not a field of NACK's Stream"),
        ("republish: seen", "spec.republish: must be a mapping"),
        ("subjectTransform: {source: jobs}", "spec.subjectTransform.dest: is required"),
    ] {
        let output = run_spec(spec);
        assert!(output.starts_with("ERRORS") && output.contains(expected), "{output}");
    }
}

fn nack(kind: &str, spec: &str) -> String {
    format!("---\napiVersion: jetstream.nats.io/v1beta2\nkind: {kind}\nmetadata: {{name: x}}\nspec: {{{spec}}}\n")
}

#[test]
fn consumers_and_buckets_keep_their_meaning() {
    for (kind, theirs, ours) in [
        ("KeyValue", "bucket: B, history: 0, limitMarkerTtl: 90000000000", "bucket: B, limitMarkerTtl: 1m30s"),
        ("KeyValue", "history: 5, placement: {cluster: c, tags: [a]}", "history: 5, placement: {tags: [a]}"),
        (
            "KeyValue",
            "mirror: {name: A, filterSubject: '', externalApiPrefix: $JS.hub.API, externalDeliverPrefix: d}",
            "mirror: {name: A, remote: hub}",
        ),
        (
            "KeyValue",
            "sources: [{name: A, optStartSeq: 4, subjectTransforms: [{source: a, dest: ''}]}]",
            "sources: [{name: A, optStartSeq: 4, subjectTransforms: [{source: a}]}]",
        ),
        ("ObjectStore", "ttl: 1h, compression: true, servers: [], preventDelete: false", "ttl: 1h"),
        ("Consumer", "streamName: S, ackWait: 1ns, optStartSeq: 7", "streamName: S, ackPolicy: none"),
        (
            "Consumer",
            "streamName: S, ackPolicy: all, ackWait: 9s, backoff: [1s], deliverGroup: g",
            "streamName: S, ackPolicy: all, backoff: [1s]",
        ),
    ] {
        let parse = |text: &str| serde_yaml::from_str::<serde_json::Value>(text).unwrap();
        let options = Options { cluster: "c".to_owned(), accept_loss: false };
        let converted = parse(&convert(&nack(kind, theirs), &options).yaml);
        assert_eq!(converted["kind"], kind);
        assert_eq!(converted["spec"], parse(&format!("{{{ours}, clusterRef: {{name: c}}, deletionPolicy: Delete}}")));
    }
}

#[test]
fn an_object_is_dropped_only_if_the_loss_is_accepted() {
    for lossy in [
        nack("Account", ""),
        nack("StreamTemplate", ""),
        nack("KeyValue", "mirror: {name: A, externalApiPrefix: imported}"),
    ] {
        let text = nack("ObjectStore", "") + &lossy;
        let (strict, lenient) = (run(&text, false), run(&text, true));
        assert!(strict.starts_with("ERRORS\na.yaml, document 2") && strict.contains("--accept-loss"), "{strict}");
        assert!(lenient.contains("kind: ObjectStore") && lenient.contains("left out"), "{lenient}");
    }
    assert!(
        run(&nack("ObjectStore", "history: 2"), true).contains("spec.history: is not a field of NACK's ObjectStore")
    );
}

/// The names of the objects that are printed and of those that are left out with a warning, and the number of errors.
fn outcome(objects: &[(&str, &str, &str)], accept_loss: bool) -> (String, String, usize) {
    let document =
        |(kind, name, spec): &(&str, &str, &str)| nack(kind, spec).replace("name: x", &format!("name: {name}"));
    let text: String = objects.iter().map(document).collect();
    let converted = convert(&text, &Options { cluster: "c".to_owned(), accept_loss });
    let printed: Vec<&str> = converted.objects.iter().map(|each| each["metadata"]["name"].as_str().unwrap()).collect();
    assert_eq!(converted.yaml.matches("apiVersion:").count(), printed.len());
    let left_out = converted.warnings.iter().filter(|warning| warning.field.is_empty());
    let left_out: Vec<&str> = left_out.filter_map(|each| each.place.rsplit(' ').next()?.strip_suffix(')')).collect();
    (printed.join(" "), left_out.join(" "), converted.errors.len())
}

#[test]
fn an_error_holds_back_only_its_object_and_those_that_read_it() {
    let objects = [
        ("Consumer", "of-copy", "streamName: copy"),
        ("Stream", "copy", "mirror: {name: BAD}"),
        ("Stream", "bad", "name: BAD, maxAge: 1w"),
        ("Stream", "good", "maxConsumers: 3"),
        ("Consumer", "of-good", "streamName: good"),
        ("Consumer", "of-bad", "streamName: BAD"),
        ("Consumer", "of-unmanaged", "streamName: OTHER"),
        ("Stream", "far", "mirror: {name: BAD, externalApiPrefix: $JS.hub.API}"),
        ("KeyValue", "flags", "history: 99"),
        ("KeyValue", "all", "sources: [{name: flags}]"),
        ("Account", "tenant", ""),
    ];
    assert_eq!(outcome(&objects, false), ("good of-good of-unmanaged far".into(), "copy of-bad all of-copy".into(), 3));
}

#[test]
fn a_stream_of_the_same_name_in_another_namespace_does_not_hold_back_a_consumer() {
    let objects = [
        ("Stream", "s, namespace: a", "maxAge: 1w"),
        ("Stream", "s, namespace: b", ""),
        ("Consumer", "one, namespace: a", "streamName: s"),
        ("Consumer", "two, namespace: b", "streamName: s"),
    ];
    assert_eq!(outcome(&objects, false), ("s two".into(), "a/one".into(), 1));
}

#[test]
fn a_copy_that_would_stay_empty_is_left_out_with_its_consumers() {
    let objects = [
        ("Stream", "mirror", "mirror: {name: A, externalApiPrefix: imported}"),
        ("Consumer", "reader", "streamName: mirror"),
        ("Stream", "merged", "sources: [{name: A, externalApiPrefix: imported}]"),
        ("KeyValue", "bucket", "mirror: {name: A, externalApiPrefix: imported}"),
        ("Stream", "partly", "sources: [{name: A, externalApiPrefix: imported}, {name: B}]"),
        ("Stream", "written", "subjects: [w], sources: [{name: A, externalApiPrefix: imported}]"),
    ];
    assert_eq!(outcome(&objects, true), ("partly written".into(), "mirror merged bucket reader".into(), 0));
    assert_eq!(outcome(&objects, false), (String::new(), "reader".into(), 5));
    assert_eq!(outcome(&objects[..1], true), (String::new(), "mirror".into(), 1), "nothing is left");
}

#[test]
fn a_file_that_cannot_be_read_in_full_does_not_hold_back_another() {
    let file = |name: &str, text: String| File { name: name.to_owned(), content: Ok(text.into()) };
    let files = [file("a.yaml", nack("KeyValue", "") + "---\na: ["), file("b.yaml", nack("ObjectStore", ""))];
    let converted = super::convert(&files, &Options { cluster: "c".to_owned(), accept_loss: false });
    assert_eq!((converted.objects.len(), converted.errors.len()), (1, 1));
    assert!(converted.yaml.contains("kind: ObjectStore"));
}
