//! The operator's own metrics. Labels come from closed sets, except for the names of scheduled Backups.

use std::fmt::Write as _;
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use crate::kubernetes::served;
use crate::telemetry::census::Census;

/// A closed set of label values, each spelled once.
macro_rules! label_values {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
        pub(crate) enum $name { $($(#[$vdoc])* $variant),+ }

        impl EncodeLabelValue for $name {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
                encoder.write_str(match self { $(Self::$variant => $text),+ })
            }
        }
    };
}

label_values! {
    /// Which controller.
    Kind {
        Stream = "stream",
        StreamCluster = "streamcluster",
        Consumer = "consumer",
        KeyValue = "keyvalue",
        ObjectStore = "objectstore",
        Account = "account",
        User = "user",
        Backup = "backup",
        Restore = "restore",
    }
}

label_values! {
    /// How one reconcile ended.
    Outcome {
        /// Everything as desired.
        Settled = "settled",
        /// A step was taken, or a change is in progress.
        Progressing = "progressing",
        /// Waiting for something outside, with the reason in status.
        Blocked = "blocked",
        /// An administrator must act.
        Stalled = "stalled",
        /// The Kubernetes API refused or did not answer.
        Error = "error",
    }
}

label_values! {
    /// A call to a node's admin API.
    NodeCall {
        Observe = "observe",
        Fence = "fence",
        PutStream = "put_stream",
        DeleteStream = "delete_stream",
        PauseStream = "pause_stream",
        AcceptLoss = "accept_loss",
        GetConsumer = "get_consumer",
        ListConsumers = "list_consumers",
        ChangeConsumer = "change_consumer",
        DurabilityStep = "durability_step",
        Leadership = "leadership",
        Maintenance = "maintenance",
        Membership = "membership",
    }
}

label_values! {
    /// Whether a call or step succeeded.
    Answered { Yes = "yes", No = "no" }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReconcileLabels {
    kind: Kind,
    outcome: Outcome,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KindLabel {
    kind: Kind,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CrdLabel {
    crd: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct NodeCallLabels {
    call: NodeCall,
    ok: Answered,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StepLabels {
    kind: Kind,
    /// One of the planner's names for steps.
    step: &'static str,
    taken: Answered,
}

/// The planner's names for its steps. Each is counted from zero, so that the first one shows as an increase.
const STEPS: [(Kind, &[&str]); 5] = [
    (Kind::Stream, STREAM_STEPS),
    (Kind::KeyValue, STREAM_STEPS),
    (Kind::ObjectStore, STREAM_STEPS),
    (Kind::Consumer, &["CreateConsumer", "UpdateConsumer", "Adopt", "DeleteConsumer"]),
    (
        Kind::StreamCluster,
        &["Grant", "TransferLeaders", "Evict", "DeleteBroken", "Grow", "Stay", "Leave", "Shrink", "Forget"],
    ),
];

const STREAM_STEPS: &[&str] = &[
    "CreateStream",
    "UpdateStream",
    "Adopt",
    "ProposeDurability",
    "GrantDurability",
    "TransferLeadership",
    "DeleteStream",
];

/// All metrics of the process.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    /// The gauges derived from the watched objects.
    pub(crate) census: Census,
    steps: Family<StepLabels, Counter>,
    reconciles: Family<ReconcileLabels, Counter>,
    reconcile_seconds: Family<KindLabel, Histogram>,
    status_writes: Family<KindLabel, Counter>,
    node_calls: Family<NodeCallLabels, Counter>,
    crd_missing: Family<CrdLabel, Gauge>,
    leader: Gauge,
    lease_transitions: Gauge,
}

/// 5 ms to 20 s: a reconcile's own deadline is 30 s.
fn seconds() -> Histogram {
    Histogram::new([0.005, 0.02, 0.08, 0.3, 1.25, 5.0, 20.0])
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let mut registry = Registry::with_prefix("headwater_operator");
        let reconciles = Family::<ReconcileLabels, Counter>::default();
        registry.register("reconciles", "Reconciles by kind and outcome", reconciles.clone());
        let reconcile_seconds = Family::<KindLabel, Histogram>::new_with_constructor(seconds);
        registry.register_with_unit(
            "reconcile_duration",
            "Duration of a reconcile",
            Unit::Seconds,
            reconcile_seconds.clone(),
        );
        let status_writes = Family::<KindLabel, Counter>::default();
        registry.register("status_writes", "Writes of an object's status", status_writes.clone());
        let node_calls = Family::<NodeCallLabels, Counter>::default();
        registry.register("node_calls", "Calls to nodes' admin API", node_calls.clone());
        let steps = Family::<StepLabels, Counter>::default();
        registry.register("steps", "Planned steps, by whether they were taken", steps.clone());
        for (kind, names) in STEPS {
            for (step, taken) in names.iter().flat_map(|step| [(*step, Answered::Yes), (*step, Answered::No)]) {
                drop(steps.get_or_create(&StepLabels { kind, step, taken }));
            }
        }
        let census = Census::default();
        census.register(&mut registry);
        let crd_missing = Family::<CrdLabel, Gauge>::default();
        registry.register("crd_missing", "1 while this CRD is not installed", crd_missing.clone());
        let leader = Gauge::default();
        registry.register("leader", "1 while this process holds the lease", leader.clone());
        let lease_transitions = Gauge::default();
        registry.register(
            "lease_transitions",
            "Transition count of the Lease when this process acquired it",
            lease_transitions.clone(),
        );
        Self {
            registry,
            census,
            steps,
            reconciles,
            reconcile_seconds,
            status_writes,
            node_calls,
            crd_missing,
            leader,
            lease_transitions,
        }
    }

    pub(crate) fn reconciled(&self, kind: Kind, outcome: Outcome, took: Duration) {
        self.reconciles.get_or_create(&ReconcileLabels { kind, outcome }).inc();
        self.reconcile_seconds.get_or_create(&KindLabel { kind }).observe(took.as_secs_f64());
    }

    pub(crate) fn status_written(&self, kind: Kind) {
        self.status_writes.get_or_create(&KindLabel { kind }).inc();
    }

    pub(crate) fn node_called(&self, call: NodeCall, ok: bool) {
        let ok = if ok { Answered::Yes } else { Answered::No };
        self.node_calls.get_or_create(&NodeCallLabels { call, ok }).inc();
    }

    /// Counts a step that was taken, or refused.
    pub(crate) fn step(&self, kind: Kind, step: &'static str, taken: bool) {
        let taken = if taken { Answered::Yes } else { Answered::No };
        self.steps.get_or_create(&StepLabels { kind, step, taken }).inc();
    }

    pub(crate) fn leading(&self, transitions: i32) {
        self.leader.set(1);
        self.lease_transitions.set(i64::from(transitions));
    }

    pub(crate) fn stopped_leading(&self) {
        self.leader.set(0);
    }

    /// OpenMetrics text.
    ///
    /// # Errors
    /// Only if a metric cannot be formatted.
    pub(crate) fn text(&self) -> Result<String, std::fmt::Error> {
        self.census.refresh();
        let missing = served::missing();
        for crd in served::all() {
            self.crd_missing.get_or_create(&CrdLabel { crd }).set(i64::from(missing.iter().any(|name| name == crd)));
        }
        let mut out = String::new();
        encode(&mut out, &self.registry)?;
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_names_every_metric_with_its_closed_labels() {
        let metrics = Metrics::new();
        metrics.reconciled(Kind::Stream, Outcome::Blocked, Duration::from_millis(3));
        metrics.status_written(Kind::StreamCluster);
        metrics.node_called(NodeCall::PutStream, false);
        metrics.step(Kind::StreamCluster, "Evict", true);
        metrics.leading(7);
        let text = metrics.text().unwrap();
        for line in [
            r#"headwater_operator_reconciles_total{kind="stream",outcome="blocked"} 1"#,
            r#"headwater_operator_status_writes_total{kind="streamcluster"} 1"#,
            r#"headwater_operator_node_calls_total{call="put_stream",ok="no"} 1"#,
            r#"headwater_operator_steps_total{kind="streamcluster",step="Evict",taken="yes"} 1"#,
            r#"headwater_operator_pods{state="ready"} 0"#,
            "headwater_operator_leader 1",
            "headwater_operator_lease_transitions 7",
        ] {
            assert!(text.contains(line), "{line} not in\n{text}");
        }
    }
}
