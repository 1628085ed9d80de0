//! The streams that change durability together, by cluster. [`super::wave`] moves them.
//!
//! A stream belongs either to a wave or to its own reconciles. Nothing here outlives the process: after a failover,
//! each stream joins again at the step that its Raft log has reached.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use headwater_plan::{Desired, StreamView, wave};

use crate::observer::ClusterKey;
use crate::reconciler::pending::Pending;
use crate::telemetry::metrics::Kind;

/// How long after its own step a stream counts as changing.
const CHANGING_FOR: Duration = Duration::from_secs(5);
/// How long a stream takes its own steps after one failed in a wave, so that its status can say why.
const ALONE_FOR: Duration = Duration::from_secs(30);

/// A stream in a wave.
pub(crate) struct Member {
    pub(crate) kind: Kind,
    pub(crate) uid: String,
    /// The namespace and name of its object.
    pub(crate) object: ObjectMeta,
    pub(crate) desired: Desired,
    /// The catalog's entry when it joined. Steps are planned from a fresh one.
    pub(crate) entry: StreamView,
    /// The UID and generation of the StreamCluster that admitted it.
    pub(crate) cluster: (Option<String>, Option<i64>),
}

#[derive(Default)]
struct State {
    /// The members of each running wave, by UID.
    running: HashMap<ClusterKey, BTreeMap<String, Arc<Member>>>,
    /// Waves that have yet to be started.
    new: Vec<ClusterKey>,
    /// The last few streams that took a step by themselves, oldest first.
    changing: HashMap<ClusterKey, Vec<(String, Instant)>>,
    alone: HashMap<String, Instant>,
    controllers: HashMap<Kind, Arc<Pending>>,
}

#[derive(Default)]
pub(crate) struct Waves {
    state: Mutex<State>,
    started: Notify,
}

impl Waves {
    /// The objects of a kind that a wave has released, and that need a reconcile.
    pub(crate) fn released(&self, kind: Kind) -> BoxStream<'static, ObjectMeta> {
        let released = Arc::<Pending>::default();
        self.state.lock().controllers.insert(kind, Arc::clone(&released));
        released.stream()
    }

    /// Counts a stream that is about to change, and returns whether it should do so in a wave.
    pub(crate) fn admits(&self, key: &ClusterKey, uid: &str) -> bool {
        let state = &mut *self.state.lock();
        state.alone.retain(|_, since| since.elapsed() < ALONE_FOR);
        state.changing.retain(|_, recent| recent.last().is_some_and(|(_, at)| at.elapsed() < CHANGING_FOR));
        let recent = state.changing.entry(key.clone()).or_default();
        recent.retain(|(other, at)| other != uid && at.elapsed() < CHANGING_FOR);
        if recent.len() == wave::STREAMS_MIN {
            recent.remove(0);
        }
        recent.push((uid.to_owned(), Instant::now()));
        (recent.len() == wave::STREAMS_MIN || state.running.contains_key(key)) && !state.alone.contains_key(uid)
    }

    pub(crate) fn is_running(&self, key: &ClusterKey) -> bool {
        self.state.lock().running.contains_key(key)
    }

    pub(crate) fn join(&self, key: &ClusterKey, member: Member) {
        let state = &mut *self.state.lock();
        if !state.running.contains_key(key) {
            state.new.push(key.clone());
            self.started.notify_one();
        }
        state.running.entry(key.clone()).or_default().insert(member.uid.clone(), Arc::new(member));
    }

    /// Takes a stream out of its wave, because its object has changed or is being reconciled.
    pub(crate) fn leave(&self, uid: &str) {
        self.state.lock().running.values_mut().for_each(|members| drop(members.remove(uid)));
    }

    /// Waits for waves to start.
    pub(super) async fn started(&self) -> Vec<ClusterKey> {
        self.started.notified().await;
        std::mem::take(&mut self.state.lock().new)
    }

    /// A wave's members. `None` ends the wave, and the next stream to join starts another.
    pub(super) fn members(&self, key: &ClusterKey) -> Option<Vec<Arc<Member>>> {
        let running = &mut self.state.lock().running;
        let members: Vec<_> = running.get(key)?.values().cloned().collect();
        if members.is_empty() {
            running.remove(key);
            return None;
        }
        Some(members)
    }

    /// False once the stream has left, even if it has joined again since.
    pub(super) fn has(&self, key: &ClusterKey, member: &Arc<Member>) -> bool {
        let state = self.state.lock();
        state.running.get(key).and_then(|members| members.get(&member.uid)).is_some_and(|own| Arc::ptr_eq(own, member))
    }

    /// Hands a stream back to its controller.
    pub(super) fn release(&self, key: &ClusterKey, member: &Arc<Member>) {
        if !self.has(key, member) {
            return;
        }
        self.leave(&member.uid);
        if let Some(controller) = self.state.lock().controllers.get(&member.kind) {
            controller.add(&member.object);
        }
    }

    /// Like [`Self::release`], and keeps the stream out of waves for a while.
    pub(super) fn expel(&self, key: &ClusterKey, member: &Arc<Member>) {
        self.state.lock().alone.insert(member.uid.clone(), Instant::now());
        self.release(key, member);
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    fn key(name: &str) -> ClusterKey {
        ClusterKey { namespace: "shop".into(), name: name.into() }
    }

    fn member(uid: &str) -> Member {
        let stream = headwater_crds::Stream::new(uid, headwater_crds::StreamSpec::default());
        let desired = Desired::from_stream(&stream).unwrap();
        let (kind, uid, entry) = (Kind::Stream, uid.to_owned(), StreamView::Absent);
        Member { kind, uid, object: stream.metadata, desired, entry, cluster: (None, None) }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wave_needs_many_streams_of_one_cluster_at_once() {
        let waves = Waves::default();
        for n in 1..wave::STREAMS_MIN {
            assert!(!waves.admits(&key("a"), &n.to_string()));
            assert!(!waves.admits(&key("a"), "1"), "a stream counts once");
        }
        assert!(!waves.admits(&key("b"), "last"));
        assert!(waves.admits(&key("a"), "last"));
        tokio::time::advance(CHANGING_FOR).await;
        assert!(!waves.admits(&key("a"), "late"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_current_member_is_released_and_an_expelled_one_stays_out() {
        let (waves, key) = (Waves::default(), key("a"));
        let mut released = waves.released(Kind::Stream);
        waves.join(&key, member("s"));
        assert_eq!(waves.started().await.len(), 1);
        let before_edit = waves.members(&key).unwrap().remove(0);
        waves.leave("s");
        waves.join(&key, member("s"));
        waves.release(&key, &before_edit);
        assert!(released.next().now_or_never().is_none() && waves.started().now_or_never().is_none());

        waves.expel(&key, &waves.members(&key).unwrap()[0]);
        assert_eq!(released.next().await.unwrap().name.as_deref(), Some("s"));
        assert!(!waves.admits(&key, "s") && waves.admits(&key, "other"));
        tokio::time::advance(ALONE_FOR).await;
        assert!(waves.admits(&key, "s"));
        assert!(waves.members(&key).is_none() && !waves.admits(&key, "s"), "the wave has ended");
    }
}
