//! Batches the heartbeats of all groups to one peer. Heartbeats that fall due within 30 ms travel in one transport
//! frame, and so do their answers. A node with a thousand quiet groups then sends its peers a few dozen frames a second
//! instead of thousands.
//!
//! ```text
//! request:  count u32 | count × ( len u32 | group u64 | target u64 | append request )
//! answer:   count u32 | count × ( status u8 | len u32 | append result, or why there is none )
//! ```

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use headwater_core::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::codec::BadMessage;
use headwater_core::codec::SharedReader;
use headwater_transport::Rejection;

/// How long a heartbeat waits for others to the same peer. It is far below any election timeout, and below the
/// heartbeat's own timeout.
const GATHER: Duration = Duration::from_millis(30);

const ANSWERED: u8 = 0;
const NOT_ANSWERED: u8 = 1;

/// The answer to one heartbeat: an encoded append result, or why there is none.
pub(super) type Answer = Result<Bytes, Rejection>;

struct Beat {
    request: Bytes,
    answer: oneshot::Sender<Answer>,
}

/// Heartbeats that wait for their frame, by peer.
#[derive(Clone, Default)]
pub(super) struct Heartbeats(Arc<Mutex<HashMap<NodeId, Vec<Beat>>>>);

impl Heartbeats {
    /// Sends one heartbeat to `node` and returns its answer. If it is the first heartbeat of a frame, `send_frame` is
    /// used to send that frame.
    pub(super) async fn beat<C, F>(&self, node: NodeId, request: Bytes, send_frame: C) -> Answer
    where
        C: FnOnce(Bytes) -> F + Send + 'static,
        F: Future<Output = Answer> + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = self.0.lock();
            let beats = waiting.entry(node).or_default();
            beats.push(Beat { request, answer });
            beats.len() == 1
        };
        if is_first {
            let this = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(GATHER).await;
                let beats = this.0.lock().remove(&node).unwrap_or_default();
                let answers = send_frame(encode_requests(beats.iter().map(|beat| &beat.request))).await;
                let mut answers = answers.and_then(|body| read_answers(body).map_err(Rejection::failed));
                // Answers are matched to heartbeats by position alone, here from the end.
                for beat in beats.into_iter().rev() {
                    let answer = match &mut answers {
                        Ok(answers) => answers
                            .pop()
                            .unwrap_or_else(|| Err(Rejection::failed("the peer's answer omits this heartbeat"))),
                        Err(why) => Err(why.clone()),
                    };
                    // The group may have stopped meanwhile.
                    let _gone = beat.answer.send(answer);
                }
            });
        }
        answered.await.unwrap_or_else(|_| Err(Rejection::failed("the frame was not sent")))
    }
}

fn count(n: usize) -> u32 {
    u32::try_from(n).expect("fewer than 4 G groups, each request below 4 GiB")
}

pub(super) fn encode_requests<'a>(requests: impl ExactSizeIterator<Item = &'a Bytes>) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + requests.len() * 96);
    out.put_u32_le(count(requests.len()));
    for request in requests {
        out.put_u32_le(count(request.len()));
        out.extend_from_slice(request);
    }
    out.freeze()
}

/// The requests of a frame, each `group | target | append request`.
pub(super) fn read_requests(body: Bytes) -> Result<Vec<Bytes>, BadMessage> {
    let mut r = SharedReader::new(body);
    let mut requests = Vec::new();
    for _ in 0..r.u32()? {
        let len = r.u32()? as usize;
        requests.push(r.raw(len)?);
    }
    Ok(requests)
}

/// The frame that answers [`read_requests`], in the same order.
pub(super) fn encode_answers(answers: &[Answer]) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + answers.len() * 32);
    out.put_u32_le(count(answers.len()));
    for answer in answers {
        let (status, bytes) = match answer {
            Ok(result) => (ANSWERED, result.clone()),
            Err(why) => (NOT_ANSWERED, Bytes::from(why.to_string())),
        };
        out.put_u8(status);
        out.put_u32_le(count(bytes.len()));
        out.extend_from_slice(&bytes);
    }
    out.freeze()
}

pub(super) fn read_answers(body: Bytes) -> Result<Vec<Answer>, BadMessage> {
    let mut r = SharedReader::new(body);
    let mut answers = Vec::new();
    for _ in 0..r.u32()? {
        let (status, len) = (r.u8()?, r.u32()? as usize);
        let bytes = r.raw(len)?;
        answers.push(match status {
            ANSWERED => Ok(bytes),
            _ => Err(Rejection::decode(&bytes)),
        });
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;

    use super::*;

    /// A peer that answers each request with its own bytes, except `odd`.
    fn echo(body: Bytes) -> Answer {
        let requests = read_requests(body).map_err(Rejection::failed)?;
        let answer =
            |request: Bytes| if request == "odd" { Err(Rejection::failed("no such group")) } else { Ok(request) };
        Ok(encode_answers(&requests.into_iter().map(answer).collect::<Vec<_>>()))
    }

    #[tokio::test(start_paused = true)]
    async fn simultaneous_heartbeats_share_a_frame_per_peer() {
        let (heartbeats, frames) = (Heartbeats::default(), Arc::new(AtomicUsize::new(0)));
        let beat = |node: u64, request: String| {
            let frames = Arc::clone(&frames);
            heartbeats.beat(NodeId::new(node), Bytes::from(request), move |body| async move {
                frames.fetch_add(1, Ordering::Relaxed);
                echo(body)
            })
        };
        let answers = join_all((0..200).map(|i| beat(i % 2, format!("group {i}")))).await;
        for (i, answer) in answers.into_iter().enumerate() {
            assert_eq!(answer, Ok(Bytes::from(format!("group {i}"))));
        }
        assert_eq!(frames.load(Ordering::Relaxed), 2, "one frame to each of two peers");
        let (good, odd) = tokio::join!(beat(1, "even".into()), beat(1, "odd".into()));
        assert_eq!((good, odd), (Ok(Bytes::from("even")), Err(Rejection::failed("no such group"))));
        assert_eq!(frames.load(Ordering::Relaxed), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_frame_or_a_short_answer_fails_each_heartbeat() {
        let heartbeats = Heartbeats::default();
        let lost = |_| async { Err(Rejection::failed("the link is down")) };
        let (one, two) = tokio::join!(
            heartbeats.beat(NodeId::new(7), Bytes::from("a"), lost),
            heartbeats.beat(NodeId::new(7), Bytes::from("b"), lost)
        );
        assert_eq!(
            (one, two),
            (Err(Rejection::failed("the link is down")), Err(Rejection::failed("the link is down")))
        );
        let short = |_| async { Ok(Bytes::from_static(&[1, 0, 0, 0, 0, 9])) };
        assert!(heartbeats.beat(NodeId::new(7), Bytes::from("a"), short).await.is_err());
        let none = |_| async { Ok(encode_answers(&[])) };
        assert!(heartbeats.beat(NodeId::new(7), Bytes::from("a"), none).await.is_err());
        assert!(read_requests(Bytes::from_static(&[255, 255, 255, 255, 1])).is_err());
    }
}
