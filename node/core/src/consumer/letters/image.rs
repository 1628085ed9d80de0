//! The held dead letters in the consumers' image. Numbers are varints, and texts and bytes follow their length.
//!
//! ```text
//! epoch | last number | paused limit u8 | count | count × letter
//! letter: number | target | consumer | deliveries | reason u8 | detail | seq | stored at | subject | length |
//!         0 in the stream, 1 and headers and payload, or 2 damaged
//! ```

use bytes::Bytes;

use super::super::codec::{Malformed, Reader, put_bytes, put_u64};
use super::{Body, Cause, HeldLetters, Letter, LetterQueue, Original, Reason};
use crate::ids::{StreamSeq, Timestamp};

impl HeldLetters {
    pub(in crate::consumer) fn append_image(&self, out: &mut Vec<u8>) {
        put_u64(out, self.epoch);
        put_u64(out, self.last_number);
        out.push(u8::from(self.has_paused_limit));
        put_u64(out, self.queues.values().map(LetterQueue::messages).sum());
        for (number, Letter { cause, original }) in self.queues.values().flat_map(|queue| &queue.letters) {
            put_u64(out, *number);
            put_bytes(out, cause.target.as_bytes());
            put_bytes(out, cause.consumer.as_bytes());
            put_u64(out, u64::from(cause.deliveries));
            out.push(cause.reason as u8);
            put_bytes(out, cause.detail.as_bytes());
            put_u64(out, original.seq.get());
            put_u64(out, original.stored_at.get());
            put_bytes(out, &original.subject);
            put_u64(out, u64::from(original.len));
            match &original.body {
                Body::InStream => out.push(0),
                Body::Copied { headers, payload } => {
                    out.push(1);
                    put_bytes(out, headers);
                    put_bytes(out, payload);
                }
                Body::Damaged => out.push(2),
            }
        }
    }

    pub(in crate::consumer) fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (epoch, last_number) = (from.u64("letter epoch")?, from.u64("last letter")?);
        // The counter will be incremented, so it must be far from overflowing.
        if !(1..=last_number).contains(&epoch) || last_number > u64::MAX / 4 * 3 {
            return Err(from.fail("last letter"));
        }
        let mut held = Self { epoch, last_number, has_paused_limit: from.u8("paused limit")? != 0, ..Self::default() };
        let mut numbers = std::collections::BTreeSet::new();
        for _ in 0..from.count("letter count", 11)? {
            let number = from.u64("letter number")?;
            if !(epoch..=last_number).contains(&number) || !numbers.insert(number) {
                return Err(from.fail("letter number"));
            }
            held.insert(number, read_letter(from)?);
        }
        Ok(held)
    }
}

fn read_letter(from: &mut Reader<'_>) -> Result<Letter, Malformed> {
    let cause = Cause {
        target: from.text("letter target")?.into(),
        consumer: from.text("letter consumer")?.into(),
        deliveries: from.u32("letter deliveries")?,
        reason: *Reason::ALL.get(usize::from(from.u8("letter reason")?)).ok_or_else(|| from.fail("letter reason"))?,
        detail: from.text("letter detail")?.to_owned(),
    };
    let original = Original {
        seq: StreamSeq::new(from.u64("letter seq")?),
        stored_at: Timestamp::new(from.u64("letter time")?),
        subject: Bytes::copy_from_slice(from.bytes("letter subject")?),
        len: from.u32("letter length")?,
        body: match from.u8("letter body")? {
            0 => Body::InStream,
            1 => Body::Copied {
                headers: Bytes::copy_from_slice(from.bytes("letter headers")?),
                payload: Bytes::copy_from_slice(from.bytes("letter payload")?),
            },
            2 => Body::Damaged,
            _ => return Err(from.fail("letter body")),
        },
    };
    Ok(Letter { cause, original })
}
