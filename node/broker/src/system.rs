//! Connection events for the system account.

use std::sync::atomic::Ordering::Relaxed;

use headwater_core::ids::Account;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::message::Inbound;
use crate::state::conn::{AUTHENTICATION_FAILURE, ConnHandle};
use crate::state::handlers::SystemRequests;

fn now() -> Value {
    json!(ApiTime::from_ns(headwater_host::clock::now().get()))
}

impl Broker {
    /// Sets the handler of system requests. Only the first call has an effect.
    pub fn set_system(&self, system: impl SystemRequests) {
        self.inner.system.get_or_init(|| Box::new(system));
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
        if !info.cluster.is_empty() {
            server["cluster"] = info.cluster.as_str().into();
        }
        server
    }

    pub(crate) fn announce_connect(&self, conn: &ConnHandle) {
        let subject = || format!("$SYS.ACCOUNT.{}.CONNECT", conn.account());
        self.announce(subject, "client_connect", || json!({ "client": conn.client_info() }));
    }

    /// A client that never logged in is announced only if its login failed.
    pub(crate) fn announce_disconnect(&self, conn: &ConnHandle) {
        let reason = conn.0.activity.lock().close_reason.unwrap_or("Server Shutdown");
        let fields = || {
            let mut client = conn.client_info();
            client["stop"] = now();
            let out = conn.0.out.lock();
            json!({
                "client": client,
                "sent": {"msgs": conn.0.in_messages.load(Relaxed), "bytes": conn.0.in_bytes.load(Relaxed)},
                "received": {"msgs": out.messages, "bytes": out.message_bytes},
                "reason": reason,
            })
        };
        if conn.0.is_logged_in() {
            self.announce(|| format!("$SYS.ACCOUNT.{}.DISCONNECT", conn.account()), "client_disconnect", fields);
        } else if reason == AUTHENTICATION_FAILURE {
            let subject = || format!("$SYS.SERVER.{}.CLIENT.AUTH.ERR", self.inner.info.lock().server_id);
            self.announce(subject, "client_disconnect", fields);
        }
    }

    fn announce(&self, subject: impl FnOnce() -> String, kind: &str, fields: impl FnOnce() -> Value) {
        let Some(system) = self.existing_router(&Account::new(SYSTEM_ACCOUNT)) else { return };
        let subject = subject().into_bytes();
        if system.is_wanted(&subject) {
            let mut event = fields();
            event["type"] = format!("io.nats.server.advisory.v1.{kind}").into();
            event["id"] = format!("{:022X}", rand::random::<u128>() >> 40).into();
            event["timestamp"] = now();
            event["server"] = self.describe_server();
            system.publish(&Inbound {
                subject: &subject,
                reply: None,
                headers: &[],
                payload: event.to_string().as_bytes(),
            });
        }
    }
}
