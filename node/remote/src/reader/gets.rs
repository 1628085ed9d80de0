//! Reading with `STREAM.MSG.GET`, which works on every stream and returns header bytes as they are stored.
//!
//! Each request asks for the first message from a sequence on, so its response also proves the gap before it. To have
//! many in flight without knowing the gaps, the range ahead is cut into lanes that are walked concurrently.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::future::try_join_all;
use headwater_protocol::api::error::NO_MESSAGE_FOUND;
use headwater_protocol::api::message::StoredMessage;
use headwater_protocol::copy::Message;
use serde::Deserialize;
use serde_json::json;

use super::Origin;
use crate::Error;

pub(super) const LANES_MAX: usize = 128;
/// The messages that a lane should find. In a sparse range, its last response is one that the next lane gets too.
const LANE_MESSAGES: usize = 8;
const LANE_MESSAGES_MAX: usize = 4 * LANE_MESSAGES;
/// How much the number and the width of lanes can grow from one read to the next.
const GROWTH: usize = 4;

#[derive(Deserialize)]
struct Found {
    message: StoredMessage,
}

impl Origin {
    pub(super) async fn first_from(&self, from: u64) -> Result<Option<Message>, Error> {
        self.get(json!({"seq": from, "next_by_subj": self.filter}).to_string(), from).await
    }

    pub(super) async fn newest(&self) -> Result<Option<Message>, Error> {
        self.get(json!({"last_by_subj": self.filter}).to_string(), 0).await
    }

    async fn get(&self, body: String, from: u64) -> Result<Option<Message>, Error> {
        let StoredMessage { subject, seq, headers, payload, time } =
            match self.connection.request(&format!("STREAM.MSG.GET.{}", self.stream), body).await {
                Ok(Found { message }) => message,
                Err(error) if error.is(&NO_MESSAGE_FOUND) => return Ok(None),
                Err(error) => return Err(error),
            };
        if seq < from {
            return Err(Error::Invalid(format!("asked for a message from sequence {from} on, and got {seq}")));
        }
        let time_ns = time.ns().unwrap_or(0);
        Ok(Some(Message { seq, time_ns, subject: subject.into(), headers: headers.into(), payload: payload.into() }))
    }

    /// Moves `after` over the messages that are older than `time_ns`. It bisects, as older servers cannot get by time.
    pub(super) async fn last_before(&self, time_ns: u64, mut after: u64, mut last: u64) -> Result<u64, Error> {
        // Once the start is behind the reader, the first probe ends the search.
        let mut step = 1;
        while after < last {
            match self.first_from(after + step).await? {
                Some(message) if message.time_ns < time_ns => after = message.seq,
                _ => last = after + step - 1,
            }
            step = last.saturating_sub(after).div_ceil(2);
        }
        Ok(after)
    }

    async fn walk(&self, after: u64, end: u64, bytes: &AtomicUsize) -> Result<Lane, Error> {
        let mut lane = Lane { after, through: after, messages: Vec::new() };
        while let Some(message) = self.first_from(lane.through + 1).await? {
            let len = message.encoded_len();
            let is_over_budget = bytes.fetch_add(len, Relaxed) + len > 2 * self.read_bytes;
            lane.through = message.seq;
            lane.messages.push(message);
            if lane.through >= end || is_over_budget || lane.messages.len() == LANE_MESSAGES_MAX {
                break;
            }
        }
        Ok(lane)
    }
}

/// Every message in `after + 1 ..= through`.
struct Lane {
    after: u64,
    through: u64,
    messages: Vec<Message>,
}

/// The shape of the next read, adapted to the size and density of the messages so far.
pub(super) struct Gets {
    lanes: usize,
    width: u64,
}

impl Default for Gets {
    fn default() -> Self {
        Self { lanes: 2, width: LANE_MESSAGES as u64 }
    }
}

impl Gets {
    /// `after` must be below `last`.
    pub(super) async fn read(&mut self, origin: &Origin, after: u64, last: u64) -> Result<Vec<Message>, Error> {
        // After a failure it starts small again: too many large responses make a server drop the connection.
        let Self { lanes, width } = std::mem::take(self);
        let width = width.min((last - after).div_ceil(lanes as u64));
        let bytes = AtomicUsize::new(0);
        let (mut walks, mut start) = (Vec::new(), after);
        while start < last && walks.len() < lanes {
            let end = start.saturating_add(width).min(last);
            walks.push(origin.walk(start, end, &bytes));
            start = end;
        }
        let walked = try_join_all(walks).await?;
        let responses: usize = walked.iter().map(|lane| lane.messages.len()).sum();
        let (mut messages, mut through) = (Vec::new(), after);
        for lane in walked {
            if lane.after > through {
                break;
            }
            messages.extend(lane.messages.into_iter().filter(|message| message.seq > through));
            through = through.max(lane.through);
        }
        if !messages.is_empty() {
            let lane_bytes = LANE_MESSAGES * bytes.load(Relaxed) / responses;
            self.lanes = (origin.read_bytes / lane_bytes).clamp(1, LANES_MAX.min(lanes * GROWTH));
            let fitting = (through - after).saturating_mul(LANE_MESSAGES as u64) / messages.len() as u64;
            self.width = fitting.min(width.saturating_mul(GROWTH as u64));
        }
        Ok(messages)
    }
}
