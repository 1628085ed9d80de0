//! Tags: a few bytes that travel with a command to the other members, and are never written to disk (ADR 82).
//!
//! They follow the entries of an append, where earlier releases do not look. For each entry there is `len + 1 u32 | tag`,
//! or a zero if its tag is not known. An append without any known tag ends with its entries.

use bytes::BytesMut;
use headwater_core::codec::Reader;
use openraft::EntryPayload;

use super::types::Entry;

/// Where a replica keeps the tags of its commands. Called on any thread, and must not block.
#[doc(hidden)]
pub trait Tags: Send + Sync {
    /// Appends a command's tag to `out`. False if it is not known, as after a restart.
    fn write(&self, command: &[u8], out: &mut BytesMut) -> bool;
    /// A leader has sent a command with this tag. The command may never be committed.
    fn receive(&self, command: &[u8], tag: &[u8]);
}

const LEN_BYTES: usize = size_of::<u32>();

pub(super) fn put(tags: &dyn Tags, entries: &[Entry], out: &mut BytesMut) {
    let (start, mut has_any) = (out.len(), false);
    for entry in entries {
        let at = out.len();
        out.extend_from_slice(&[0; LEN_BYTES]);
        if matches!(&entry.payload, EntryPayload::Normal(command) if tags.write(&command.0, out)) {
            let len = u32::try_from(out.len() - at - LEN_BYTES + 1).expect("a tag is far below 4 GiB");
            out[at..at + LEN_BYTES].copy_from_slice(&len.to_le_bytes());
            has_any = true;
        }
    }
    if !has_any {
        out.truncate(start);
    }
}

/// Passes on the tags in `bytes`. Those that are cut short count as unknown.
pub(super) fn read(tags: &dyn Tags, entries: &[Entry], bytes: &[u8]) {
    let mut from = Reader::new(bytes);
    for entry in entries {
        let Ok(len) = from.u32() else { return };
        let Some(len) = (len as usize).checked_sub(1) else { continue };
        let Ok(tag) = from.raw(len) else { return };
        if let EntryPayload::Normal(command) = &entry.payload {
            tags.receive(&command.0, tag);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use parking_lot::Mutex;

    use super::*;
    use crate::codec::{ENTRY_BLANK, ENTRY_COMMAND, entry_from};

    #[derive(Default)]
    struct Known(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

    impl Tags for Known {
        fn write(&self, command: &[u8], out: &mut BytesMut) -> bool {
            self.0.lock().get(command).map(|tag| out.extend_from_slice(tag)).is_some()
        }

        fn receive(&self, command: &[u8], tag: &[u8]) {
            self.0.lock().insert(command.to_vec(), tag.to_vec());
        }
    }

    #[test]
    fn an_empty_tag_differs_from_an_unknown_one_and_a_cut_one_is_unknown() {
        let entries = [(ENTRY_COMMAND, "a"), (ENTRY_BLANK, ""), (ENTRY_COMMAND, "b"), (ENTRY_COMMAND, "c")]
            .map(|(kind, payload)| entry_from(1, 1, kind, payload.into()).unwrap());
        let (leader, mut wire) = (Known::default(), BytesMut::new());
        put(&leader, &entries, &mut wire);
        assert!(wire.is_empty());
        leader.receive(b"a", b"");
        leader.receive(b"c", b"tag");
        put(&leader, &entries, &mut wire);
        assert_eq!(&wire[..], b"\x01\0\0\0\0\0\0\0\0\0\0\0\x04\0\0\0tag");
        let (whole, cut) = (Known::default(), Known::default());
        read(&whole, &entries, &wire);
        read(&cut, &entries, &wire[..wire.len() - 1]);
        assert_eq!(*whole.0.lock(), *leader.0.lock());
        assert_eq!(cut.0.lock().keys().collect::<Vec<_>>(), [b"a"]);
    }
}
