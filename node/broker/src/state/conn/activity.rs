//! What monitoring records about a connection. It is updated per socket read or write, never per message.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use headwater_protocol::encode;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};

use super::{CloseReason, Conn, ConnHandle, GREETED};

/// Listing a connection measures its round trip again if the last PING is older than this.
const RTT_AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Activity {
    /// The last message or subscription change. PING and PONG do not count.
    pub(crate) last: Option<Instant>,
    pub(crate) rtt: Option<Duration>,
    close_reason: Option<CloseReason>,
    /// The connection's outgoing message count at its last write.
    messages_written: u64,
    pinged: Option<Instant>,
    awaits_pong: bool,
}

impl Conn {
    /// Records why the connection ends; the first reason counts.
    pub(super) fn closing(&self, reason: CloseReason) {
        self.activity.lock().close_reason.get_or_insert(reason);
    }

    pub(crate) fn close_reason(&self) -> CloseReason {
        self.activity.lock().close_reason.unwrap_or_default()
    }

    /// Adds its counts to its account's totals of closed connections.
    pub(crate) fn retire(&self) {
        let (retired, out) = (&self.router().inner.retired, self.out.lock());
        for (total, count) in [
            (&retired.connections, 1),
            (&retired.subscriptions, self.total_subscriptions.load(Ordering::Relaxed)),
            (&retired.out_messages, out.messages),
            (&retired.out_bytes, out.message_bytes),
            (&retired.in_messages, self.in_messages.load(Ordering::Relaxed)),
            (&retired.in_bytes, self.in_bytes.load(Ordering::Relaxed)),
        ] {
            total.fetch_add(count, Ordering::Relaxed);
        }
    }

    pub(super) fn note_write(&self, messages: u64) {
        let mut activity = self.activity.lock();
        if std::mem::replace(&mut activity.messages_written, messages) != messages {
            activity.last = Some(Instant::now());
        }
    }
}

impl ConnHandle {
    /// Records why the connection ends; the first reason counts.
    pub(crate) fn closing(&self, reason: CloseReason) {
        self.0.closing(reason);
    }

    pub(crate) fn note_activity(&self) {
        self.0.activity.lock().last = Some(Instant::now());
    }

    /// CONNECT answers INFO, which gives the first estimate of the round trip.
    pub(crate) fn note_connect(&self) {
        self.0.activity.lock().rtt.get_or_insert_with(|| self.0.started.elapsed());
    }

    /// Sends a PING and times its PONG.
    pub(crate) fn ping(&self) {
        let mut activity = self.0.activity.lock();
        if !std::mem::replace(&mut activity.awaits_pong, true) {
            activity.pinged = Some(Instant::now());
        }
        drop(activity);
        self.send_control(encode::ping);
    }

    pub(crate) fn note_pong(&self) {
        let mut activity = self.0.activity.lock();
        if std::mem::take(&mut activity.awaits_pong) {
            activity.rtt = activity.pinged.map(|at| at.elapsed());
        }
    }

    /// A busy connection gets no keepalive PING, so its round trip is measured only when monitoring lists it.
    pub(crate) fn refresh_rtt(&self) {
        let Activity { pinged, awaits_pong, .. } = *self.0.activity.lock();
        if self.0.has(GREETED) && !awaits_pong && pinged.unwrap_or(self.0.started).elapsed() > RTT_AGE_MAX {
            self.ping();
        }
    }

    /// The client as advisories describe it.
    pub fn client_info(&self) -> Value {
        let mut info = json!({
            "start": ApiTime::from_ns(self.0.started_ns),
            "host": self.remote().map(|remote| remote.ip().to_string()).unwrap_or_default(),
            "id": self.id(),
            "acc": self.0.router().inner.node.account_name(self.account().as_str()),
            "kind": "Client",
            "client_type": self.0.client_type(),
        });
        let client = self.0.client.lock().clone();
        for (key, value) in
            [("user", self.user()), ("name", client.name), ("lang", client.lang), ("ver", client.version)]
        {
            if !value.is_empty() {
                info[key] = value.into();
            }
        }
        if let Some(rtt) = self.0.activity.lock().rtt {
            info["rtt"] = json!(rtt.as_nanos());
        }
        info
    }
}
