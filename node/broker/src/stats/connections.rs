//! Open and recently closed connections, as `/connz` lists them.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use headwater_core::ids::Account;
use headwater_protocol::duration;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};

use super::subscriptions::{PageSpace, subscriptions_of};
use super::{Paging, uptime};
use crate::broker::Broker;
use crate::state::closed::Snapshot;
use crate::state::conn::{Conn, ConnHandle};
use crate::state::subscription::SubscriptionDetail;

const CLOSED_MAX: usize = 1024;
/// A closed connection keeps as many of its subscriptions as fit in this.
const CLOSED_SUBSCRIPTION_BYTES_MAX: usize = 4096;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum ConnState {
    #[default]
    Open,
    Closed,
    Any,
}

/// How much to list of subscriptions.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Subs {
    #[default]
    Count,
    Subjects,
    Detail,
}

/// A sort order. Ties are broken by connection ID.
#[derive(Clone, Copy)]
pub struct ConnOrder(fn(&Snapshot, &Snapshot) -> Ordering);

impl ConnOrder {
    /// The order with this name, if it applies to connections in `state`.
    pub fn named(name: &str, state: ConnState) -> Option<Self> {
        Some(match name {
            "cid" | "start" => Self(|a, b| a.cid.cmp(&b.cid)),
            "subs" => Self(|a, b| b.subscriptions.cmp(&a.subscriptions)),
            "pending" => Self(|a, b| b.pending_bytes.cmp(&a.pending_bytes)),
            "msgs_to" => Self(|a, b| b.out_msgs.cmp(&a.out_msgs)),
            "msgs_from" => Self(|a, b| b.in_msgs.cmp(&a.in_msgs)),
            "bytes_to" => Self(|a, b| b.out_bytes.cmp(&a.out_bytes)),
            "bytes_from" => Self(|a, b| b.in_bytes.cmp(&a.in_bytes)),
            "last" => Self(|a, b| b.last_active.cmp(&a.last_active)),
            "idle" => Self(|a, b| a.last_active.cmp(&b.last_active)),
            "uptime" => Self(|a, b| (a.taken - a.started).cmp(&(b.taken - b.started))),
            "rtt" => Self(|a, b| b.rtt.cmp(&a.rtt)),
            "stop" if state == ConnState::Closed => Self(|a, b| b.taken.cmp(&a.taken)),
            "reason" if state == ConnState::Closed => Self(|a, b| a.close_reason.cmp(&b.close_reason)),
            _ => return None,
        })
    }
}

/// Which connections to list, and how.
#[derive(Default)]
pub struct ConnSelection {
    pub state: ConnState,
    pub cid: Option<u64>,
    pub user: Option<String>,
    pub account: Option<Account>,
    /// A filter asks for an MQTT client, which no connection is.
    pub mqtt_only: bool,
    pub order: Option<ConnOrder>,
    pub paging: Paging,
    pub subs: Subs,
    pub show_user: bool,
}

impl Snapshot {
    fn of(conn: &Conn, now: Instant) -> Self {
        // One lock at a time: this runs beside the data thread.
        let activity = *conn.activity.lock();
        let client = conn.client.lock().clone();
        let user = conn.user();
        let subscriptions = conn.subscriptions.load(Relaxed);
        let pending_bytes = conn.out.pending_bytes();
        let out = conn.out.lock();
        Self {
            cid: conn.id,
            client_type: conn.client_type(),
            remote: conn.remote,
            client,
            account: conn.account().cloned(),
            user,
            started_ns: conn.started_ns,
            started: conn.started,
            last_active: activity.last.unwrap_or(conn.started),
            taken: now,
            rtt: activity.rtt,
            pending_bytes,
            in_msgs: conn.in_messages.load(Relaxed),
            in_bytes: conn.in_bytes.load(Relaxed),
            out_msgs: out.messages,
            out_bytes: out.message_bytes,
            subscriptions,
            close_reason: None,
            last_subscriptions: Vec::new(),
        }
    }

    fn wall_time(&self, at: Instant) -> ApiTime {
        let since = u64::try_from((at - self.started).as_nanos()).unwrap_or(u64::MAX);
        ApiTime::from_ns(self.started_ns.saturating_add(since))
    }

    fn describe(
        &self,
        broker: &Broker,
        open: Option<&Arc<Conn>>,
        selection: &ConnSelection,
        space: &mut PageSpace,
    ) -> Value {
        let mut out = json!({
            "cid": self.cid,
            "kind": "Client",
            "type": self.client_type,
            "ip": self.remote.map(|remote| remote.ip().to_string()).unwrap_or_default(),
            "port": self.remote.map_or(0, |remote| remote.port()),
            "start": self.wall_time(self.started),
            "last_activity": self.wall_time(self.last_active),
            "uptime": uptime(self.taken - self.started),
            "idle": uptime(self.taken.saturating_duration_since(self.last_active)),
            "pending_bytes": self.pending_bytes,
            "in_msgs": self.in_msgs,
            "in_bytes": self.in_bytes,
            "out_msgs": self.out_msgs,
            "out_bytes": self.out_bytes,
            "subscriptions": self.subscriptions,
            "name": self.client.name,
            "lang": self.client.lang,
            "version": self.client.version,
        });
        if let Some(rtt) = self.rtt {
            let micros = i64::try_from(rtt.as_micros()).unwrap_or(i64::MAX).max(1);
            out["rtt"] = duration::format(micros.saturating_mul(1000)).into();
        }
        if let Some(reason) = self.close_reason {
            out["stop"] = json!(self.wall_time(self.taken));
            out["reason"] = reason.into();
        }
        if selection.show_user {
            let account = self.account.as_ref().unwrap_or(&Account::GLOBAL);
            let name = broker.inner.account_name(account.as_str());
            out["name_tag"] = name.into();
            if *account != Account::GLOBAL {
                out["account"] = name.into();
            }
            if !self.user.is_empty() {
                out["authorized_user"] = self.user.as_str().into();
            }
        }
        if selection.subs != Subs::Count && self.subscriptions > 0 {
            let mut list = open.map_or_else(|| self.last_subscriptions.clone(), |conn| subscriptions_of(conn, space));
            list.sort_unstable();
            if selection.subs == Subs::Detail {
                out["subscriptions_list_detail"] = json!(list);
            } else {
                out["subscriptions_list"] = list.into_iter().map(|detail| detail.subject).collect();
            }
        }
        out
    }
}

impl Broker {
    /// Adds a connection to the closed list. Call it before [`Broker::disconnect`] drops its subscriptions.
    pub(crate) fn record_closed(&self, conn: &ConnHandle) {
        let conn = &conn.0;
        let mut snapshot = Snapshot::of(conn, Instant::now());
        snapshot.close_reason = Some(conn.close_reason().name());
        let mut bytes = 0;
        let fits = |detail: &SubscriptionDetail| {
            bytes += detail.memory_bytes();
            bytes <= CLOSED_SUBSCRIPTION_BYTES_MAX
        };
        let interest = &conn.router().inner.interest;
        snapshot.last_subscriptions =
            interest.lock().subscriptions_of(conn.id).map(|s| s.detail()).take_while(fits).collect();
        let mut closed = self.inner.closed.0.lock();
        if closed.len() == CLOSED_MAX {
            closed.pop_front();
        }
        closed.push_back(Arc::new(snapshot));
    }

    /// One page of connections. As in nats-server, `total` counts them before the `cid` and `user` filters.
    pub fn list_connections(&self, selection: &ConnSelection) -> Value {
        let excludes = |state| selection.state == state;
        let mut open: BTreeMap<_, _> =
            if excludes(ConnState::Closed) { [].into() } else { self.inner.conns.lock().clone() };
        let mut closed: VecDeque<_> =
            if excludes(ConnState::Open) { [].into() } else { self.inner.closed.0.lock().clone() };
        // One that closed between the two reads is in both.
        for snapshot in &closed {
            open.remove(&snapshot.cid);
        }
        if let Some(account) = &selection.account {
            open.retain(|_, conn| conn.account() == Some(account));
            closed.retain(|snapshot| snapshot.account.as_ref() == Some(account));
        }
        let total = open.len() + closed.len();
        let now = Instant::now();
        let mut found: Vec<Arc<Snapshot>> = (open.values().map(|conn| Arc::new(Snapshot::of(conn, now))).chain(closed))
            .filter(|conn| !selection.mqtt_only && selection.cid.is_none_or(|cid| cid == conn.cid))
            .filter(|conn| selection.user.as_ref().is_none_or(|user| *user == conn.user))
            .collect();
        found.sort_unstable_by(|a, b| selection.order.map_or(Ordering::Equal, |by| by.0(a, b)).then(a.cid.cmp(&b.cid)));
        let mut connections = Vec::new();
        let mut space = PageSpace::new(self);
        for snapshot in selection.paging.of(&found) {
            let conn = open.get(&snapshot.cid);
            connections.push(snapshot.describe(self, conn, selection, &mut space));
            if let Some(conn) = conn {
                ConnHandle(Arc::clone(conn)).refresh_rtt();
            }
        }
        let server_id = self.inner.info.lock().server_id.clone();
        let mut page = json!({
            "server_id": server_id,
            "num_connections": connections.len(),
            "total": total,
            "offset": selection.paging.offset,
            "limit": selection.paging.limit,
        });
        page["connections"] = connections.into();
        page
    }

    #[cfg(test)]
    pub(crate) fn connz(&self) -> Value {
        self.list_connections(&ConnSelection::default())
    }
}
