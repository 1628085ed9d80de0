//! The last message that was copied from a remote. It identifies the remote's stream when that has a new creation time.

use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Origin, Records};
use headwater_protocol::copy::Message;
use headwater_remote::Landmark;
use headwater_replica::Replica;
use parking_lot::Mutex;

/// How far back a stream with several origins is searched (I-14).
const SEARCH_MESSAGES_MAX: usize = 65_536;
const SEARCH_BYTES_MAX: usize = 256 << 20;
/// Budget units for reading a message.
const READ_COST: u64 = 16;

/// Outlives the readers of one origin.
pub(super) struct LastCopied {
    replica: Replica,
    origin: Origin,
    /// The last message read, with the origin's incarnation. It is remembered because the local stream may have removed
    /// its copy.
    read: Mutex<Option<(u64, Landmark)>>,
}

impl LastCopied {
    pub(super) fn new(replica: &Replica, origin: &Origin) -> Self {
        Self { replica: replica.clone(), origin: origin.clone(), read: Mutex::default() }
    }

    pub(super) fn remember(&self, incarnation: u64, landmark: Landmark) {
        *self.read.lock() = Some((incarnation, landmark));
    }

    pub(super) async fn find(&self, incarnation: u64) -> Option<Landmark> {
        let read = self.read.lock().filter(|(of, _)| *of == incarnation);
        match read {
            Some((_, landmark)) => Some(landmark),
            None => self.search().await,
        }
    }

    async fn search(&self) -> Option<Landmark> {
        let (mut up_to, mut count, mut bytes) = (self.replica.read(|view| view.state.last_seq()), 0, 0);
        let found = self.replica.read_in_slices(|view, budget| {
            while count < SEARCH_MESSAGES_MAX
                && bytes < SEARCH_BYTES_MAX
                && let Some(seq) = view.state.last_live_up_to(up_to)
            {
                if budget.is_spent() || !view.store.is_ready(seq) {
                    return None;
                }
                let Ok(Some(record)) = view.store.record(seq) else { break };
                let copy = record.to_message();
                match self.origin.seq_of(&copy) {
                    Some(_) if self.origin.is_mirror() => return Some(Some(Landmark::mirrored(&copy))),
                    Some(seq) => {
                        let payload = self.origin.payload_of(&copy);
                        return Some(Some(Landmark::sourced(seq, &Message { payload, ..copy })));
                    }
                    None => budget.spend(READ_COST + copy.encoded_len() as u64 / 256),
                }
                (up_to, count, bytes) = (StreamSeq::new(seq.get() - 1), count + 1, bytes + copy.encoded_len());
            }
            Some(None)
        });
        found.await.flatten()
    }
}
