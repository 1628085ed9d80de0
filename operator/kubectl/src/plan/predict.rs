//! Gathers what the operator would observe of each edited object, and asks for the forecast.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use kube_client::Error;
use kube_client::api::GetParams;
use kube_client::core::Request;
use serde::de::DeserializeOwned;
use serde_json::Value;

use headwater_crds::conditions::find;
use headwater_crds::{
    Bucket as _, ConditionStatus, ConditionType, Consumer, KeyValue, ObjectStore, Reason, Storage, Stream,
    StreamStatus, UpdatePolicy,
};
use headwater_plan::consumer::{DesiredConsumer, ObservedConsumer};
use headwater_plan::preview::access::Change;
use headwater_plan::preview::cluster::Stop;
use headwater_plan::preview::restart::{self, Running};
use headwater_plan::preview::{self, Forecast};
use headwater_plan::removal::Question;
use headwater_plan::tenancy::{hides_owner, missing_cluster};
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, Observed, StreamView, assemble, qualified_name, scale};

use super::access::Access;
use super::affected::{self, CLIENT_KINDS};
use super::clusters::{Cluster, Nodes, admitted, cluster_of, leftover_conflict};
use super::dry_run::Edit;
use super::input::{Id, Kind};
use super::report::{Action, Entry};
use super::{CONCURRENCY, Mode, fields, removals};
use crate::objects::{ClusterKey, Kubernetes};
use crate::roll;

/// The kinds that the floor applies to.
const STREAM_KINDS: [Kind; 3] = [Kind::Stream, Kind::KeyValue, Kind::ObjectStore];

pub(super) struct Predictor<'a> {
    kubernetes: &'a Kubernetes,
    edits: &'a [Edit<'a>],
    is_deletion: bool,
    clusters: BTreeMap<ClusterKey, Cluster>,
    access: BTreeMap<ClusterKey, Access>,
    /// The first object of the manifests that would manage each stream, by cluster, account and name.
    declared: BTreeMap<(ClusterKey, String, String), Desired>,
}

fn desired_stream(kind: Kind, object: &Value, cluster: &Cluster) -> Result<Desired, String> {
    let desired = match kind {
        Kind::KeyValue => Desired::from_bucket(&admitted::<KeyValue>(object, cluster)?),
        Kind::ObjectStore => Desired::from_bucket(&admitted::<ObjectStore>(object, cluster)?),
        _ => Desired::from_stream(&admitted::<Stream>(object, cluster)?),
    };
    let mut desired = desired.map_err(|problems| problems.to_string())?;
    if let Some(applied) = &cluster.applied {
        desired.follow_policy(applied);
    }
    Ok(desired)
}

fn desired_consumer(object: &Value, cluster: &Cluster) -> Result<DesiredConsumer, String> {
    let desired = DesiredConsumer::new(&admitted::<Consumer>(object, cluster)?);
    let mut desired = desired.map_err(|problems| problems.to_string())?;
    if let Some(applied) = &cluster.applied {
        desired.object.follow_policy(applied);
    }
    Ok(desired)
}

/// What a stored stream or bucket implies of the state on the nodes.
fn implied(kind: Kind, stored: Option<&Value>, cluster: &Cluster) -> Observed {
    let desired = stored.and_then(|stored| desired_stream(kind, stored, cluster).ok());
    let status = stored.and_then(|stored| serde_json::from_value::<StreamStatus>(stored["status"].clone()).ok());
    preview::stream::from_status(desired.as_ref().zip(status.as_ref()), cluster.at)
}

/// `earlier` is another object of the manifests that declares the same stream.
fn stream_forecast(
    desired: &Desired,
    earlier: Option<&Desired>,
    mut observed: Observed,
    cluster: &Cluster,
) -> Forecast {
    preview::stream::set_node_count(&mut observed, cluster.size().unwrap_or(desired.replicas()), cluster.at);
    if let Some(earlier) = earlier {
        preview::stream::create_first(earlier, &mut observed, cluster.at);
    }
    preview::stream::forecast(desired, observed, cluster.at)
}

/// Whether the stream's owner is another object, and has paused it on the nodes.
async fn is_paused_by_another(desired: &Desired, cluster: &Cluster) -> bool {
    let Ok(nodes) = &cluster.nodes else { return false };
    let mut paused = nodes.paused().await.iter();
    paused.any(|it| (&it.account, &it.name) == (&desired.account, &desired.name) && !it.owner.same(&desired.owner))
}

async fn deleted_cluster(cluster: &Cluster, entry: &mut Entry) -> Forecast {
    let forecast = cluster.stored.as_ref().map(preview::cluster::deletion).unwrap_or_default();
    if !forecast.steps.is_empty() {
        emptied(Stop::Together, cluster, entry).await;
    }
    forecast
}

async fn emptied(stop: Stop, cluster: &Cluster, entry: &mut Entry) {
    match &cluster.nodes {
        Ok(nodes) => Box::pin(removals::of_stop(stop, nodes, entry)).await,
        Err(_) => entry.notes.push("planned without the nodes, so the in-memory streams are unknown".to_owned()),
    }
}

fn without_nodes(why: &str) -> String {
    format!("planned without the nodes ({why}), so drift, adoption and other owners are not seen")
}

impl<'a> Predictor<'a> {
    /// # Errors
    /// If the API server does not answer.
    pub(super) async fn new(kubernetes: &'a Kubernetes, edits: &'a [Edit<'a>], mode: &Mode) -> anyhow::Result<Self> {
        let accepted = || edits.iter().filter_map(|edit| Some((&edit.manifest.id, edit.result.as_ref().ok()?)));
        let mut edited: BTreeMap<ClusterKey, Option<&Value>> = BTreeMap::new();
        for (id, object) in accepted() {
            let own = edited.entry(cluster_of(id, object)).or_default();
            if id.kind == Kind::StreamCluster {
                *own = Some(object);
            }
        }
        let (mut clusters, mut access) = (BTreeMap::new(), BTreeMap::new());
        for (key, object) in edited {
            let cluster = Box::pin(Cluster::load(kubernetes, &key, object)).await?;
            if !mode.delete {
                access.insert(key.clone(), Box::pin(Access::load(kubernetes, &key, &cluster, edits)).await);
            }
            clusters.insert(key, cluster);
        }
        let mut declared = BTreeMap::new();
        for (id, object) in accepted().filter(|(id, _)| STREAM_KINDS.contains(&id.kind)) {
            let key = cluster_of(id, object);
            if let Ok(desired) = desired_stream(id.kind, object, &clusters[&key])
                && desired.update != UpdatePolicy::ObserveOnly
            {
                declared.entry((key, desired.account.clone(), desired.name.clone())).or_insert(desired);
            }
        }
        Ok(Self { kubernetes, edits, is_deletion: mode.delete, clusters, access, declared })
    }

    pub(super) async fn entry(&self, edit: &Edit<'_>) -> Entry {
        let (manifest, stored) = (edit.manifest, edit.stored.as_ref());
        let mut entry = Entry::new(manifest.id.clone(), Action::Refused);
        entry.notes.clone_from(&manifest.findings);
        let object = match &edit.result {
            Ok(object) => object,
            Err(why) => return Entry { refused: Some(why.clone()), ..entry },
        };
        entry.changes = stored.map(|stored| fields::changes(stored, object)).unwrap_or_default();
        if !self.is_deletion {
            entry.kept = fields::kept(&manifest.object, object);
        }
        entry.action = match stored {
            _ if self.is_deletion => Action::Delete,
            None => Action::Create,
            Some(_) if entry.changes.is_empty() => Action::Unchanged,
            Some(_) => Action::Update,
        };
        if !edit.is_validated {
            entry.notes.push("the API server cannot validate it, because its namespace does not exist yet".to_owned());
        }
        let key = cluster_of(&manifest.id, object);
        let cluster = &self.clusters[&key];
        let (access, applied) = (self.access.get(&key), cluster.applied.as_ref());
        let obstacle = access.and_then(|access| access.obstacles.get(&manifest.id));
        let forecast = match manifest.id.kind {
            Kind::StreamCluster if self.is_deletion => Ok(Box::pin(deleted_cluster(cluster, &mut entry)).await),
            Kind::StreamCluster => Ok(Box::pin(self.cluster(&key, cluster, &mut entry)).await),
            Kind::Consumer => Box::pin(self.consumer(object, stored, &key, &mut entry)).await,
            Kind::Stream | Kind::KeyValue | Kind::ObjectStore => {
                Box::pin(self.stream(object, stored, &key, &mut entry)).await
            }
            Kind::Account => self.typed(object, stored, |change| preview::access::account(change, obstacle)),
            Kind::User => self.typed(object, stored, |change| preview::access::user(change, obstacle)),
            Kind::Backup => self.typed(object, stored, |change| preview::runs::backup(change, applied)),
            Kind::Restore => self.typed(object, stored, |change| preview::runs::restore(change, applied)),
        };
        entry.forecast = forecast.unwrap_or_else(Forecast::stalled);
        if self.is_deletion {
            // The API server alone can refuse a deletion.
            entry.notes.extend(entry.forecast.stalled.take());
            if entry.forecast.steps.is_empty() && entry.forecast.waits.is_empty() {
                entry.notes.push("only the object is deleted; nothing changes on the nodes".to_owned());
            }
            return entry;
        }
        if matches!(manifest.id.kind, Kind::Account | Kind::User) {
            entry.notes.extend(access.iter().flat_map(|access| access.notes.clone()));
        }
        if !cluster.is_known {
            entry.notes.push("the cluster's spec.streamPolicy and spec.allowedNamespaces are not checked".to_owned());
        } else if cluster.applied.is_none() && entry.forecast.stalled.is_none() {
            entry.forecast.waits.insert(0, missing_cluster(&key.name, &key.namespace));
        }
        entry
    }

    /// The forecast for a kind whose steps follow from its objects alone.
    fn typed<K: DeserializeOwned>(
        &self,
        object: &Value,
        stored: Option<&Value>,
        forecast: impl FnOnce(Change<'_, K>) -> Forecast,
    ) -> Result<Forecast, String> {
        let read = |object: &Value| K::deserialize(object).map_err(|why| why.to_string());
        let (new, old) = (read(object)?, stored.map(read).transpose()?);
        Ok(forecast(match &old {
            _ if self.is_deletion => Change::Delete(&new),
            Some(old) => Change::Update { old, new: &new },
            None => Change::Create(&new),
        }))
    }

    async fn stream(
        &self,
        object: &Value,
        stored: Option<&Value>,
        key: &ClusterKey,
        entry: &mut Entry,
    ) -> Result<Forecast, String> {
        let cluster = &self.clusters[key];
        let mut desired = desired_stream(entry.id.kind, object, cluster)?;
        let (account, name) = (&desired.account.clone(), &desired.name.clone());
        let live = match &cluster.nodes {
            Ok(nodes) => match nodes.connection.entry(&nodes.answers, account, name).await {
                StreamView::Unknown { why } => Err(why),
                view => Ok(assemble(account, name, &nodes.answers, view, cluster.at)),
            },
            Err(why) => Err(why.clone()),
        };
        let mut observed = live.unwrap_or_else(|why| {
            entry.notes.push(without_nodes(&why));
            implied(entry.id.kind, stored, cluster)
        });
        let may_live_in_memory = desired.new_config().map(Desired::storage) == Some(Storage::Memory);
        if observed.stream == StreamView::Absent && may_live_in_memory && !desired.is_created_in_memory() {
            let note = "if the nodes have HEADWATER_MEMORY_STREAMS=memory, it lives in memory, and can lose everything";
            entry.notes.push(note.to_owned());
        }
        self.resolve_owner(&desired, &mut observed.stream, Kind::Stream, key).await;
        // Only a cluster that is known says whether two namespaces share an account.
        let first = self.declared.get(&(key.clone(), account.clone(), name.clone())).filter(|_| cluster.is_known);
        let first = first.filter(|first| !first.owner.same(&desired.owner));
        let step = headwater_plan::plan(&desired, &observed, cluster.at).step;
        let question = step.as_ref().and_then(|step| Question::of_stream(&desired, step));
        Box::pin(removals::of_step(question, &mut desired, cluster, entry)).await;
        if let Some(step) = &step {
            Box::pin(removals::of_origins(step, &desired, &observed.stream, cluster, entry)).await;
            desired.paused |= step.changes_durability() && is_paused_by_another(&desired, cluster).await;
        }
        Ok(stream_forecast(&desired, first, observed, cluster))
    }

    async fn consumer(
        &self,
        object: &Value,
        stored: Option<&Value>,
        key: &ClusterKey,
        entry: &mut Entry,
    ) -> Result<Forecast, String> {
        let cluster = &self.clusters[key];
        let mut desired = desired_consumer(object, cluster)?;
        let mut wait = None;
        let live = match &cluster.nodes {
            Ok(nodes) => match desired.locate(&nodes.answers, cluster.at) {
                Ok(url) => Ok(nodes.connection.client.observe_consumer(url, &desired).await),
                Err((Reason::StreamMissing, why)) => {
                    let stream = (key.clone(), desired.object.account.clone(), desired.stream.clone());
                    wait = (!self.declared.contains_key(&stream)).then_some(why);
                    Ok(ObservedConsumer::absent(""))
                }
                Err((_, why)) => Err(why),
            },
            Err(why) => Err(why.clone()),
        };
        let mut observed = live.unwrap_or_else(|why| {
            entry.notes.push(without_nodes(&why));
            preview::consumer::from_status(stored.and_then(|stored| desired_consumer(stored, cluster).ok()).as_ref())
        });
        self.resolve_owner(&desired.object, &mut observed.entry, Kind::Consumer, key).await;
        let step = headwater_plan::consumer::plan(&desired, &observed, cluster.at).step;
        let question = step.and_then(|step| Question::of_consumer(&desired, &step));
        Box::pin(removals::of_step(question, &mut desired.object, cluster, entry)).await;
        let mut forecast = preview::consumer::forecast(&desired, &observed, cluster.at);
        forecast.waits.extend(wait);
        Ok(forecast)
    }

    /// As for the operator, an owner whose object is gone counts as none, and an object from outside the cluster's
    /// namespace cannot adopt from another namespace. `kind` is that of an owner without a prefix.
    async fn resolve_owner(&self, desired: &Desired, view: &mut StreamView, kind: Kind, cluster: &ClusterKey) {
        let StreamView::Present(server) = view else { return };
        let Some(owner) = server.owner.as_ref().filter(|it| !it.same(&desired.owner)) else { return };
        let Owner { namespace, name, .. } = owner;
        let (kind, name) = match name.split_once('/') {
            Some((KeyValue::SINGULAR, name)) => (Kind::KeyValue, name),
            Some((ObjectStore::SINGULAR, name)) => (Kind::ObjectStore, name),
            _ => (kind, name.as_str()),
        };
        let Ok(request) = Request::new(kind.path(Some(namespace))).get(name, &GetParams::default()) else { return };
        let found = self.kubernetes.client.request::<Value>(request).await;
        if matches!(found, Err(Error::Api(status)) if status.code == 404) {
            server.owner = None;
        } else if hides_owner(desired, &cluster.namespace, owner) {
            server.owner = Some(Owner::hidden());
        }
    }

    async fn cluster(&self, key: &ClusterKey, cluster: &Cluster, entry: &mut Entry) -> Forecast {
        let Some(new) = &cluster.applied else { return Forecast::default() };
        let kubernetes = &self.kubernetes.within(&key.namespace);
        let Some(old) = cluster.stored.as_ref().filter(|old| old.spec.external.is_none()) else {
            return match Box::pin(leftover_conflict(kubernetes, new)).await {
                Some(problem) => Forecast::stalled(problem.why),
                None => preview::cluster::forecast(None, new, &Running::new(&new.spec, None), None, cluster.at),
            };
        };
        let set = kubernetes.pods(&key.name).await.ok().and_then(|(set, _)| set);
        let running = Running::new(&old.spec, set.as_ref());
        entry.restarts = restart::causes(&old.spec, &new.spec, &running);
        let mut view = None;
        if new.spec.is_stopped() && !old.spec.is_stopped() {
            entry.restarts.push("spec.stopped".to_owned());
            emptied(Stop::Together, cluster, entry).await;
        } else if !entry.restarts.is_empty() && !old.spec.is_stopped() {
            if cluster.nodes.is_ok() {
                view = Box::pin(roll::observe(kubernetes, old)).await.ok().map(|(view, ..)| view);
            }
            emptied(Stop::OneAtATime, cluster, entry).await;
            let conditions = old.status.as_ref().map_or(&[][..], |status| &status.conditions);
            if find(conditions, ConditionType::RolloutComplete).is_some_and(|it| it.status == ConditionStatus::False) {
                entry.notes.push("a roll is unfinished; pods that already match the new spec do not restart".into());
            }
            if old.spec.image.is_some() && new.spec.image.is_none() {
                entry.notes.push("spec.image restarts no pod if the operator's default image is the same".into());
            }
        }
        if set.is_none() && entry.action == Action::Update {
            entry.notes.push("the StatefulSet cannot be read, so the cluster is assumed to be as created".into());
        }
        let mut forecast = preview::cluster::forecast(Some(old), new, &running, view, roll::now());
        if let Some(size) = cluster.size().filter(|_| new.spec.replicas() < old.spec.replicas()) {
            if let Ok(nodes) = &cluster.nodes {
                let streams = Box::pin(self.larger_streams(key, nodes, size)).await;
                preview::cluster::block_scale_in(&mut forecast, size, &streams);
                if forecast.stalled.is_none() {
                    entry
                        .notes
                        .push("the scale-in removes no messages: a node leaves once its replicas have moved".into());
                }
            } else {
                entry
                    .notes
                    .push(format!("planned without the nodes; none leaves while a stream's replicas exceed {size}"));
            }
        }
        forecast
    }

    /// The streams that have more than `size` members now, each with its replica count once the manifests are applied.
    async fn larger_streams(&self, key: &ClusterKey, nodes: &Nodes, size: usize) -> Vec<(String, usize)> {
        let reports = nodes.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let counts = scale::larger_than(size, reports).into_iter().map(|(account, name)| async move {
            let replicas = match self.declared.get(&(key.clone(), account.to_owned(), name.to_owned())) {
                Some(desired) => desired.replicas(),
                None => match Box::pin(nodes.connection.entry(&nodes.answers, account, name)).await {
                    StreamView::Present(server) => server.replicas(),
                    StreamView::Absent | StreamView::Unknown { .. } => 0,
                },
            };
            (qualified_name(account, name), replicas)
        });
        futures::stream::iter(counts).buffered(CONCURRENCY).collect().await
    }

    /// Adds what the edits remove only together. `entries` are those of the edits, in their order.
    pub(super) async fn add_joint_removals(&self, entries: &mut [Entry]) {
        for (key, cluster) in &self.clusters {
            let is_of_cluster =
                |edit: &Edit<'_>| edit.result.as_ref().is_ok_and(|it| cluster_of(&edit.manifest.id, it) == *key);
            let own = entries.iter_mut().zip(self.edits).filter(|(_, edit)| is_of_cluster(edit));
            removals::of_steps_together(own.map(|(entry, _)| entry).collect(), cluster).await;
        }
    }

    /// Adds the objects outside the manifests that an edit of their cluster stalls. What cannot be listed becomes a
    /// note on the cluster's entry.
    pub(super) async fn add_side_effects(&self, entries: &mut Vec<Entry>) {
        for (key, cluster) in &self.clusters {
            let (Some(old), Some(new)) = (&cluster.stored, &cluster.applied) else { continue };
            let (old, new) = (&old.spec, &new.spec);
            if old.stream_policy == new.stream_policy && old.allowed_namespaces == new.allowed_namespaces {
                continue;
            }
            let allowed = old.allowed_namespaces.iter().chain(&new.allowed_namespaces).map(|allowed| &allowed.name);
            let namespaces: BTreeSet<&String> = allowed.chain([&key.namespace]).collect();
            let mut notes = Vec::new();
            for kind in STREAM_KINDS.into_iter().chain(CLIENT_KINDS) {
                let mut failures = Vec::new();
                for &namespace in &namespaces {
                    if CLIENT_KINDS.contains(&kind) && !affected::loses_account(namespace, old, new) {
                        continue;
                    }
                    match kind.list(&self.kubernetes.client, namespace).await {
                        Ok(objects) => {
                            entries.extend(objects.into_iter().filter_map(|(id, it)| self.side_effect(id, &it, key)))
                        }
                        Err(why) => failures.push((namespace.clone(), crate::error_text(&why))),
                    }
                }
                notes.extend(affected::unchecked(kind, &failures));
            }
            let id = Id { kind: Kind::StreamCluster, namespace: key.namespace.clone(), name: key.name.clone() };
            if let Some(entry) = entries.iter_mut().find(|entry| entry.id == id) {
                entry.notes.extend(notes);
            }
        }
    }

    fn side_effect(&self, id: Id, object: &Value, key: &ClusterKey) -> Option<Entry> {
        let kind = id.kind;
        if cluster_of(&id, object) != *key || self.edits.iter().any(|edit| edit.manifest.id == id) {
            return None;
        }
        let cluster = &self.clusters[key];
        if CLIENT_KINDS.contains(&kind) {
            return affected::cut_off(id, object, cluster.stored.as_ref()?, cluster.applied.as_ref()?);
        }
        let why = match desired_stream(kind, object, cluster) {
            Ok(desired) => stream_forecast(&desired, None, implied(kind, Some(object), cluster), cluster).stalled?,
            Err(why) => why,
        };
        (!affected::is_stalled(object))
            .then(|| Entry { forecast: Forecast::stalled(why), ..Entry::new(id, Action::Affected) })
    }
}
