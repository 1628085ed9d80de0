//! The held dead letters in the consumers' image. Numbers are varints, and texts and bytes follow their length.
//!
//! ```text
//! epoch | last number | paused limit u8 | count | count × letter
//! letter: number | target | consumer | deliveries | reason u8 | detail | seq | stored at | subject | length |
//!         0 in the stream, 1 and headers and payload, 2 damaged, or 3 and the CRC of the retained record
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;

use super::super::codec::{Malformed, Reader, put_bytes, put_u64};
use super::{Body, Cause, HeldLetters, Letter, LetterQueue, Original, Reason};
use crate::ids::{StreamSeq, Timestamp};

/// Headers or a payload of this size are a part of their own in an encoded image.
const PART_BYTES_MIN: usize = 256;
/// A part ends with the letter that reaches this size, because a buffer that grows is held twice for a moment.
const PART_BYTES: usize = 60 << 10;
/// One for each field.
const LETTER_BYTES_MIN: usize = 11;

impl HeldLetters {
    /// A copy that shares the letters and lacks the indexes, which is only good for an image.
    pub(in crate::consumer) fn clone_for_image(&self) -> Self {
        Self { queues: self.queues.clone(), references: BTreeMap::new(), retained: BTreeMap::new(), ..*self }
    }

    /// The encoding, in parts that share the memory of copied messages. Empty if there has never been a letter.
    pub(crate) fn image_parts(&self) -> Vec<Bytes> {
        let (mut parts, out) = (Vec::new(), &mut Vec::new());
        if !self.was_used() {
            return parts;
        }
        put_u64(out, self.epoch);
        put_u64(out, self.last_number);
        out.push(u8::from(self.has_paused_limit));
        put_u64(out, self.queues.values().map(LetterQueue::messages).sum());
        for (number, letter) in self.queues.values().flat_map(|queue| &queue.letters) {
            let Letter { cause, original } = &**letter;
            if out.len() >= PART_BYTES {
                parts.push(take(out).into());
            }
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
                Body::Copied(copy) => {
                    out.push(1);
                    for bytes in copy.iter() {
                        if bytes.len() < PART_BYTES_MIN {
                            put_bytes(out, bytes);
                        } else {
                            put_u64(out, bytes.len() as u64);
                            parts.extend([Bytes::from(take(out)), bytes.clone()]);
                        }
                    }
                }
                Body::Damaged => out.push(2),
                Body::Retained { crc } => {
                    out.push(3);
                    put_u64(out, u64::from(*crc));
                }
            }
        }
        parts.push(take(out).into());
        parts
    }

    /// Reads only as far as the number of letters.
    pub(in crate::consumer) fn read_count(from: &mut Reader<'_>) -> Result<usize, Malformed> {
        from.skip("last letter", 2)?;
        from.u8("paused limit")?;
        from.count("letter count", LETTER_BYTES_MIN)
    }

    /// `owner` holds the bytes that `from` reads, if the letters may keep them.
    pub(in crate::consumer) fn read(from: &mut Reader<'_>, owner: Option<&Bytes>) -> Result<Self, Malformed> {
        let (epoch, last_number) = (from.u64("letter epoch")?, from.u64("last letter")?);
        // The counter will be incremented, so it must be far from overflowing.
        if !(1..=last_number).contains(&epoch) || last_number > u64::MAX / 4 * 3 {
            return Err(from.fail("last letter"));
        }
        let mut held = Self { epoch, last_number, has_paused_limit: from.u8("paused limit")? != 0, ..Self::default() };
        let (mut numbers, mut copies) = (BTreeSet::new(), Copies { owner, bodies: BTreeMap::new(), bytes: 0 });
        for _ in 0..from.count("letter count", LETTER_BYTES_MIN)? {
            let number = from.u64("letter number")?;
            if !(epoch..=last_number).contains(&number) || !numbers.insert(number) {
                return Err(from.fail("letter number"));
            }
            held.insert(number, read_letter(from, number, &mut copies)?);
        }
        // A node that starts has no space to hold the messages twice, but a few must not keep a large image alive.
        if owner.is_some_and(|image| 2 * copies.bytes < image.len()) {
            held.detach_from_image();
        }
        Ok(held)
    }

    fn detach_from_image(&mut self) {
        let mut detached = BTreeMap::new();
        for letter in self.queues.values_mut().flat_map(|queue| queue.letters.values_mut()) {
            let Body::Copied(copy) = &mut Arc::make_mut(letter).original.body else { continue };
            let own: &Arc<[Bytes; 2]> = detached
                .entry(Arc::as_ptr(copy).addr())
                .or_insert_with(|| Arc::new([Bytes::copy_from_slice(&copy[0]), Bytes::copy_from_slice(&copy[1])]));
            *copy = Arc::clone(own);
        }
    }
}

/// The messages that an image holds copies of. It has one for each letter, and memory has one for all.
struct Copies<'a> {
    owner: Option<&'a Bytes>,
    bodies: BTreeMap<StreamSeq, Arc<[Bytes; 2]>>,
    bytes: usize,
}

impl Copies<'_> {
    fn body(&mut self, seq: StreamSeq, read: [&[u8]; 2]) -> Body {
        let known = self.bodies.get(&seq).filter(|known| [&known[0][..], &known[1][..]] == read).cloned();
        Body::Copied(known.unwrap_or_else(|| {
            let owner = self.owner;
            let body = read.map(|part| owner.map_or_else(|| Bytes::copy_from_slice(part), |all| all.slice_ref(part)));
            let body = Arc::new(body);
            self.bytes += read[0].len() + read[1].len();
            self.bodies.insert(seq, Arc::clone(&body));
            body
        }))
    }
}

fn read_letter(from: &mut Reader<'_>, number: u64, copies: &mut Copies<'_>) -> Result<Letter, Malformed> {
    let cause = Cause {
        target: from.text("letter target")?.into(),
        consumer: from.text("letter consumer")?.into(),
        deliveries: from.u32("letter deliveries")?,
        reason: *Reason::ALL.get(usize::from(from.u8("letter reason")?)).ok_or_else(|| from.fail("letter reason"))?,
        detail: from.text("letter detail")?.into(),
    };
    let seq = StreamSeq::new(from.u64("letter seq")?);
    let original = Original {
        seq,
        // Release 0.2.0 gave an unreadable message no time. A letter's number is about the time at which it was made.
        stored_at: Timestamp::new(Some(from.u64("letter time")?).filter(|time| *time > 0).unwrap_or(number)),
        subject: from.bytes("letter subject")?.into(),
        len: from.u32("letter length")?,
        body: match from.u8("letter body")? {
            0 => Body::InStream,
            1 => copies.body(seq, [from.bytes("letter headers")?, from.bytes("letter payload")?]),
            2 => Body::Damaged,
            3 => Body::Retained { crc: from.u32("letter crc")? },
            _ => return Err(from.fail("letter body")),
        },
    };
    Ok(Letter { cause, original })
}
