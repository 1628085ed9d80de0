//! What the system account learns of this node and its clients: names, and connection events.

use std::sync::atomic::Ordering::Relaxed;

use headwater_core::ids::Account;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::message::Inbound;
use crate::state::conn::{CloseReason, ConnHandle};
use crate::state::handlers::SystemRequests;
use crate::state::labels::Labels;

fn now() -> Value {
    json!(ApiTime::from_ns(headwater_host::clock::now().get()))
}

impl Broker {
    /// Sets the handler of system requests. Only the first call has an effect.
    pub fn set_system(&self, system: impl SystemRequests) {
        self.inner.system.get_or_init(|| Box::new(system));
    }

    /// Sets the names that system events and monitoring show. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_labels(&self, labels: Labels) {
        self.inner.labels.get_or_init(|| labels);
    }

    /// The name by which clients know an account.
    #[doc(hidden)]
    pub fn account_name<'a>(&'a self, account: &'a str) -> &'a str {
        self.inner.account_name(account)
    }

    /// The account that a client means by `name`. The system account has its configured name, and also `$SYS`.
    #[doc(hidden)]
    pub fn account_named(&self, name: &str) -> Account {
        self.inner.account_named(name)
    }

    /// Closes a client's connection now. False if there is none with this id.
    #[doc(hidden)]
    pub fn kick(&self, cid: u64) -> bool {
        let Some(conn) = self.inner.conns.lock().get(&cid).cloned().map(ConnHandle) else { return false };
        conn.closing(CloseReason::Kicked);
        // A leaving node would otherwise serve its input a little longer.
        conn.0.revoke();
        conn.close();
        true
    }

    /// This node as the `server` of a system event or response.
    pub fn describe_server(&self) -> Value {
        /// nats-server's capability bit for JetStream.
        const HAS_JETSTREAM: u64 = 1;
        let info = self.inner.info.lock();
        let mut server = json!({
            "name": info.server_name,
            "host": info.host,
            "id": info.server_id,
            "ver": info.version,
            "jetstream": true,
            "flags": HAS_JETSTREAM,
            "seq": self.inner.last_event.fetch_add(1, Relaxed) + 1,
            "time": now(),
        });
        for (key, value) in [("cluster", &info.cluster), ("domain", &info.domain)] {
            if !value.is_empty() {
                server[key] = value.as_str().into();
            }
        }
        if let Some(labels) = self.inner.labels.get().filter(|labels| !labels.metadata.is_empty()) {
            server["metadata"] = json!(labels.metadata);
        }
        server
    }

    pub(crate) fn announce_connect(&self, conn: &ConnHandle) {
        self.announce(
            || self.account_subjects(conn, "CONNECT"),
            "client_connect",
            || json!({ "client": conn.client_info() }),
        );
    }

    /// A client that never logged in is announced only if its login failed.
    pub(crate) fn announce_disconnect(&self, conn: &ConnHandle) {
        let reason = conn.0.close_reason();
        let fields = || {
            let mut client = conn.client_info();
            client["stop"] = now();
            let out = conn.0.out.lock();
            json!({
                "client": client,
                "sent": {"msgs": conn.0.in_messages.load(Relaxed), "bytes": conn.0.in_bytes.load(Relaxed)},
                "received": {"msgs": out.messages, "bytes": out.message_bytes},
                "reason": reason.name(),
            })
        };
        if conn.0.is_logged_in() {
            self.announce(|| self.account_subjects(conn, "DISCONNECT"), "client_disconnect", fields);
        } else if reason == CloseReason::AuthenticationFailure {
            self.announce(|| self.server_subjects("CLIENT.AUTH.ERR"), "client_disconnect", fields);
        }
    }

    fn account_subjects(&self, conn: &ConnHandle, event: &str) -> [String; 2] {
        let account = conn.account().as_str();
        [self.inner.account_name(account), account].map(|name| format!("$SYS.ACCOUNT.{name}.{event}"))
    }

    fn server_subjects(&self, event: &str) -> [String; 2] {
        let id = self.inner.info.lock().server_id.clone();
        let former_id = self.inner.labels.get().map_or(&id, |labels| &labels.former_id);
        [&id, former_id].map(|id| format!("$SYS.SERVER.{id}.{event}"))
    }

    /// `subjects` returns the event's subject, and the one that released builds use. The second gets a copy only if a
    /// subscription would otherwise miss the event, so that a wildcard does not usually receive it twice.
    fn announce(&self, subjects: impl FnOnce() -> [String; 2], kind: &str, fields: impl FnOnce() -> Value) {
        let Some(system) = self.existing_router(&Account::new(SYSTEM_ACCOUNT)) else { return };
        let [subject, former] = subjects().map(String::into_bytes);
        let needs_copy = former != subject && system.is_wanted_apart_from(&former, &subject);
        if needs_copy || system.is_wanted(&subject) {
            let mut event = fields();
            event["type"] = format!("io.nats.server.advisory.v1.{kind}").into();
            event["id"] = format!("{:022X}", rand::random::<u128>() >> 40).into();
            event["timestamp"] = now();
            event["server"] = self.describe_server();
            let event = event.to_string();
            let msg = Inbound { subject: &subject, reply: None, headers: &[], payload: event.as_bytes() };
            system.publish(&msg);
            if needs_copy {
                system.publish(&Inbound { subject: &former, ..msg });
            }
        }
    }
}
