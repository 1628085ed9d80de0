//! `GET /ui/api/stream`: one stream's settings and sequences.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use headwater_replica::Replica;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::held::Held;
use super::kind::Kind;
use super::leaders::{Asked, Leaders};
use super::settings::Settings;
use super::{millis, respond};
use crate::admin::http::error::Refusal;
use crate::config::NodeConfig;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamQuery {
    stream: String,
}

#[derive(Serialize, Deserialize)]
struct Stream {
    kind: Kind,
    settings: Settings,
    created_ms: u64,
    messages: u64,
    bytes: u64,
    first_seq: u64,
    last_seq: u64,
    /// When the last message was stored, or 0.
    last_ms: u64,
    subjects: u64,
    consumers: usize,
    held: Option<Held>,
    /// Whether the node that the viewer asked has `--console-messages`.
    can_browse: bool,
}

pub(crate) async fn get(
    State(leaders): State<Arc<Leaders>>,
    State(config): State<Arc<NodeConfig>>,
    asked: Asked<StreamQuery>,
) -> Result<Response, Refusal> {
    let read = |replica: Replica| async move { Ok::<_, Refusal>(describe(&replica)) };
    let stream = leaders.ask(&asked.origin, &asked.query.stream, read).await?;
    Ok(respond(&Stream { can_browse: config.admin_port.shows_messages, ..stream }))
}

fn describe(replica: &Replica) -> Stream {
    let held = Held::of(&replica.dead_letter_status());
    replica.read(|view| {
        let config: Value = serde_json::from_str(view.state.config_json()).unwrap_or_default();
        let counts = view.state.counts();
        Stream {
            kind: Kind::of(&replica.spec().name),
            settings: Settings::of_stream(&config),
            created_ms: millis(view.state.created()),
            messages: counts.messages,
            bytes: counts.bytes,
            first_seq: counts.first_seq,
            last_seq: counts.last_seq,
            last_ms: millis(counts.last_ts),
            subjects: counts.num_subjects,
            consumers: view.state.consumer_count(),
            held,
            can_browse: false,
        }
    })
}
