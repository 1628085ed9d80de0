//! Publishes messages to streams, with their header blocks unchanged, which async-nats cannot do (ADR 38).

use std::sync::Arc;
use std::time::Duration;

use headwater_protocol::api::error::ApiError;
use headwater_protocol::copy::Message;
use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::subject;
use serde::Deserialize;

use crate::connection::UPLOAD_RATE_MIN;
use crate::socket::{Reply, Socket};
use crate::{Connection, Error};

/// Longer than a node holds a publish during an election.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// A stream's acknowledgment of a publish.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct PubAck {
    pub stream: String,
    pub seq: u64,
    #[serde(default)]
    pub duplicate: bool,
}

#[derive(Deserialize)]
struct Rejection {
    error: ApiError,
}

type Outcome = Result<PubAck, Error>;

/// Publishes over a connection of its own. It may be used again after an error.
pub struct Publisher {
    connection: Arc<Connection>,
    socket: Option<Socket>,
}

impl Publisher {
    pub fn new(connection: &Arc<Connection>) -> Self {
        Self { connection: Arc::clone(connection), socket: None }
    }

    /// Sends the messages in order without waiting in between, and returns the outcome of each. Each must have a header
    /// block. One that fails with [`Error::Unavailable`] may have been stored.
    pub async fn publish(&mut self, messages: &[&Message]) -> Vec<Result<PubAck, Error>> {
        let mut outcomes: Vec<Option<Outcome>> = vec![None; messages.len()];
        let bytes: usize = messages.iter().map(|message| message.encoded_len()).sum();
        let timeout = ACK_TIMEOUT + Duration::from_secs(bytes as u64 / UPLOAD_RATE_MIN);
        let ended = tokio::time::timeout(timeout, Box::pin(self.exchange(messages, &mut outcomes))).await;
        let failure = ended.ok().and_then(Result::err);
        let failure = failure.unwrap_or_else(|| Error::Unavailable("no acknowledgment came in time".to_owned()));
        outcomes.into_iter().map(|outcome| outcome.unwrap_or_else(|| Err(failure.clone()))).collect()
    }

    /// An error applies to the messages that it leaves without an outcome.
    async fn exchange(&mut self, messages: &[&Message], outcomes: &mut [Option<Outcome>]) -> Result<(), Error> {
        // White space in a subject would be read as more of the protocol.
        if !messages.iter().all(|message| subject::is_valid(&message.subject)) {
            return Err(Error::Invalid("a message has an invalid subject".to_owned()));
        }
        let mut socket = match self.socket.take() {
            Some(socket) => socket,
            None => {
                // This moves the connection on to a server that answers.
                self.connection.server().await?;
                self.connection.socket().await.map_err(lost)?
            }
        };
        socket.publish(messages).await.map_err(lost)?;
        let (mut unanswered, mut denial) = (messages.len(), None);
        while unanswered > 0 {
            match socket.next_reply().await {
                Ok(reply) => {
                    let slot = index_of(&reply).and_then(|index| outcomes.get_mut(index));
                    if let Some(slot) = slot.filter(|slot| slot.is_none()) {
                        *slot = outcome_of(&reply);
                        unanswered -= usize::from(slot.is_some());
                    }
                }
                // This error is all that a denied publish gets. The server continues with the next one.
                Err(error) if error.to_string().contains("Permissions Violation") => {
                    denial.get_or_insert_with(|| Error::Denied(error.to_string()));
                    unanswered -= 1;
                }
                Err(error) => return Err(denial.unwrap_or_else(|| lost(error))),
            }
        }
        if let Some(denial) = denial {
            return Err(denial);
        }
        self.socket = Some(socket);
        Ok(())
    }
}

fn index_of(reply: &Reply) -> Option<usize> {
    std::str::from_utf8(&reply.subject).ok()?.rsplit_once('.')?.1.parse().ok()
}

/// `None` for the reply of an ordinary subscriber.
fn outcome_of(reply: &Reply) -> Option<Outcome> {
    if let Some((status, _)) = HeaderBlock(&reply.headers).status() {
        return Some(Err(Error::Unavailable(format!("the stream does not answer (status {status})"))));
    }
    match serde_json::from_slice::<Rejection>(&reply.payload) {
        Ok(Rejection { error }) => Some(Err(Error::Api(error))),
        Err(_) => serde_json::from_slice::<PubAck>(&reply.payload).ok().filter(|ack| ack.seq > 0).map(Ok),
    }
}

fn lost(error: std::io::Error) -> Error {
    Error::Unavailable(error.to_string())
}
