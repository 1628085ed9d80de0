//! `GET /ui/api/messages` and `/ui/api/keys`, the only routes of the console that show what a stream holds.
//!
//! The node that the viewer asks checks the admin token and writes the audit log. Both that node and the stream's
//! leader must have `--console-messages`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::USER_AGENT;
use axum::response::Response;
use headwater_protocol::subject;
use headwater_replica::Replica;
use serde::Deserialize;

use super::leaders::{Asked, Leaders, Origin, split_name, stopped};
use super::{pages, respond};
use crate::admin::http::call::require_configured_token;
use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::config::NodeConfig;

const FILTER_BYTES_MAX: usize = 4096;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MessagesQuery {
    stream: String,
    subject: Option<String>,
    /// The sequence at which the page starts.
    from: Option<u64>,
    /// Asks for only this message, with more of its payload.
    seq: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeysQuery {
    stream: String,
    subject: Option<String>,
    #[serde(default)]
    page: usize,
}

pub(crate) async fn messages(
    State(leaders): State<Arc<Leaders>>,
    State(config): State<Arc<NodeConfig>>,
    asked: Asked<MessagesQuery>,
) -> Result<Response, Refusal> {
    let Asked { query: MessagesQuery { stream, subject, from, seq }, origin } = asked;
    admit(&config, &origin, subject.as_deref())?;
    let (filter, permits) = (subject.clone(), Arc::clone(&leaders.message_reads));
    let read = move |replica: Replica| async move {
        let _permit = permits.acquire().await;
        let page = match seq {
            Some(seq) => pages::one(&replica, seq).await?,
            None => pages::messages(&replica, filter.as_deref(), from).await?,
        };
        once_settled(&replica, page).await
    };
    let page = leaders.ask(&origin, &stream, read).await?;
    let sequences: Vec<u64> = page.messages.iter().map(|message| message.seq).collect();
    audit(&origin, "messages", &stream, subject.as_deref(), &sequences)?;
    Ok(respond(&page))
}

pub(crate) async fn keys(
    State(leaders): State<Arc<Leaders>>,
    State(config): State<Arc<NodeConfig>>,
    asked: Asked<KeysQuery>,
) -> Result<Response, Refusal> {
    let Asked { query: KeysQuery { stream, subject, page }, origin } = asked;
    admit(&config, &origin, subject.as_deref())?;
    let (filter, permits) = (subject.clone(), Arc::clone(&leaders.message_reads));
    let read = move |replica: Replica| async move {
        let _permit = permits.acquire().await;
        let keys = pages::keys(&replica, filter.as_deref().unwrap_or(">"), page).await?;
        once_settled(&replica, keys).await
    };
    let page = leaders.ask(&origin, &stream, read).await?;
    let sequences: Vec<u64> = page.keys.iter().map(|key| key.last_seq).collect();
    audit(&origin, "keys", &stream, subject.as_deref(), &sequences)?;
    Ok(respond(&page))
}

/// An R1 stream must not show a message that a crash could still lose.
async fn once_settled<T>(replica: &Replica, page: T) -> Result<T, Refusal> {
    if replica.settled().await { Ok(page) } else { Err(stopped()) }
}

fn admit(config: &NodeConfig, origin: &Origin, filter: Option<&str>) -> Result<(), Refusal> {
    if !config.admin_port.shows_messages {
        let message = format!("node {} runs without --console-messages", config.name);
        return Err(Refusal::new(StatusCode::FORBIDDEN, "browser_off", message));
    }
    if !origin.is_peer {
        require_configured_token(config, &origin.headers)?;
    }
    match filter {
        Some(filter) if filter.len() > FILTER_BYTES_MAX => {
            Err(Refusal::bad("bad_parameter", format!("parameter subject is longer than {FILTER_BYTES_MAX} bytes")))
        }
        Some(filter) if !subject::is_valid(filter.as_bytes()) => {
            Err(query::invalid("subject", filter, "a subject, which may have wildcards"))
        }
        _ => Ok(()),
    }
}

/// Logs what the viewer is about to receive.
fn audit(origin: &Origin, read: &str, qualified: &str, filter: Option<&str>, sequences: &[u64]) -> Result<(), Refusal> {
    let (account, stream) = split_name(qualified)?;
    if !origin.is_peer {
        let remote = origin.remote.map(tracing::field::display);
        let agent = origin.headers.get(USER_AGENT).map(tracing::field::debug);
        let subject = filter.map(tracing::field::debug);
        tracing::info!(target: "audit", remote, agent, %account, ?stream, read, subject, ?sequences, audit = true, "read through the console");
    }
    Ok(())
}
