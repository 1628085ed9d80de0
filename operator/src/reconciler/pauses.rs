//! Keeps the nodes' pauses equal to the annotations of the streams' owners (ADR 85).
//!
//! A reconcile sets a pause. A background task ends it, because the object that asked for it may be gone.

use std::time::Duration;

use kube_client::ResourceExt as _;
use tracing::{info, warn};

use headwater_crds::{Bucket as _, KeyValue, ObjectStore, PAUSED_ANNOTATION, Stream, StreamStatus};
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, StreamView, status};

use crate::observer::{CACHED_MAX_AGE, ClusterKey, Observation};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::inputs::Input;
use crate::reconciler::kind::{Object, Target as _};
use crate::reconciler::owner;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The object that has paused this stream on the nodes, if any.
fn holder<'a>(observation: &'a Observation, stream: &Desired) -> Option<&'a Owner> {
    observation.pauses()?.get(&(stream.account.clone(), stream.name.clone()))
}

/// Whether the stream's owner is another object, and has paused it.
pub(crate) fn is_held_by_another(observation: &Observation, stream: &Desired) -> bool {
    holder(observation, stream).is_some_and(|owner| !owner.same(&stream.owner))
}

/// Whether the object is paused and owns its stream, but the nodes do not know of the pause yet.
pub(crate) fn is_unknown_to_nodes(observation: &Observation, stream: &Desired, entry: &StreamView) -> bool {
    stream.paused && is_owner(stream, entry) && observation.pauses().is_some() && holder(observation, stream).is_none()
}

fn is_owner(stream: &Desired, entry: &StreamView) -> bool {
    matches!(entry, StreamView::Present(server) if server.owner.as_ref().is_some_and(|owner| owner.same(&stream.owner)))
}

/// Adds to a paused object's status whose pause it is, or why the nodes do not hold it.
pub(crate) fn explain(computed: &mut StreamStatus, observation: &Observation, stream: &Desired, entry: &StreamView) {
    if !stream.paused || *entry == StreamView::Absent {
        return;
    }
    let is_held = holder(observation, stream).is_some();
    if is_held_by_another(observation, stream) {
        status::note_owners_pause(computed);
    }
    if observation.has_node_without_pauses() {
        status::note_partial_pause(computed, "some run a release that keeps no pauses");
    } else if !is_held && matches!(entry, StreamView::Unknown { .. }) {
        status::note_partial_pause(computed, "they cannot be told of the pause");
    } else if !is_held && !is_owner(stream, entry) {
        status::note_partial_pause(computed, "only the object that owns the stream can pause them");
    }
}

/// Ends each pause that its owner no longer asks for. Never returns.
pub(super) async fn run(context: &Context) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for last in context.observer.polls_with_pauses().await {
            Box::pin(end_pauses(context, &last.key)).await;
        }
    }
}

async fn end_pauses(context: &Context, key: &ClusterKey) {
    let Some(cluster) = context.cached_cluster(&key.namespace, &key.name) else { return };
    if context.claims.of(&cluster).await != Claim::Ours {
        return;
    }
    let observation = context.observer.poll_within(&cluster, CACHED_MAX_AGE).await;
    let mut has_changed = false;
    for ((account, name), owner) in observation.pauses().into_iter().flatten() {
        let pause = Pause { cluster: key, account, name, owner };
        if !context.watches(&owner.namespace) || pause.is_wanted(context).await || !context.tenure.holds() {
            continue;
        }
        let set = |paused| context.observer.set_pause(&observation, (account, name), owner, paused);
        has_changed = true;
        let result = match set(false).await {
            // If the annotation has come back meanwhile, its reconcile has found the pause still in place.
            Ok(()) if pause.is_wanted(context).await => set(true).await,
            result => result.inspect(|()| info!(stream = %owner, "the pause has ended")),
        };
        if let Err(error) = result {
            warn!(stream = %owner, %error, "the pause could not be changed");
            break;
        }
    }
    if has_changed {
        context.observer.poll_now(&cluster).await;
    }
}

/// A pause that the nodes keep.
struct Pause<'a> {
    cluster: &'a ClusterKey,
    account: &'a str,
    name: &'a str,
    owner: &'a Owner,
}

impl Pause<'_> {
    async fn is_wanted(&self, context: &Context) -> bool {
        match self.owner.name.split_once('/') {
            None => self.is_wanted_by::<Stream>(context, &self.owner.name).await,
            Some((KeyValue::SINGULAR, name)) => self.is_wanted_by::<KeyValue>(context, name).await,
            Some((ObjectStore::SINGULAR, name)) => self.is_wanted_by::<ObjectStore>(context, name).await,
            Some(_) => true,
        }
    }

    /// Only the API server can say that the annotation is gone, because the watch cache may be stale.
    async fn is_wanted_by<K: Object + Input>(&self, context: &Context, name: &str) -> bool {
        let says_paused = |value: Option<&String>| value.is_some_and(|value| value == "true");
        let cached = context.access.cached::<K>(&self.owner.namespace, name);
        if let Some(cached) = cached.filter(|object| says_paused(object.annotations().get(PAUSED_ANNOTATION))) {
            return !cached.0.as_ref().is_ok_and(|object| self.is_recreated_for_another_stream(object));
        }
        match owner::metadata::<K>(context, &self.owner.namespace, name).await {
            Ok(found) => found.is_some_and(|object| says_paused(object.annotations().get(PAUSED_ANNOTATION))),
            Err(_) => true,
        }
    }

    fn is_recreated_for_another_stream<K: Object>(&self, object: &K) -> bool {
        let is_this_stream = |stream: &Desired| {
            (object.cluster_namespace(), object.cluster()) == (&self.cluster.namespace, &self.cluster.name)
                && (stream.account.as_str(), stream.name.as_str()) == (self.account, self.name)
        };
        object.uid().is_some_and(|uid| uid != self.owner.uid)
            && object.validate().is_ok_and(|target| !is_this_stream(target.object()))
    }
}
