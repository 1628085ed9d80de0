//! Leader election on a `coordination.k8s.io` Lease.
//!
//! Time is measured on the monotonic clock, from the moment this process *saw* the Lease change, so other hosts' wall
//! clocks play no part. The holder gives up after [`Timing::renew_deadline`], which is shorter than the
//! [`Timing::duration`] that other candidates wait, so two processes never both believe that they lead. Losing the
//! Lease ends the process; there is no attempt to step down and keep running.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube_client::api::{Api, PostParams};
use thiserror::Error;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, info, warn};

/// The longest wait for the release of the Lease. With the limits of the shutdown before it, this must stay below 30 s.
const RELEASE_LIMIT: Duration = Duration::from_secs(5);

/// The three intervals of an election.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// How long others wait after the last renewal that they saw.
    pub(crate) duration: Duration,
    /// How long the holder continues to lead without a successful renewal.
    pub(crate) renew_deadline: Duration,
    /// Pause between attempts.
    pub(crate) retry: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry: Duration::from_secs(2),
        }
    }
}

/// Why this process lost the Lease.
#[derive(Debug, Error)]
pub(crate) enum Lost {
    #[error("lease taken by {holder}")]
    Taken { holder: String },
    #[error("lease not renewed for {waited_ms} ms (limit {limit_ms} ms)")]
    NotRenewed { waited_ms: u128, limit_ms: u128 },
}

/// The fields of a Lease that change while its holder is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LeaseState {
    holder: String,
    renewed: Option<MicroTime>,
    transitions: i32,
    duration: Duration,
}

impl LeaseState {
    fn of(lease: &Lease, default_duration: Duration) -> Self {
        let spec = lease.spec.as_ref();
        let seconds = spec.and_then(|s| s.lease_duration_seconds).and_then(|s| u64::try_from(s).ok());
        Self {
            holder: spec.and_then(|s| s.holder_identity.clone()).unwrap_or_default(),
            renewed: spec.and_then(|s| s.renew_time.clone()),
            transitions: spec.and_then(|s| s.lease_transitions).unwrap_or(0),
            duration: seconds.filter(|s| *s > 0).map_or(default_duration, Duration::from_secs),
        }
    }
}

/// The last observed state of the Lease, and when this process first saw that state.
#[derive(Debug, Default)]
struct View {
    last: Option<(LeaseState, Instant)>,
}

impl View {
    /// Records what was read at `now` and says whether the Lease may be taken.
    fn may_take(&mut self, seen: &LeaseState, me: &str, now: Instant) -> bool {
        let since = match &self.last {
            Some((last, since)) if last == seen => *since,
            _ => {
                self.last = Some((seen.clone(), now));
                now
            }
        };
        seen.holder.is_empty() || seen.holder == me || now.duration_since(since) >= seen.duration
    }
}

/// Shared answer to "do we still lead?", cheap enough to ask before every mutating call.
///
/// Guards against a paused process: after SIGSTOP and SIGCONT a reconcile could run before the renewal task notices.
#[derive(Clone, Debug)]
pub(crate) struct Tenure {
    started: Instant,
    /// Milliseconds after `started` until which the Lease is certainly ours.
    valid_until_ms: Arc<AtomicU64>,
}

impl Tenure {
    fn new(renewed: Instant, timing: Timing) -> Self {
        let tenure = Self { started: renewed, valid_until_ms: Arc::new(AtomicU64::new(0)) };
        tenure.extend(renewed, timing);
        tenure
    }

    fn extend(&self, renewed: Instant, timing: Timing) {
        let until = renewed.duration_since(self.started) + timing.renew_deadline;
        self.valid_until_ms.store(u64::try_from(until.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// True while the last renewal is younger than the renew deadline.
    pub(crate) fn holds(&self) -> bool {
        let passed = Instant::now().duration_since(self.started).as_millis();
        passed < u128::from(self.valid_until_ms.load(Ordering::Relaxed))
    }
}

/// The elector of one process.
pub(crate) struct Elector {
    api: Api<Lease>,
    name: String,
    me: String,
    timing: Timing,
}

/// A Lease that we hold: renew it with [`Held::renew_until_lost`], give it back with [`Held::release`].
pub(crate) struct Held {
    elector: Elector,
    lease: Lease,
    renewed: Instant,
    tenure: Tenure,
}

impl Elector {
    /// `api` must come from a client without automatic retries: a retried renewal outlives its deadline.
    pub(crate) fn new(api: Api<Lease>, name: &str, me: &str, timing: Timing) -> Self {
        Self { api, name: name.to_owned(), me: me.to_owned(), timing }
    }

    /// Waits until this process holds the Lease, or returns `None` after `stop`. After each attempt, `usable` is called
    /// with whether the Lease is accessible.
    ///
    /// `stop` does not cancel a write, which could still take the Lease, and nobody would release it. For the same
    /// reason, a stop after a failed write releases the Lease if it names this process.
    pub(crate) async fn acquire(self, usable: impl Fn(bool), stop: impl Future<Output = ()>) -> Option<Held> {
        let mut stop = pin!(stop);
        let mut view = View::default();
        let mut waiting_for = String::new();
        let mut has_written = false;
        loop {
            let started = Instant::now();
            let attempt = self.try_acquire(&mut view, &mut has_written, &mut stop);
            let attempt = timeout(self.timing.renew_deadline, attempt).await;
            usable(attempt.as_ref().is_ok_and(|answer| answer.as_ref().err().is_none_or(is_conflict)));
            match attempt {
                Ok(Ok(Attempt::Got(lease))) => {
                    let tenure = Tenure::new(started, self.timing);
                    return Some(Held { elector: self, lease: *lease, renewed: started, tenure });
                }
                Ok(Ok(Attempt::Stopped)) => break,
                Ok(Ok(Attempt::HeldBy(holder))) => {
                    has_written = false;
                    if holder != waiting_for {
                        info!(%holder, lease = %self.name, "another operator leads; standing by");
                        waiting_for = holder;
                    }
                }
                Ok(Err(error)) if is_conflict(&error) => {
                    debug!(lease = %self.name, "another operator was faster")
                }
                Ok(Err(error)) => {
                    warn!(%error, lease = %self.name, "cannot read or take the lease")
                }
                Err(_) => {
                    warn!(lease = %self.name, "the API server did not answer about the lease in time")
                }
            }
            tokio::select! {
                () = sleep(self.timing.retry) => {}
                () = &mut stop => break,
            }
        }
        if has_written {
            self.release(None).await;
        }
        None
    }

    /// Best effort, within [`RELEASE_LIMIT`]. `known` is the Lease as this process last saw it.
    async fn release(&self, known: Option<Lease>) {
        match timeout(RELEASE_LIMIT, self.clear_holder(known)).await {
            Ok(Ok(true)) => info!(lease = %self.name, "lease released"),
            Ok(Ok(false)) => info!(lease = %self.name, "the lease is not ours, so there is nothing to release"),
            Ok(Err(error)) => warn!(%error, "lease not released; a successor waits for its expiry"),
            Err(_) => warn!("lease not released in time; a successor waits for its expiry"),
        }
    }

    /// Succeeds once the Lease no longer names this process. Returns whether this call has changed it.
    async fn clear_holder(&self, mut known: Option<Lease>) -> kube_client::Result<bool> {
        loop {
            let found = match known.take() {
                None => self.api.get_opt(&self.name).await?,
                known => known,
            };
            let is_ours = |lease: &Lease| LeaseState::of(lease, self.timing.duration).holder == self.me;
            let Some(mut lease) = found.filter(is_ours) else { return Ok(false) };
            if let Some(spec) = &mut lease.spec {
                spec.holder_identity = Some(String::new());
                spec.lease_duration_seconds = Some(1);
                spec.renew_time = Some(MicroTime(Timestamp::now()));
            }
            match self.api.replace(&self.name, &PostParams::default(), &lease).await {
                // A renewal that was cancelled can still have been written, and anyone can change a label.
                Err(error) if is_conflict(&error) => {}
                answer => return answer.map(|_| true),
            }
        }
    }

    /// Sets `has_written` before it sends a write.
    async fn try_acquire(
        &self,
        view: &mut View,
        has_written: &mut bool,
        stop: impl Future<Output = ()>,
    ) -> kube_client::Result<Attempt> {
        let found = tokio::select! {
            found = self.api.get_opt(&self.name) => found?,
            () = stop => return Ok(Attempt::Stopped),
        };
        let Some(mut lease) = found else {
            let lease = Lease {
                metadata: ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() },
                spec: Some(self.claim(0)),
            };
            *has_written = true;
            let made = self.api.create(&PostParams::default(), &lease).await?;
            return Ok(Attempt::Got(Box::new(made)));
        };
        let seen = LeaseState::of(&lease, self.timing.duration);
        if !view.may_take(&seen, &self.me, Instant::now()) {
            return Ok(Attempt::HeldBy(seen.holder));
        }
        lease.spec = Some(self.claim(seen.transitions.saturating_add(1)));
        *has_written = true;
        // The resource version travels with the object, so a rival's write in between makes this a conflict.
        let taken = self.api.replace(&self.name, &PostParams::default(), &lease).await?;
        Ok(Attempt::Got(Box::new(taken)))
    }

    fn claim(&self, transitions: i32) -> LeaseSpec {
        let now = MicroTime(Timestamp::now());
        LeaseSpec {
            holder_identity: Some(self.me.clone()),
            lease_duration_seconds: Some(i32::try_from(self.timing.duration.as_secs()).unwrap_or(i32::MAX)),
            acquire_time: Some(now.clone()),
            renew_time: Some(now),
            lease_transitions: Some(transitions),
            ..LeaseSpec::default()
        }
    }
}

enum Attempt {
    Got(Box<Lease>),
    HeldBy(String),
    Stopped,
}

impl Held {
    /// The Lease's transition count.
    pub(crate) fn transitions(&self) -> i32 {
        self.lease.spec.as_ref().and_then(|s| s.lease_transitions).unwrap_or(0)
    }

    pub(crate) fn tenure(&self) -> Tenure {
        self.tenure.clone()
    }

    /// Renews the Lease until it is lost, and returns why it was.
    pub(crate) async fn renew_until_lost(&mut self) -> Lost {
        let timing = self.elector.timing;
        let mut started = self.renewed;
        loop {
            // A slow call, including the one that took the Lease, has used up its pause.
            sleep_until(started + timing.retry).await;
            started = Instant::now();
            let left = timing.renew_deadline.saturating_sub(started.duration_since(self.renewed));
            match timeout(left, self.renew()).await {
                Ok(Ok(None)) => {
                    self.renewed = started;
                    self.tenure.extend(started, timing);
                }
                Ok(Ok(Some(holder))) => return Lost::Taken { holder },
                Ok(Err(error)) => warn!(%error, "lease renewal failed; trying again"),
                Err(_) => warn!("lease renewal timed out"),
            }
            let waited = Instant::now().duration_since(self.renewed);
            if waited >= timing.renew_deadline {
                return Lost::NotRenewed { waited_ms: waited.as_millis(), limit_ms: timing.renew_deadline.as_millis() };
            }
        }
    }

    /// Returns `Ok(Some(holder))` if another process holds the Lease now.
    async fn renew(&mut self) -> kube_client::Result<Option<String>> {
        let api = &self.elector.api;
        let mut next = self.lease.clone();
        if let Some(spec) = &mut next.spec {
            spec.renew_time = Some(MicroTime(Timestamp::now()));
        }
        match api.replace(&self.elector.name, &PostParams::default(), &next).await {
            Ok(lease) => {
                self.lease = lease;
                Ok(None)
            }
            Err(error) if is_conflict(&error) => {
                // The conflict may come from a rival or only from a changed label, so read the holder before giving up.
                let lease = api.get(&self.elector.name).await?;
                let holder = LeaseState::of(&lease, self.elector.timing.duration).holder;
                if holder == self.elector.me {
                    self.lease = lease;
                    Err(error)
                } else {
                    Ok(Some(holder))
                }
            }
            Err(error) if is_gone(&error) => Ok(Some("nobody: the lease was deleted".to_owned())),
            Err(error) => Err(error),
        }
    }

    /// Gives the Lease back, so that a successor need not wait for its expiry. Best effort, within [`RELEASE_LIMIT`].
    pub(crate) async fn release(self) {
        self.elector.release(Some(self.lease)).await;
    }
}

fn is_conflict(error: &kube_client::Error) -> bool {
    matches!(error, kube_client::Error::Api(status) if status.code == 409)
}

fn is_gone(error: &kube_client::Error) -> bool {
    matches!(error, kube_client::Error::Api(status) if status.code == 404)
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Mutex;

    use http::{Request, Response};
    use kube_client::Client;
    use kube_client::client::Body;
    use serde_json::{Value, json};

    use super::*;

    /// The answer to a write that names this holder is lost.
    const UNLUCKY: &str = "unlucky";

    /// An API server with one Lease. A call takes effect at once, and its answer takes a second.
    #[derive(Clone)]
    struct Server(Arc<Mutex<Value>>);

    impl Server {
        fn held_by(holder: &str) -> Self {
            let lease = json!({"metadata": {"resourceVersion": "1"}, "spec": {"holderIdentity": holder}});
            Self(Arc::new(Mutex::new(lease)))
        }

        fn holder(&self) -> Value {
            self.0.lock().unwrap()["spec"]["holderIdentity"].clone()
        }

        fn answer(&self, body: &[u8]) -> (u16, Value) {
            let mut stored = self.0.lock().unwrap();
            if let Ok(mut lease) = serde_json::from_slice::<Value>(body) {
                let version = &mut lease["metadata"]["resourceVersion"];
                if *version != stored["metadata"]["resourceVersion"] {
                    return (409, json!({"status": "Failure", "code": 409}));
                }
                *version = format!("{}1", version.as_str().unwrap()).into();
                *stored = lease;
                if stored["spec"]["holderIdentity"] == UNLUCKY {
                    return (504, json!({"status": "Failure", "code": 504}));
                }
            }
            (200, stored.clone())
        }

        async fn acquire(&self, me: &str, stop: impl Future<Output = ()>) -> Option<Held> {
            let server = self.clone();
            let service = tower::service_fn(move |request: Request<Body>| {
                let server = server.clone();
                async move {
                    let (status, answer) = server.answer(&request.into_body().collect_bytes().await.unwrap());
                    sleep(Duration::from_secs(1)).await;
                    Response::builder().status(status).body(Body::from(answer.to_string().into_bytes()))
                }
            });
            let api = Api::default_namespaced(Client::new(service, "shop"));
            Box::pin(Elector::new(api, "lease", me, Timing::default()).acquire(|_| {}, stop)).await
        }
    }

    fn lease_state(holder: &str, transitions: i32) -> LeaseState {
        LeaseState { holder: holder.to_owned(), renewed: None, transitions, duration: Duration::from_secs(15) }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rivals_lease_is_taken_only_after_its_own_duration_without_change() {
        let mut view = View::default();
        assert!(!view.may_take(&lease_state("rival", 1), "me", Instant::now()));
        tokio::time::advance(Duration::from_secs(14)).await;
        assert!(!view.may_take(&lease_state("rival", 1), "me", Instant::now()));
        // A renewal restarts the wait.
        assert!(!view.may_take(&lease_state("rival", 2), "me", Instant::now()));
        tokio::time::advance(Duration::from_secs(14)).await;
        assert!(!view.may_take(&lease_state("rival", 2), "me", Instant::now()));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(view.may_take(&lease_state("rival", 2), "me", Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_released_lease_and_our_own_are_taken_at_once() {
        let mut view = View::default();
        assert!(view.may_take(&lease_state("", 1), "me", Instant::now()));
        assert!(view.may_take(&lease_state("me", 1), "me", Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn tenure_ends_before_the_others_may_take_over() {
        let timing = Timing::default();
        assert!(timing.renew_deadline < timing.duration);
        let tenure = Tenure::new(Instant::now(), timing);
        tokio::time::advance(timing.renew_deadline - Duration::from_millis(1)).await;
        assert!(tenure.holds());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!tenure.holds());
        tenure.extend(Instant::now(), timing);
        assert!(tenure.holds());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_is_followed_by_a_renewal_at_once_and_a_quick_one_by_a_pause() {
        // The seconds that each call takes: reading the Lease, taking it, and three renewals. Then it is deleted.
        let mut delays = [0, 9, 0, 5, 0].into_iter();
        let (begun, (calls, starts)) = (Instant::now(), std::sync::mpsc::channel());
        let server = tower::service_fn(move |_: Request<Body>| {
            calls.send(begun.elapsed().as_secs()).unwrap();
            let delay = delays.next();
            async move {
                sleep(Duration::from_secs(delay.unwrap_or(0))).await;
                let (status, body) = if delay.is_some() { (200_u16, r#"{"metadata": {}}"#) } else { (404, "gone") };
                Response::builder().status(status).body(Body::from(body.as_bytes().to_vec()))
            }
        });
        let api = Api::default_namespaced(Client::new(server, "shop"));
        let elector = Elector::new(api, "lease", "me", Timing::default());
        let mut held = Box::pin(elector.acquire(|_| {}, pending())).await.unwrap();
        let lost = Box::pin(held.renew_until_lost()).await;
        assert!(matches!(lost, Lost::Taken { .. }), "{lost}");
        assert_eq!(starts.try_iter().collect::<Vec<_>>(), [0, 0, 9, 11, 16, 18]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_released_although_a_cancelled_renewal_was_written() {
        let server = Server::held_by("");
        let mut held = server.acquire("me", pending()).await.unwrap();
        timeout(Duration::from_millis(500), Box::pin(held.renew_until_lost())).await.unwrap_err();
        assert_eq!(server.0.lock().unwrap()["metadata"]["resourceVersion"], "111");
        Box::pin(held.release()).await;
        assert_eq!(server.holder(), "");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_releases_a_lease_that_was_taken_without_an_answer() {
        // During the write, the pause after it, and the next read.
        for stop_ms in [1500, 3000, 4500] {
            let server = Server::held_by("");
            assert!(server.acquire(UNLUCKY, sleep(Duration::from_millis(stop_ms))).await.is_none());
            assert_eq!(server.0.lock().unwrap()["metadata"]["resourceVersion"], "111");
            assert_eq!(server.holder(), "");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_release_leaves_a_successors_lease_alone() {
        let server = Server::held_by("");
        let held = server.acquire("me", pending()).await.unwrap();
        server.acquire("rival", pending()).await.unwrap();
        Box::pin(held.release()).await;
        assert_eq!(server.holder(), "rival");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_ends_a_read_or_a_pause_but_not_the_write_that_takes_the_lease() {
        for (before, stop_ms, after, ends_ms) in
            [("", 500, "", 500), ("rival", 1500, "rival", 1500), ("", 1500, "me", 2000)]
        {
            let (server, begun) = (Server::held_by(before), Instant::now());
            let held = server.acquire("me", sleep(Duration::from_millis(stop_ms))).await;
            assert_eq!(server.holder(), after);
            assert_eq!((held.is_some(), begun.elapsed().as_millis()), (after == "me", ends_ms));
        }
    }
}
