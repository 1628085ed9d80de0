//! Every message that the stream ever held, worked out from the log's entries. The production state machine
//! only says which entries took effect and which consumers exist. Each fact carries the log index that established it,
//! so that a lost suffix can be undone.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{Command, Records as _, StreamState};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_replica::View;

use super::consumers::Receipt;
use crate::journal::Journal;

#[derive(Debug)]
pub(super) struct Message {
    pub(super) subject: String,
    pub(super) payload: Bytes,
    pub(super) ts: u64,
    /// What it counts against `max_bytes`.
    pub(super) bytes: u64,
    pub(super) stored_at: u64,
    pub(super) removed_at: Option<u64>,
    pub(super) receipts: BTreeMap<&'static str, Receipt>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    pub(super) messages: BTreeMap<u64, Message>,
    pub(super) live: BTreeSet<u64>,
    /// When each payload was last stored.
    payloads: BTreeMap<Bytes, u64>,
    /// The configurations that clients set, by generation.
    pub(crate) configs: BTreeMap<u64, StreamConfig>,
    /// The messages that the current entry must remove, and why.
    pub(super) due: BTreeMap<u64, &'static str>,
    /// Purges and deletes, by log index.
    pub(super) requests: BTreeMap<u64, Command>,
    /// The acks that clients sent, by consumer and sequence.
    pub(crate) acks_sent: BTreeSet<(&'static str, u64)>,
}

impl Ledger {
    pub(super) fn message(&mut self, seq: u64) -> Result<&mut Message> {
        self.messages.get_mut(&seq).with_context(|| format!("no entry stored message {seq}"))
    }

    pub(crate) fn last_seq(&self) -> u64 {
        self.messages.len() as u64
    }

    pub(crate) fn live(&self) -> &BTreeSet<u64> {
        &self.live
    }

    /// Takes in a new entry, and checks the `state` that it led to. No node's clock has been past `clock`.
    pub(super) fn apply(
        &mut self,
        frame: &[u8],
        state: &StreamState,
        clock: Timestamp,
        journal: &Journal,
    ) -> Result<()> {
        let index = state.applied().index.get();
        let frame = (!frame.is_empty()).then(|| Frame::parse(Bytes::copy_from_slice(frame))).transpose()?;
        let is_effective = |frame: &Frame| state.last_effective() == (frame.header().term, frame.header().ordinal);
        if let Some(frame) = frame.filter(is_effective) {
            let body = frame.body().unwrap_or_default();
            match frame.header().kind {
                FrameKind::Messages => self.store(&frame, state)?,
                FrameKind::Purge => self.purge(index, serde_json::from_slice(body)?),
                FrameKind::DeleteMessage => self.delete(index, serde_json::from_slice(body)?),
                FrameKind::Config => self.reconfigure(state, clock),
                FrameKind::Consumers => self.check_consumers(state)?,
                _ => {}
            }
        }
        ensure!(state.last_seq().get() == self.last_seq(), "it ends at {}, not {}", state.last_seq(), self.last_seq());
        self.check_removals(state, clock, journal)
    }

    pub(super) fn config(&self, state: &StreamState) -> &StreamConfig {
        &self.configs[&state.generation().get()]
    }

    fn store(&mut self, frame: &Frame, state: &StreamState) -> Result<()> {
        for i in 0..frame.header().count {
            let record = frame.owned_record(i).context("a record does not decode")?;
            let (seq, payload) = (record.seq().get(), Bytes::copy_from_slice(record.payload()));
            ensure!(seq == self.last_seq() + 1, "sequence {seq} follows {}", self.last_seq());
            // An age limit caps the duplicate window, which a retry can then outlast.
            let (before, window) =
                (self.payloads.insert(payload.clone(), record.ts().get()), self.config(state).duplicate_window);
            ensure!(
                before.is_none_or(|ts| ts + window as u64 <= record.ts().get()),
                "{payload:?} is stored again at {seq}"
            );
            let message = Message {
                subject: String::from_utf8(record.subject().to_vec())?,
                ts: record.ts().get(),
                // JetStream's overhead for a message with headers in a file.
                bytes: (34 + record.subject().len() + record.headers().len() + payload.len()) as u64,
                payload,
                stored_at: state.applied().index.get(),
                removed_at: None,
                receipts: BTreeMap::new(),
            };
            self.messages.insert(seq, message);
            self.live.insert(seq);
            self.drop_if_unwanted(seq, state);
            self.enforce_limits(state);
        }
        Ok(())
    }

    /// Undoes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        self.requests.split_off(&from);
        self.messages.retain(|_, message| message.stored_at < from);
        for message in self.messages.values_mut() {
            message.removed_at.take_if(|at| *at >= from);
            message.receipts.retain(|_, receipt| receipt.settled_at < from);
        }
        self.payloads = self.messages.values().map(|message| (message.payload.clone(), message.ts)).collect();
        self.live =
            self.messages.iter().filter(|(_, message)| message.removed_at.is_none()).map(|(seq, _)| *seq).collect();
    }

    /// A replica that has applied everything holds exactly the live messages.
    pub(crate) fn check_live(&self, state: &StreamState) -> Result<()> {
        let found: BTreeSet<u64> = state.live_from(StreamSeq::FIRST).map(StreamSeq::get).collect();
        ensure!(found == self.live, "it differs in {:?}", found.symmetric_difference(&self.live).collect::<Vec<_>>());
        Ok(())
    }

    /// Compares the replica's messages from `next` on. Returns false if it stopped at one that must be loaded first.
    pub(crate) fn check_records(&self, view: &View<'_>, next: &mut StreamSeq) -> Result<bool> {
        for seq in view.state.live_from(*next) {
            *next = seq;
            if !view.store.is_ready(seq) {
                return Ok(false);
            }
            let record = view.store.record(seq)?.with_context(|| format!("message {seq} is missing"))?;
            let Message { subject, payload, .. } = &self.messages[&seq.get()];
            ensure!(record.subject() == subject.as_bytes() && record.payload() == payload, "message {seq} differs");
        }
        Ok(true)
    }
}
