//! Watches Streams, KeyValues, ObjectStores and Consumers, and the StreamClusters that they wait for.

use std::cell::RefCell;
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use kube_client::ResourceExt;
use kube_client::core::PartialObjectMetaExt as _;
use kube_runtime::controller::{Action, Config, Controller};
use kube_runtime::reflector::{self, ObjectRef, Store};
use kube_runtime::{Predicate as _, WatchStreamExt as _, predicates, watcher};
use tokio::sync::watch;
use tracing::debug;

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, Consumer, KeyValue, ObjectStore, Stream, StreamCluster};

use crate::kubernetes::served;
use crate::kubernetes::watches::{self, Guarded};
use crate::reconciler::context::Context;
use crate::reconciler::failure_condition::without;
use crate::reconciler::inputs::Input;
use crate::reconciler::kind::{Object, Status as _};
use crate::reconciler::pending::Pending;
use crate::reconciler::requeue::{no_error, readable, within};
use crate::reconciler::weakenings::{self, Queues};
use crate::reconciler::{pass, pauses, sweep, wave};
use crate::stop::{stopped_before_sync, until_stopped};

/// Objects of one kind reconciled at a time; most of one reconcile is waiting for nodes.
const CONCURRENCY: u16 = 32;
/// Longest reconcile: four node calls that each run into their deadline.
const DEADLINE: Duration = Duration::from_secs(30);

/// For each controller, the StreamClusters that have changed.
type Subscribers = RefCell<Vec<Arc<Pending>>>;

/// Runs until `stop`, then until running reconciles have ended.
pub(crate) async fn run(context: Arc<Context>, stop: watch::Receiver<bool>) {
    let subscribers = Subscribers::default();
    let queues = Queues::default();
    let Queues { streams, key_values, object_stores } = &queues;
    let controllers = futures::future::join_all([
        control::<Stream>(Arc::clone(&context), &subscribers, Arc::clone(streams), stop.clone()).boxed_local(),
        control::<KeyValue>(Arc::clone(&context), &subscribers, Arc::clone(key_values), stop.clone()).boxed_local(),
        control::<ObjectStore>(Arc::clone(&context), &subscribers, Arc::clone(object_stores), stop.clone())
            .boxed_local(),
        control::<Consumer>(Arc::clone(&context), &subscribers, Arc::default(), stop).boxed_local(),
    ]);
    let background = futures::future::join4(
        watch_clusters(&context, &subscribers),
        wave::run(&context),
        pauses::run(&context),
        weakenings::run(&context, &queues),
    );
    futures::future::select(background.boxed_local(), controllers).await;
}

/// Keeps the cache of StreamClusters, and passes their changes to every controller that has started.
async fn watch_clusters(context: &Context, subscribers: &Subscribers) {
    let (reader, writer) = reflector::store::<Guarded<StreamCluster>>();
    context.metrics.census.follow_clusters(reader.clone());
    // Called once.
    let _ = context.clusters.set(reader.clone());
    watches::watch(context.api::<Guarded<StreamCluster>>(), watcher::Config::default())
        .modify(shrink)
        .inspect(context.access.track(reader))
        .reflect(writer)
        .touched_objects()
        .predicate_filter(predicates::generation.combine(status_hash), kube_runtime::PredicateConfig::default())
        .for_each(|changed| {
            if let Ok(cluster) = changed {
                subscribers
                    .borrow()
                    .iter()
                    .for_each(|subscriber| subscriber.add(kube_client::Resource::meta(&cluster)));
            }
            std::future::ready(())
        })
        .await;
}

/// `drifted` names the objects whose streams or consumers have changed on the nodes.
async fn control<K: Object + Input>(
    context: Arc<Context>,
    subscribers: &Subscribers,
    drifted: Arc<Pending>,
    stop: watch::Receiver<bool>,
) {
    tokio::select! {
        () = served::until_listable(context.api::<K>()) => {}
        () = until_stopped(stop.clone()) => return,
    }
    let (reader, writer) = reflector::store::<Guarded<K>>();
    context.metrics.census.follow(K::KIND, reader.clone(), |object| Some(object.published()?.conditions()));
    // Status writes must not trigger a reconcile.
    let changed = predicates::generation.combine(predicates::finalizers).combine(predicates::annotations);
    let events = watches::watch(context.api::<Guarded<K>>(), watcher::Config::default())
        .modify(shrink)
        .inspect(context.access.track(reader.clone()))
        .reflect(writer);
    let objects = watches::stored_objects(events, reader.clone())
        .predicate_filter(changed, kube_runtime::PredicateConfig::default())
        .inspect({
            // An edit or a pause stops the stream's steps at once, however many reconciles are queued.
            let context = Arc::clone(&context);
            move |object| {
                let Some(uid) = object.as_ref().ok().and_then(ResourceExt::uid) else { return };
                context.note(&uid, |note| note.is_edited = true);
                context.waves.leave(&uid);
            }
        });
    // A task of its own, because the controller stops polling its triggers during a shutdown.
    tokio::spawn(sweep::run(Arc::clone(&context), reader.clone(), Arc::clone(&drifted)));
    let requested = futures::stream::select(context.waves.released(K::KIND), drifted.stream());
    let requested = requested.map(|metadata| Ok(metadata.into_response_partial::<K>()));
    let clusters = Arc::<Pending>::default();
    subscribers.borrow_mut().push(Arc::clone(&clusters));
    let clusters = clusters.stream().map(|metadata| Ok(metadata.into_response_partial::<StreamCluster>()));
    let waiting = reader.clone();
    Controller::for_stream(objects, reader.clone())
        .with_config(Config::default().concurrency(CONCURRENCY))
        .watches_stream(clusters, move |cluster| members(&cluster, &waiting))
        .watches_stream(requested, |object| Some(ObjectRef::new(&object.name_any()).within(&object.namespace()?)))
        .graceful_shutdown_on(until_stopped(stop.clone()))
        .run(reconcile::<K>, no_error, context)
        .take_until(stopped_before_sync(stop, reader))
        .for_each(|ended| async move {
            if let Err(error) = ended {
                // Failed reconciles and watches are logged where they happen.
                debug!(kind = ?K::KIND, %error, "controller");
            }
        })
        .await;
}

/// Drops metadata that the operator never reads and that is larger than the rest of the object.
pub(crate) fn shrink<K: ResourceExt>(object: &mut K) {
    let metadata = object.meta_mut();
    metadata.managed_fields = None;
    if let Some(annotations) = &mut metadata.annotations {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
}

/// A hash of the parts of a cluster's status that affect its streams: its operator, its health and its boot IDs.
fn status_hash(cluster: &Guarded<StreamCluster>) -> Option<u64> {
    let status = cluster.0.as_ref().ok()?.status.as_ref()?;
    let of = |kind| find(&status.conditions, kind).map(|found| (found.status.as_str(), found.reason.as_str()));
    let mut hasher = DefaultHasher::new();
    (&status.operator, of(ConditionType::Ready), of(ConditionType::Stalled)).hash(&mut hasher);
    // A restart between two polls changes no condition, but brings recovery records and perhaps a lost volume.
    status.nodes.iter().for_each(|node| node.boot_id.hash(&mut hasher));
    status.pods.iter().for_each(|pod| pod.boot_id.hash(&mut hasher));
    Some(hasher.finish())
}

/// The objects that name this cluster.
fn members<K: Object>(cluster: &impl ResourceExt, objects: &Store<Guarded<K>>) -> Vec<ObjectRef<Guarded<K>>> {
    let (namespace, name) = (cluster.namespace(), cluster.name_any());
    let is_member = |object: &K| object.cluster() == name && Some(object.cluster_namespace()) == namespace.as_deref();
    let members = objects.state().into_iter().filter(|object| object.0.as_ref().is_ok_and(is_member));
    members.map(|object| ObjectRef::from_obj(object.as_ref())).collect()
}

async fn reconcile<K: Object>(object: Arc<Guarded<K>>, context: Arc<Context>) -> Result<Action, Infallible> {
    let Some(object) = readable::<K>(&context, K::KIND, &object) else {
        return Ok(Action::requeue(context.resync));
    };
    let work = async { pass::reconcile(&context, without(object).as_ref()).await };
    Ok(within(DEADLINE, &context, object, work.boxed()).await)
}
