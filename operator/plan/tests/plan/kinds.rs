//! Buckets and consumers. The node's own rules complete or reject each consumer configuration that is sent.

use headwater_crds::{Consumer, ConsumerStatus, KeyValue, StreamSpec};
use headwater_plan::consumer::wire::{ConsumerChange, ConsumerReport};
use headwater_plan::consumer::{self, DesiredConsumer, ObservedConsumer, status, text};
use headwater_plan::{Desired, Now};
use headwater_protocol::api::consumer::ConsumerAction;
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::{decide_consumer_change, validate_consumer_config};
use headwater_protocol::api::stream_config::StreamConfig;
use serde::de::DeserializeOwned;
use serde_json::json;

const NOW: Now = Now::from_unix_ms(1_800_000_000_000);
pub(crate) const SPECS: [&str; 16] = [
    "",
    "description: d, metadata: {a: b}, headersOnly: true, sampleFreq: 10%, replicas: 3",
    "ackWait: 1d, maxDeliver: 0, maxAckPending: -1, inactiveThreshold: 7d",
    "backoff: [1s, 1m], maxDeliver: 5",
    "filterSubject: a",
    "filterSubjects: [b, a], deliverPolicy: lastPerSubject",
    "deliverPolicy: byStartSequence, optStartSeq: 9",
    "deliverPolicy: byStartTime, optStartTime: '2026-01-01T01:00:00+01:00'",
    "ackPolicy: none, replayPolicy: original, memStorage: true",
    "maxWaiting: 3, maxRequestBatch: 4, maxRequestExpires: 5s, maxRequestMaxBytes: 1Mi",
    "deliverSubject: x, deliverGroup: g, flowControl: true, heartbeatInterval: 1s, rateLimitBps: 8",
    "priorityPolicy: pinned_client, priorityGroups: [g], pinnedTtl: 1m",
    "orderKey: {}, metadata: {a: b}",
    "orderKey: {tokens: [2, 3], lookahead: 50}, deadLetterStream: DEAD",
    "pauseUntil: '2200-01-01T00:00:00Z'",
    "pauseUntil: '2000-01-01T00:00:00Z'",
];

fn object<K: DeserializeOwned>(spec: &str) -> K {
    serde_yaml::from_str(&format!("metadata: {{name: c, namespace: n}}\nspec: {{{spec}}}")).unwrap()
}

fn desired(spec: &str) -> DesiredConsumer {
    DesiredConsumer::new(&object(&format!("streamName: S, {spec}"))).unwrap()
}

struct Server(Option<ConsumerReport>);

impl Server {
    fn with(spec: &str) -> Self {
        let mut server = Self(None);
        assert_eq!(server.reconcile(spec), "create the consumer");
        server
    }

    fn unowned(spec: &str) -> Self {
        Self(Self::with(spec).0.map(|report| ConsumerReport { owner: None, ..report }))
    }

    fn config(&self) -> Option<ConsumerConfig> {
        self.0.as_ref().map(|report| serde_json::from_value(report.config.clone()).unwrap())
    }

    /// Takes the planned step and returns it, or the waits, as text.
    fn reconcile(&mut self, spec: &str) -> String {
        let desired = desired(spec);
        let observed =
            self.0.clone().map_or(ObservedConsumer::absent(""), |found| ObservedConsumer::present("", found));
        let plan = consumer::plan(&desired, &observed, NOW);
        let Some(step) = &plan.step else { return plan.waiting.iter().map(text::waiting).collect() };
        let Some(ConsumerChange::Put(put)) = consumer::request(step, &desired, &observed, 1) else {
            panic!("{step:?}")
        };
        let limits = json!({"max_ack_pending": 77});
        let consumer_limits = serde_json::from_value(limits.clone()).unwrap();
        let stream = StreamConfig { num_replicas: 3, consumer_limits, ..StreamConfig::default() };
        let config = validate_consumer_config(serde_json::from_value(put.config).unwrap(), &stream, true).unwrap();
        decide_consumer_change(self.config().as_ref(), &config, ConsumerAction::CreateOrUpdate).unwrap();
        self.0 = Some(ConsumerReport { config: json!(config), owner: put.owner, limits, ..ConsumerReport::default() });
        text::step(step)
    }
}

#[test]
fn a_consumer_edit_converges_in_one_step_unless_the_server_would_reject_it() {
    for from in SPECS {
        for to in SPECS {
            let (mut server, wanted) = (Server::with(from), Server::with(to).config().unwrap());
            let is_possible = decide_consumer_change(server.config().as_ref(), &wanted, ConsumerAction::Update).is_ok();
            assert_eq!(server.reconcile(to).contains("cannot become"), !is_possible, "{from} to {to}");
            assert_eq!(server.reconcile(to).is_empty(), is_possible, "{from} to {to}");
        }
    }
}

#[test]
fn an_adopted_consumer_keeps_what_the_spec_omits() {
    for spec in SPECS {
        let mut server = Server::unowned(spec);
        assert_eq!(server.reconcile(""), "adopt the consumer: nothing changes", "{spec}");
        assert_eq!(server.reconcile("metadata: {k: v}"), "update the consumer: metadata.k unset → v", "{spec}");
        assert_eq!(server.reconcile(""), "", "{spec}");
    }
    let mut server = Server::unowned("filterSubjects: [a, b], backoff: [1s]");
    server.reconcile("filterSubject: c, ackWait: 5ns");
    let config = server.config().unwrap();
    assert_eq!((config.filters(), config.ack_wait), (vec!["c"], 5));
}

#[test]
fn update_policies_report_consumer_drift() {
    for spec in ["updatePolicy: CreateOnly", "updatePolicy: ObserveOnly", "preventUpdate: true"] {
        assert!(
            Server::with("maxDeliver: 2").reconcile(spec).starts_with("not corrected, by updatePolicy: maxDeliver;")
        );
    }
    assert_eq!(Server::with("maxDeliver: 2").reconcile(""), "update the consumer: maxDeliver 2 → -1");
    assert!(Server(None).reconcile("updatePolicy: ObserveOnly").contains("forbids creating"));
}

#[test]
fn old_nodes_block_a_deletion_only_if_the_consumer_has_existed() {
    for created in [None, Some(NOW.to_string())] {
        let status = Some(ConsumerStatus { created: created.clone(), ..ConsumerStatus::default() });
        let manifest = Consumer { status, ..object::<Consumer>("streamName: S, deletionPolicy: Delete") };
        let mut desired = DesiredConsumer::new(&manifest).unwrap();
        desired.object.deleting = true;
        assert_eq!(consumer::plan(&desired, &ObservedConsumer::unsupported(), NOW).is_done(), created.is_none());
        assert!(!consumer::plan(&desired, &ObservedConsumer::unreachable(String::new()), NOW).is_done());
    }
}

#[test]
fn consumer_counts_alone_are_written_rarely() {
    let with = |pending: i64| ConsumerStatus { pending: Some(pending), ..ConsumerStatus::default() };
    for (pending, seconds, is_due) in
        [(0, 9999, false), (5, 599, false), (5, 600, true), (50, 59, false), (50, 60, true)]
    {
        let new = ConsumerStatus { observed_at: Some(NOW.to_string()), ..with(pending) };
        assert_eq!(status::write_due(&with(0), &new, seconds * 1000), is_due, "{pending} after {seconds} s");
    }
}

#[test]
fn problems_name_the_fields_of_their_own_kind() {
    let bucket = Desired::from_bucket(&object::<KeyValue>("bucket: a.b, history: 0, maxValueSize: 2Gi, ttl: 1ms"));
    let consumer = DesiredConsumer::new(&object("durableName: a.b, ackWait: soon, filterSubject: a..b"));
    let fields: Vec<String> =
        [bucket.unwrap_err().0, consumer.unwrap_err().0].concat().into_iter().map(|p| p.field).collect();
    let expected = "bucket history maxValueSize ttl ackWait streamName filterSubject durableName";
    assert_eq!(fields.join(" ").replace("spec.", ""), expected);
}

#[test]
fn sizes_are_numbers_or_quantities() {
    let read = |text: &str| serde_yaml::from_str::<StreamSpec>(&format!("maxBytes: {text}")).map(|spec| spec.max_bytes);
    for (text, bytes) in
        [("-1", Some(-1)), ("7", Some(7)), ("1.5k", Some(1500)), ("10Gi", Some(10_i64 << 30)), ("", None)]
    {
        assert_eq!(read(text).unwrap(), bytes, "{text}");
    }
    for text in ["10GB", "-1Gi", "8192Pi", "0.0001k", "1.5", "9223372036854775808"] {
        assert!(read(text).unwrap_err().to_string().contains("expected a size such as"), "{text}");
    }
}
