//! NATS and HTTP clients on the simulated network. They speak the protocols without the node's code.

mod connection;
pub(crate) mod http;
mod overdue;

use std::fmt;
use std::sync::{Arc, Weak};

use anyhow::{Result, bail};
use headwater_sim::{random, sleep_ms};
use serde_json::Value;
use tokio::sync::Mutex;

pub(crate) use self::connection::{Connection, Inbox, Message};
use crate::world::World;

/// How long a client waits for the answer to a request, as the SDKs do by default.
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 5000;
/// How long a client waits for any other message, unless it has a reason to wait longer.
pub(crate) const TIMEOUT_MS: u64 = 2000;

/// An API error that is not temporary.
#[derive(Debug)]
pub(crate) struct Refused {
    subject: String,
    error: Value,
}

impl Refused {
    pub(crate) fn err_code(&self) -> Option<u64> {
        self.error["err_code"].as_u64()
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.error)
    }
}

impl std::error::Error for Refused {}

/// An application with at most one connection to each node, which it opens again when needed.
pub(crate) struct Client {
    /// By host.
    connections: Vec<Mutex<Option<Arc<Connection>>>>,
    hosts: Arc<parking_lot::Mutex<Vec<usize>>>,
    world: Weak<World>,
}

impl Client {
    pub(crate) fn new(world: &Arc<World>) -> Arc<Self> {
        let connections = (0..world.hosts_max()).map(|_| Mutex::default()).collect();
        Arc::new(Self { connections, hosts: Arc::clone(&world.occupied), world: Arc::downgrade(world) })
    }

    /// `None` if that node accepts no connection now.
    pub(crate) async fn to(&self, host: usize) -> Option<Arc<Connection>> {
        let mut slot = self.connections[host].lock().await;
        if slot.as_ref().is_none_or(|connection| connection.is_closed()) {
            *slot = Connection::open(overdue::Server::on(&self.world, host)).await;
        }
        slot.clone()
    }

    /// A connection to a random node. Waits until there is one.
    pub(crate) async fn any(&self) -> Arc<Connection> {
        loop {
            let host = random::pick(&self.hosts.lock());
            if let Some(connection) = self.to(host).await {
                return connection;
            }
            sleep_ms(50).await;
        }
    }

    /// Repeats a JetStream API request through random nodes until it succeeds, or is permanently refused.
    pub(crate) async fn api_until_done(&self, subject: &str, body: &Value) -> Result<Value> {
        let mut last = None;
        for _ in 0..60 {
            match self.any().await.api(subject, body).await {
                Some(answer) if answer["error"].is_null() => return Ok(answer),
                Some(answer) if answer["error"]["code"] != 503 => {
                    return Err(Refused { subject: subject.to_owned(), error: answer["error"].clone() }.into());
                }
                answer => last = answer,
            }
            sleep_ms(250).await;
        }
        bail!("{subject} never succeeded; the last answer was {last:?}")
    }
}
