//! Advisories about streams, the cluster and API requests. One node announces each event, except that several may
//! announce a lost quorum.

use std::collections::VecDeque;
use std::sync::Arc;

use headwater_broker::{Broker, ConnHandle, Inbound};
use headwater_core::catalog::StreamEntry;
use headwater_core::ids::{Account, StreamId};
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::rfc3339::ApiTime;
use headwater_raft::{GroupState, RaftGroup, Role};
use headwater_replica::Replica;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::meta::nodes::Nodes;

const DELETIONS_MAX: usize = 256;

/// Remembers the last deletions, because concurrent requests to delete one stream all succeed.
pub(crate) struct Advisories {
    broker: Broker,
    nodes: Arc<Nodes>,
    deletions: Mutex<VecDeque<StreamId>>,
}

impl Advisories {
    pub(crate) fn new(broker: &Broker, nodes: &Arc<Nodes>) -> Arc<Self> {
        Arc::new(Self { broker: broker.clone(), nodes: Arc::clone(nodes), deletions: Mutex::default() })
    }

    pub(crate) fn stream_created(&self, account: &Account, stream: &str) {
        self.stream_action(account, stream, "CREATED", "create");
    }

    pub(crate) fn stream_updated(&self, account: &Account, stream: &str) {
        self.stream_action(account, stream, "UPDATED", "modify");
    }

    pub(crate) fn stream_deleted(&self, account: &Account, entry: &StreamEntry) {
        let mut announced = self.deletions.lock();
        if !announced.contains(&entry.id) {
            announced.push_front(entry.id);
            announced.truncate(DELETIONS_MAX);
            self.stream_action(account, &entry.key.name, "DELETED", "delete");
        }
    }

    /// Announces that this replica has become the leader. R1 streams have no elections.
    pub(crate) fn stream_leader_elected(&self, replica: &Replica) {
        let account = &Account::new(&replica.spec().account);
        let stream = &replica.spec().name;
        let Some(raft) = replica.raft() else { return };
        let fields =
            || json!({ "stream": stream, "leader": self.nodes.own_name(), "replicas": self.members(&raft.state()) });
        self.publish(account, &format!("STREAM.LEADER_ELECTED.{stream}"), "stream_leader_elected", fields);
    }

    /// Announces that this node has become the catalog's leader.
    pub(crate) fn catalog_leader_elected(&self, raft: &RaftGroup) {
        if self.nodes.is_clustered() {
            self.publish_for_cluster("DOMAIN.LEADER_ELECTED", "domain_leader_elected", || {
                let replicas = self.members(&raft.state());
                json!({ "leader": self.nodes.own_name(), "replicas": replicas, "cluster": self.nodes.cluster_name() })
            });
        }
    }

    /// Announces that this node's free space has fallen below its minimum.
    pub(crate) fn out_of_storage(&self) {
        self.publish_for_cluster("SERVER.OUT_OF_STORAGE", "server_out_of_space", || {
            let cluster = if self.nodes.is_clustered() { self.nodes.cluster_name().to_owned() } else { String::new() };
            let id = self.broker.server_info().server_id;
            json!({ "server": self.nodes.own_name(), "server_id": id, "cluster": cluster })
        });
    }

    /// Announces that a client of this node got `response` to an API request.
    pub(crate) fn api_audit(
        &self,
        account: &Account,
        from: Option<&ConnHandle>,
        request: &Inbound<'_>,
        response: &[u8],
    ) {
        self.publish(account, "API", "api_audit", || {
            let (server, text) = (self.nodes.own_name(), String::from_utf8_lossy);
            let mut client = from.map_or_else(|| json!({}), ConnHandle::client_info);
            client["server"] = json!(server);
            if self.nodes.is_clustered() {
                client["cluster"] = json!(self.nodes.cluster_name());
            }
            let (subject, response) = (text(request.subject), text(response));
            let mut fields = json!({ "server": server, "client": client, "subject": subject, "response": response });
            if !request.payload.is_empty() {
                fields["request"] = json!(text(request.payload));
            }
            fields
        });
    }

    /// Announces that a stream has lost its quorum. The leader does so, and so does the member with the lowest Raft id
    /// among those that can still reach each other.
    pub(crate) fn quorum_lost(&self, replica: &Replica, state: &GroupState) {
        let account = &Account::new(&replica.spec().account);
        let stream = &replica.spec().name;
        let mut earlier = state.members.nodes.range(..replica.spec().raft_id);
        if state.role == Role::Leader || !earlier.any(|id| self.nodes.is_linked(self.nodes.node_of(*id))) {
            let fields = || json!({ "stream": stream, "replicas": self.members(state) });
            self.publish(account, &format!("STREAM.QUORUM_LOST.{stream}"), "stream_quorum_lost", fields);
        }
    }

    fn stream_action(&self, account: &Account, stream: &str, event: &str, action: &str) {
        let fields = || json!({ "stream": stream, "action": action });
        self.publish(account, &format!("STREAM.{event}.{stream}"), "stream_action", fields);
    }

    fn members(&self, state: &GroupState) -> Value {
        json!(self.nodes.peers(state, &state.members.nodes))
    }

    fn publish_for_cluster(&self, subject: &str, kind: &str, fields: impl Fn() -> Value) {
        self.publish(&Account::GLOBAL, subject, kind, &fields);
        let system = Account::new(SYSTEM_ACCOUNT);
        if self.broker.existing_router(&system).is_some() {
            self.publish(&system, subject, kind, &fields);
        }
    }

    /// Publishes at most once. `fields` runs only if a subscriber or a stream wants the advisory.
    fn publish(&self, account: &Account, subject: &str, kind: &str, fields: impl FnOnce() -> Value) {
        let (router, subject) = (self.broker.router(account), format!("$JS.EVENT.ADVISORY.{subject}"));
        let subject = subject.as_bytes();
        if router.is_wanted(subject) {
            let mut body = fields();
            body["type"] = format!("io.nats.jetstream.advisory.v1.{kind}").into();
            body["id"] = format!("{:022X}", rand::random::<u128>() >> 40).into();
            body["timestamp"] = ApiTime::from_ns(headwater_host::clock::now().get()).to_string().into();
            router.emit(subject, &Inbound { subject, reply: None, headers: &[], payload: body.to_string().as_bytes() });
        }
    }
}
