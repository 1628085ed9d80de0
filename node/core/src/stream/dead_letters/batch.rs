//! The batches in which a leader sends its held dead letters to a target.

use std::sync::Arc;

use bytes::Bytes;
use headwater_protocol::api::dead_letters::header;
use headwater_protocol::copy::{Batch, Message};
use headwater_protocol::headers::HeaderBuilder;
use headwater_protocol::rfc3339;

use crate::consumer::letters::{Body, Letter};
use crate::stream::{Damaged, StreamView};

const BATCH_LETTERS_MAX: usize = 2048;

impl StreamView<'_> {
    /// The oldest letters for `target`, with their numbers as sequences, up to the one that reaches `bytes_max`. `None`
    /// if the store has to finish a read first.
    ///
    /// # Errors
    /// [`Damaged`] if this replica cannot read the first letter's message for now.
    #[doc(hidden)]
    pub fn dead_letter_batch(&self, target: &str, bytes_max: usize) -> Option<Result<Batch, Damaged>> {
        let held = self.state.consumers().letters();
        let (mut batch, mut bytes) = (Batch { incarnation: held.epoch(), ..Batch::default() }, 0);
        for (number, letter) in held.queue(target).into_iter().flat_map(|queue| &queue.letters).take(BATCH_LETTERS_MAX)
        {
            let body = match self.body_of(letter) {
                Some(Ok(body)) => body,
                _ if !batch.messages.is_empty() => break,
                Some(Err(damaged)) => return Some(Err(damaged)),
                None => return None,
            };
            let message = self.message_of(*number, letter, body);
            (batch.through, bytes) = (*number, bytes + message.encoded_len());
            batch.messages.push(message);
            if bytes >= bytes_max {
                break;
            }
        }
        Some(Ok(batch))
    }

    /// The letter's body, which is read if it is in the store.
    fn body_of(&self, letter: &Letter) -> Option<Result<Body, Damaged>> {
        let seq = letter.original.seq;
        match &letter.original.body {
            // Opening an R1 stream drops its corrupt messages.
            Body::InStream if !self.state.is_live(seq) => return Some(Ok(Body::Damaged)),
            Body::InStream | Body::Retained { .. } => {}
            body => return Some(Ok(body.clone())),
        }
        self.records.is_ready(seq).then(|| match self.records.record(seq) {
            Ok(Some(record)) => {
                let Message { headers, payload, .. } = record.to_message();
                Ok(Body::Copied(Arc::new([headers, payload])))
            }
            read if !self.has_peers && (read.is_ok() || self.records.is_damaged(seq)) => Ok(Body::Damaged),
            _ => Err(Damaged { seq }),
        })
    }

    fn message_of(&self, number: u64, Letter { cause, original }: &Letter, body: Body) -> Message {
        let (mut headers, payload) = match &body {
            Body::Copied(copy) => (own_headers(&copy[0]), copy[1].clone()),
            Body::InStream | Body::Retained { .. } | Body::Damaged => (HeaderBuilder::new(), Bytes::new()),
        };
        headers
            .add(header::STREAM, &self.state.settings().name)
            .add(header::CONSUMER, &*cause.consumer)
            .add_number(header::SEQUENCE, original.seq.get())
            .add(header::TIME, rfc3339::format(original.stored_at.get()))
            .add_number(header::DELIVERIES, cause.deliveries.into())
            .add(header::REASON, cause.reason.as_str());
        if !cause.detail.is_empty() {
            headers.add(header::DETAIL, &*cause.detail);
        }
        if body == Body::Damaged {
            headers.add(header::DAMAGED, "true");
        }
        let (subject, headers) = (Bytes::copy_from_slice(&original.subject), headers.finish().into());
        Message { seq: number, time_ns: original.stored_at.get(), subject, headers, payload }
    }
}

/// A message's headers without those of a dead letter, which a publisher may have forged.
fn own_headers(block: &[u8]) -> HeaderBuilder {
    // SDKs differ in which characters they trim from a name, so the prefix counts anywhere in it.
    let prefix = header::PREFIX.as_bytes();
    HeaderBuilder::from_untrusted(block, |name| !name.windows(prefix.len()).any(|it| it.eq_ignore_ascii_case(prefix)))
}
