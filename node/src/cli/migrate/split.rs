//! Cuts a batch into smaller ones.

use headwater_protocol::copy::Batch;

/// Consecutive batches that each encode to at most `bytes_max`, or hold a single message.
pub(super) fn split(batch: Batch, bytes_max: usize) -> Vec<Batch> {
    let Batch { incarnation, after, through, pending, messages } = batch;
    let empty = |after| Batch { incarnation, after, through, pending, messages: Vec::new() };
    let (head, count) = (empty(0).encode().len(), messages.len());
    let (mut parts, mut part, mut bytes) = (Vec::new(), empty(after), head);
    for (index, message) in messages.into_iter().enumerate() {
        if let Some(last) = part.messages.last().filter(|_| bytes + message.encoded_len() > bytes_max) {
            let through = last.seq;
            parts.push(Batch { through, pending: pending + (count - index) as u64, ..part });
            (part, bytes) = (empty(through), head);
        }
        bytes += message.encoded_len();
        part.messages.push(message);
    }
    parts.push(part);
    parts
}
