//! Lets requests for pages that can be large take turns, and bounds the pages that wait for their readers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::CONTENT_LENGTH;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use headwater_core::memory::{MemoryBudget, Permit, Purpose};
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::time::{sleep, timeout};

use super::error::Refusal;
use crate::runtime::spawn;

/// A page up to this size needs no permit while it is sent, and a larger one is sent in pieces of this size.
const PIECE_BYTES: usize = 128 << 10;
/// A request loses its turn if it takes this long, as when it waits for a node that is down.
const TURN_MAX: Duration = Duration::from_secs(1);
/// A reader loses its page if it takes no piece for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// It also loses it after this long if another page waits for the memory.
const CONTENDED_HOLD_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// The queue for one route, so that no page waits for the requests of another.
#[derive(Clone)]
pub(crate) struct PageTurns {
    budget: Arc<MemoryBudget>,
    /// Signaled while a page of any route waits for a permit.
    contended: Arc<Notify>,
    next: Arc<Mutex<()>>,
}

impl PageTurns {
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), contended: Arc::default(), next: Arc::default() }
    }

    pub(crate) fn for_another_route(&self) -> Self {
        Self { next: Arc::default(), ..self.clone() }
    }

    /// Waits for a permit. The body's pieces are copies, so a stalled connection does not keep the page.
    async fn in_pieces(&self, page: Bytes) -> Body {
        let mut permit = Permit::new(&self.budget, Purpose::Pages);
        while !permit.try_grow_to(page.len()) {
            self.contended.notify_waiters();
            sleep(POLL).await;
        }
        let ((pieces, mut received), contended) = (mpsc::channel(1), Arc::clone(&self.contended));
        spawn(async move {
            let send = async {
                for piece in page.chunks(PIECE_BYTES) {
                    let Ok(Ok(slot)) = timeout(STALL_TIMEOUT, pieces.reserve()).await else { break };
                    slot.send(Ok::<_, Infallible>(Bytes::copy_from_slice(piece)));
                }
            };
            let must_yield = async {
                sleep(CONTENDED_HOLD_MAX).await;
                contended.notified().await;
            };
            tokio::select! {
                () = send => {}
                () = must_yield => {}
            }
            drop(permit);
        });
        Body::from_stream(futures::stream::poll_fn(move |context| received.poll_recv(context)))
    }
}

pub(crate) async fn in_turn(State(turns): State<PageTurns>, request: Request, next: Next) -> Response {
    let mut turn = Some(turns.next.lock().await);
    let mut building = Box::pin(next.run(request));
    let response = match timeout(TURN_MAX, &mut building).await {
        Ok(response) => response,
        Err(_) => {
            drop(turn.take());
            building.await
        }
    };
    if response.body().size_hint().exact().is_none_or(|bytes| bytes <= PIECE_BYTES as u64) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let page = match to_bytes(body, usize::MAX).await {
        Ok(page) => page,
        Err(error) => return Refusal::unavailable("page", error.to_string()).into_response(),
    };
    head.headers.insert(CONTENT_LENGTH, page.len().into());
    Response::from_parts(head, turns.in_pieces(page).await)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use headwater_core::memory::Limits;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reader_gets_the_whole_page_and_a_stalled_one_loses_it() {
        let (budget, page) = (MemoryBudget::unlimited(), Bytes::from(vec![7; 10 * PIECE_BYTES + 1]));
        let turns = PageTurns::new(&budget);
        let (read, stalled) = (turns.in_pieces(page.clone()).await, turns.in_pieces(page.clone()).await);
        assert_eq!(to_bytes(read, usize::MAX).await.unwrap(), page);
        assert_eq!(budget.reserved(Purpose::Pages), page.len());
        sleep(2 * STALL_TIMEOUT).await;
        assert_eq!(budget.reserved(Purpose::Pages), 0);
        drop(stalled);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_keeps_its_page_only_while_no_other_waits() {
        let turns = PageTurns::new(&MemoryBudget::new(16 << 20, Limits::default()));
        let page = Bytes::from(vec![7; 10 * PIECE_BYTES]);
        let read_slowly = |body: Body| tokio::spawn(body.into_data_stream().then(|_| sleep(STALL_TIMEOUT / 2)).count());
        assert_eq!(read_slowly(turns.in_pieces(page.clone()).await).await.unwrap(), 10);
        let (slow, started) = (read_slowly(turns.in_pieces(page.clone()).await), Instant::now());
        let next = turns.for_another_route().in_pieces(page.clone()).await;
        assert!(started.elapsed() < STALL_TIMEOUT, "{:?}", started.elapsed());
        assert_eq!(to_bytes(next, usize::MAX).await.unwrap(), page);
        assert!(slow.await.unwrap() < 10);
    }
}
