//! Reading with `STREAM.MSG.GET`, which works on every stream.
//!
//! Each request asks for the first message from a sequence on, so its response also proves the gap before it. To have
//! many in flight without knowing the gaps, the range ahead is cut into lanes that are walked concurrently.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use headwater_protocol::api::error::NO_MESSAGE_FOUND;
use headwater_protocol::api::message::StoredMessage;
use headwater_protocol::copy::Message;
use serde::Deserialize;
use serde_json::json;

use super::{Origin, READ_BYTES};
use crate::Error;

/// If each finds a message of 1 MiB, the responses stay below the 64 MiB at which a server drops a slow client.
const LANES_MAX: usize = 32;
/// The messages that a lane should find. In a sparse range, its last response is one that the next lane gets too.
const LANE_MESSAGES: usize = 16;
const LANE_MESSAGES_MIN: usize = 4;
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

    async fn walk(&self, lane: &mut Lane, bytes: &AtomicUsize) -> Result<(), Error> {
        while let Some(message) = self.first_from(lane.through + 1).await? {
            let len = message.encoded_len();
            let is_over_budget = bytes.fetch_add(len, Relaxed) + len > READ_BYTES;
            lane.through = message.seq;
            lane.messages.push(message);
            if lane.through >= lane.end || is_over_budget || lane.messages.len() == LANE_MESSAGES_MAX {
                break;
            }
        }
        Ok(())
    }
}

/// Every message in `after + 1 ..= through`.
struct Lane {
    after: u64,
    through: u64,
    end: u64,
    messages: Vec<Message>,
}

/// The shape of the next read, adapted to the size and density of the messages so far.
pub(super) struct Gets {
    lanes: usize,
    width: u64,
}

impl Default for Gets {
    fn default() -> Self {
        Self { lanes: 1, width: LANE_MESSAGES as u64 }
    }
}

impl Gets {
    /// `after` must be below `last`.
    pub(super) async fn read(&mut self, origin: &Origin, after: u64, last: u64) -> Result<Vec<Message>, Error> {
        // After a failure it starts small again: too many large responses make a server drop the connection.
        let Self { lanes, width } = std::mem::take(self);
        let width = width.min((last - after).div_ceil(lanes as u64));
        let bytes = AtomicUsize::new(0);
        let (mut walked, mut start) = (Vec::new(), after);
        while start < last && walked.len() < lanes {
            let end = start.saturating_add(width).min(last);
            walked.push(Lane { after: start, through: start, end, messages: Vec::new() });
            start = end;
        }
        let (first, others) = walked.split_first_mut().expect("the range is not empty");
        let is_within_budget = || bytes.load(Relaxed) <= READ_BYTES;
        // Beyond the budget, only the first lane waits for its response. The others' are dropped as they arrive.
        let others = async {
            let mut walks: FuturesUnordered<_> = others.iter_mut().map(|lane| origin.walk(lane, &bytes)).collect();
            while walks.try_next().await?.is_some() && is_within_budget() {}
            Ok(())
        };
        tokio::try_join!(origin.walk(first, &bytes), others)?;
        let responses: usize = walked.iter().map(|lane| lane.messages.len()).sum();
        let (mut messages, mut through) = (Vec::new(), after);
        for lane in walked {
            if lane.after > through {
                break;
            }
            messages.extend(lane.messages.into_iter().filter(|message| message.seq > through));
            through = through.max(lane.through);
        }
        if !messages.is_empty() && is_within_budget() {
            let wanted = (READ_BYTES / 2 * responses).div_ceil(bytes.load(Relaxed));
            self.lanes = wanted.div_ceil(LANE_MESSAGES_MIN).min(LANES_MAX).min(lanes * GROWTH);
            let in_each = (wanted / self.lanes).min(LANE_MESSAGES);
            let fitting = (through - after).saturating_mul(in_each as u64) / messages.len() as u64;
            self.width = fitting.min(width.saturating_mul(GROWTH as u64));
        }
        Ok(messages)
    }
}
