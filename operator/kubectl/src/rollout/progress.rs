//! How far a set of objects has rolled out, and what the rest wait for.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kube_client::core::ObjectMeta;
use serde_json::{Value, json};

use headwater_crds::conditions::find;
use headwater_crds::{Condition, ConditionStatus, ConditionType, DurabilityStatus, Reason, Stream, StreamCluster};
use headwater_plan::failure::RECONCILE_FAILED;
use headwater_plan::preview::stream::durability_of;
use headwater_plan::wave::FOLLOW_HINT;
use headwater_plan::wire::Durability;
use headwater_plan::wording::wording;

use super::live::Reports;
use super::watched::Objects;
use crate::objects::{ClusterKey, account};
use crate::show::some_of;

/// The most causes of one kind in a report as text.
const CAUSES_MAX: usize = 5;
/// The message for a generation that has no status yet.
const UNSEEN: &str = "the operator has yet to see the newest spec";

/// Objects that are in the same state for the same reason.
#[derive(Debug, derive_more::Display)]
#[display("{}: {message}", some_of(names))]
pub(super) struct Cause {
    reason: String,
    /// That of the first object. The others' may differ in their numbers.
    message: String,
    names: Vec<String>,
}

/// The replicas on one pod.
#[derive(Debug, Default)]
struct Pod {
    switched: usize,
    replicas: usize,
    is_live: bool,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) total: usize,
    pub(super) done: usize,
    /// These three have the most frequent cause first.
    pub(super) stalled: Vec<Cause>,
    pub(super) waiting: Vec<Cause>,
    /// Objects that are done, although their `updatePolicy` has kept a change from being applied.
    drifted: Vec<Cause>,
    /// The clusters on which some stream's durability is not known to match its spec.
    pub(super) changing: BTreeSet<ClusterKey>,
    pods: BTreeMap<(ClusterKey, String), Pod>,
}

/// Each has a reason and a message.
enum State {
    Done,
    Drifted(String, String),
    Waiting(String, String),
    Stalled(String, String),
}

/// The conditions of an object's newest generation.
struct Current<'a> {
    generation: Option<i64>,
    conditions: &'a [Condition],
}

impl<'a> Current<'a> {
    fn of_stream(stream: &'a Stream) -> Self {
        let conditions = stream.status.as_ref().map_or(&[][..], |status| &status.conditions);
        Self { generation: stream.metadata.generation, conditions }
    }

    fn get(&self, kind: ConditionType) -> Option<&'a Condition> {
        find(self.conditions, kind).filter(|condition| condition.observed_generation == self.generation)
    }

    fn holding(&self, kind: ConditionType) -> Option<&'a Condition> {
        self.get(kind).filter(|condition| condition.status == ConditionStatus::True)
    }

    /// The state of an object that is done once it is not reconciling and all `goals` hold.
    fn state(&self, metadata: &ObjectMeta, goals: &[ConditionType]) -> State {
        let waiting = |condition: &Condition| {
            State::Waiting(condition.reason.clone(), condition.message.trim_end_matches(FOLLOW_HINT).to_owned())
        };
        if let Some(stalled) = self.holding(ConditionType::Stalled) {
            return State::Stalled(stalled.reason.clone(), stalled.message.clone());
        }
        // The other conditions may be outdated then.
        if let Some(failed) = self.conditions.iter().find(|condition| condition.r#type == RECONCILE_FAILED) {
            return waiting(failed);
        }
        if metadata.deletion_timestamp.is_some() {
            return State::Waiting(Reason::Deleting.to_string(), "the object is being deleted".to_owned());
        }
        let unseen = || State::Waiting(Reason::NotReconciled.to_string(), UNSEEN.to_owned());
        let Some(reconciling) = self.get(ConditionType::Reconciling) else { return unseen() };
        if reconciling.status != ConditionStatus::False {
            return waiting(reconciling);
        }
        let mut state = State::Done;
        for goal in goals {
            match self.get(*goal) {
                None => return unseen(),
                Some(met) if met.status == ConditionStatus::True => {}
                Some(drift) if drift.reason == Reason::DriftIgnored.as_str() => {
                    state = State::Drifted(drift.reason.clone(), drift.message.clone());
                }
                Some(_) if reconciling.reason == Reason::Paused.as_str() => return waiting(reconciling),
                Some(unmet) => return waiting(unmet),
            }
        }
        state
    }
}

fn stream_state(stream: &Stream) -> State {
    let goals = [ConditionType::ConfigSynced, ConditionType::DurabilityInSync, ConditionType::Ready];
    Current::of_stream(stream).state(&stream.metadata, &goals)
}

fn cluster_state(cluster: &StreamCluster) -> State {
    let status = cluster.status.as_ref();
    let conditions = status.map_or(&[][..], |status| &status.conditions);
    let goals: &[ConditionType] = match cluster.spec.external {
        Some(_) => &[ConditionType::Ready],
        None if cluster.spec.is_stopped() => &[],
        None => &[ConditionType::RolloutComplete, ConditionType::Ready],
    };
    let current = Current { generation: cluster.metadata.generation, conditions };
    match (current.state(&cluster.metadata, goals), status.and_then(|status| status.updated_replicas)) {
        (State::Waiting(reason, message), Some(updated)) if message != UNSEEN && !cluster.spec.is_stopped() => {
            State::Waiting(reason, format!("{updated} of {} pods are updated; {message}", cluster.spec.replicas()))
        }
        (state, _) => state,
    }
}

/// The durability that a spec asks for. An adopted stream may keep other values than the defaults, so its replicas can
/// count as switched only when its status says so.
fn wanted(stream: &Stream) -> Durability {
    durability_of(&DurabilityStatus {
        sync_mode: stream.spec.sync_mode.unwrap_or_default(),
        sync_interval: stream.spec.sync_interval.clone(),
        allow_async_flush: stream.spec.allow_async_flush.unwrap_or(true),
    })
}

/// Sorts by frequency the causes of objects, each given as its name, reason and message.
fn grouped(mut objects: Vec<(String, String, String)>) -> Vec<Cause> {
    objects.sort();
    let mut causes: BTreeMap<(String, String), Cause> = BTreeMap::new();
    for (name, reason, message) in objects {
        let cause = causes.entry((reason.clone(), wording(&message)));
        cause.or_insert_with(|| Cause { reason, message, names: Vec::new() }).names.push(name);
    }
    let mut causes: Vec<Cause> = causes.into_values().collect();
    causes.sort_by_key(|cause| Reverse(cause.names.len()));
    causes
}

impl Progress {
    /// With `everywhere`, names include their namespaces.
    pub(super) fn of(objects: &Objects, reports: &Reports, everywhere: bool) -> Self {
        let name = |metadata: &ObjectMeta, kind: &str| {
            let namespace = metadata.namespace.as_ref().filter(|_| everywhere).map(|namespace| format!("{namespace}/"));
            format!("{}{kind}{}", namespace.unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
        };
        let streams = objects.streams.iter().map(|it| (name(&it.metadata, ""), stream_state(it)));
        let clusters = objects.clusters.iter().map(|it| (name(&it.metadata, "streamcluster/"), cluster_state(it)));
        let (mut stalled, mut waiting, mut drifted) = (Vec::new(), Vec::new(), Vec::new());
        for (name, state) in streams.chain(clusters) {
            match state {
                State::Done => {}
                State::Drifted(reason, message) => drifted.push((name, reason, message)),
                State::Waiting(reason, message) => waiting.push((name, reason, message)),
                State::Stalled(reason, message) => stalled.push((name, reason, message)),
            }
        }
        let total = objects.streams.len() + objects.clusters.len();
        let mut progress = Self {
            total,
            done: total - stalled.len() - waiting.len(),
            stalled: grouped(stalled),
            waiting: grouped(waiting),
            drifted: grouped(drifted),
            ..Self::default()
        };
        objects.streams.iter().for_each(|stream| progress.count_replicas(stream, reports));
        progress.pods.retain(|(cluster, _), _| progress.changing.contains(cluster));
        progress
    }

    /// Adds a stream's replicas to their pods. A node's own report takes precedence over the status.
    fn count_replicas(&mut self, stream: &Stream, reports: &Reports) {
        let cluster = ClusterKey::of(&stream.metadata, &stream.spec.cluster_ref);
        let Some(status) = stream.status.as_ref().filter(|status| !status.replicas.is_empty()) else { return };
        // Until the configuration is applied, `DurabilityInSync` may be about the old one.
        let current = Current::of_stream(stream);
        let goals = [ConditionType::ConfigSynced, ConditionType::DurabilityInSync];
        let is_in_sync = goals.into_iter().all(|goal| current.holding(goal).is_some());
        if !is_in_sync && !matches!(stream_state(stream), State::Drifted(..)) {
            self.changing.insert(cluster.clone());
        }
        let acting =
            |durability: Durability| durability.acting(stream.spec.storage.unwrap_or_default(), status.replicas.len());
        let wanted = acting(wanted(stream));
        let on_server = (account(stream).to_owned(), status.name.clone().unwrap_or_default());
        for replica in &status.replicas {
            let live = reports.get(&cluster).and_then(|nodes| nodes.get(&replica.node)?.get(&on_server)).copied();
            let effective = live.or_else(|| replica.effective.as_ref().map(durability_of));
            let pod = self.pods.entry((cluster.clone(), replica.node.clone())).or_default();
            pod.replicas += 1;
            pod.switched += usize::from(is_in_sync || effective.map(acting) == Some(wanted));
            pod.is_live |= live.is_some();
        }
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!("{} of {} rolled out\n", self.done, self.total);
        for ((cluster, node), Pod { switched, replicas, .. }) in &self.pods {
            let is_ambiguous = self.changing.len() > 1;
            let place =
                if is_ambiguous { format!(" of {}/{}", cluster.namespace, cluster.name) } else { String::new() };
            text.push_str(&format!("  {node}{place}: {switched} of {replicas} replicas have the wanted durability\n"));
        }
        for (state, causes) in [("stalled", &self.stalled), ("waiting", &self.waiting), ("not applied", &self.drifted)]
        {
            let (shown, rest) = causes.split_at(causes.len().min(CAUSES_MAX));
            for cause in shown {
                text.push_str(&format!("  {} {state}: {cause}\n", cause.names.len()));
            }
            if !rest.is_empty() {
                let count: usize = rest.iter().map(|cause| cause.names.len()).sum();
                text.push_str(&format!("  {count} {state} for other reasons; see kubectl headwater why-blocked\n"));
            }
        }
        text
    }

    pub(super) fn json(&self) -> Value {
        let causes = |causes: &[Cause]| -> Value {
            let cause = |it: &Cause| json!({"reason": it.reason, "message": it.message, "objects": it.names});
            causes.iter().map(cause).collect()
        };
        let pods = self.pods.iter().map(|((cluster, node), pod)| {
            json!({
                "namespace": cluster.namespace, "cluster": cluster.name, "node": node,
                "switched": pod.switched, "replicas": pod.replicas, "live": pod.is_live,
            })
        });
        json!({
            "total": self.total, "done": self.done, "pods": pods.collect::<Value>(),
            "waiting": causes(&self.waiting), "stalled": causes(&self.stalled), "notApplied": causes(&self.drifted),
        })
    }
}
