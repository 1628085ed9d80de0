//! Decides when a leader tells a follower of commits.
//!
//! A *notice* is an append without entries that only carries the commit index. Unless a stream's followers serve reads,
//! no client can tell when they apply an entry. The leader therefore reports commits late, so that followers apply
//! several small entries at once, and sends a notice only when no further append follows in time.
//!
//! That is safe because only the commit index is delayed, never an entry, and Raft lets a follower learn of a commit at
//! any later time. `RaftGroup::expect_follower_reads` suspends the delay.

use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep};

use super::member_state::MemberState;
use super::types::{Entry, GroupKind, LogId, TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;

/// How long appends withhold a commit, and how long a notice waits for the next append.
const DELAY: Duration = Duration::from_millis(200);
/// How long a notice waits while followers serve reads, as those of the catalog always do.
const READ_DELAY: Duration = Duration::from_millis(1);
/// A commit is not withheld behind more data than this, which the follower should apply while it is in the CPU's cache.
const WITHHELD_BYTES_MAX: usize = 64 << 10;

/// The commit notices of one replication stream.
pub(super) struct Notices {
    kind: GroupKind,
    member: Arc<MemberState>,
    sent_commit: Option<LogId>,
    held: Option<Held>,
    /// Moved only when it fires, because most notices never wait that long.
    timer: Pin<Box<Sleep>>,
}

/// A notice that has not been sent yet.
struct Held {
    notice: Request,
    since: Instant,
    /// Payload bytes sent since then.
    bytes: usize,
    due: Instant,
}

impl Notices {
    pub(super) fn new(kind: GroupKind, member: Arc<MemberState>) -> Self {
        Self { kind, member, sent_commit: None, held: None, timer: Box::pin(sleep(Duration::ZERO)) }
    }

    fn followers_serve_reads(&self, now: Instant) -> bool {
        self.kind == GroupKind::Meta || self.member.followers_read_until.lock().is_some_and(|until| now < until)
    }

    /// Holds back a notice, in place of any earlier one.
    pub(super) fn hold(&mut self, notice: Request) {
        if let Some(held) = &mut self.held {
            held.notice = notice;
            return;
        }
        let since = Instant::now();
        let due = since + if self.followers_serve_reads(since) { READ_DELAY } else { DELAY };
        if due < self.timer.deadline() {
            self.timer.as_mut().reset(due);
        }
        self.held = Some(Held { notice, since, bytes: 0, due });
    }

    /// Decides which commit index an append carries. The append replaces the held notice, because one answer serves
    /// both.
    pub(super) fn prepare(&mut self, append: &mut Request) {
        let now = Instant::now();
        let (since, bytes) = self.held.take().map_or((now, 0), |held| (held.since, held.bytes));
        let bytes = bytes + append.entries.iter().map(size).sum::<usize>();
        // The first commit of a term is never withheld, because a follower's recovery waits for it.
        let may_wait = !self.followers_serve_reads(now)
            && self.sent_commit.is_some_and(|sent| sent.committed_leader_id().term == append.vote.leader_id().term)
            && append.leader_commit > self.sent_commit
            && now < since + DELAY
            && bytes < WITHHELD_BYTES_MAX;
        match append.entries.last().filter(|_| may_wait) {
            Some(last) => {
                let (prev_log_id, leader_commit) = (Some(last.log_id), append.leader_commit);
                let notice = Request { vote: append.vote, prev_log_id, entries: Vec::new(), leader_commit };
                self.held = Some(Held { notice, since, bytes, due: now + DELAY });
                append.leader_commit = self.sent_commit;
            }
            None => self.sent_commit = append.leader_commit,
        }
    }

    /// The held notice, once it is due or no append will follow.
    pub(super) fn poll_due(&mut self, cx: &mut Context<'_>, is_last: bool) -> Option<Request> {
        let due = self.held.as_ref()?.due;
        if !is_last && !self.has_passed(due, cx) {
            return None;
        }
        let notice = self.held.take()?.notice;
        self.sent_commit = notice.leader_commit;
        Some(notice)
    }

    fn has_passed(&mut self, due: Instant, cx: &mut Context<'_>) -> bool {
        while self.timer.as_mut().poll(cx).is_ready() {
            if self.timer.deadline() >= due {
                return true;
            }
            self.timer.as_mut().reset(due);
        }
        false
    }
}

fn size(entry: &Entry) -> usize {
    if let EntryPayload::Normal(command) = &entry.payload { command.0.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;
    use crate::types::{Command, Vote, log_pos, to_log_id};

    fn id(term: u64, index: u64) -> LogId {
        to_log_id(log_pos(term, index))
    }

    /// Sends entry `index` of term 2 when `commit` is committed, and returns the commit that it carries.
    fn send(notices: &mut Notices, index: u64, bytes: usize, commit: LogId) -> LogId {
        let entry = Entry { log_id: id(2, index), payload: EntryPayload::Normal(Command(vec![0; bytes].into())) };
        let mut append = Request {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(id(2, index - 1)),
            entries: vec![entry],
            leader_commit: Some(commit),
        };
        notices.prepare(&mut append);
        append.leader_commit.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_stream_reports_one_commit_for_several_entries() {
        let (mut notices, mut commits) = (Notices::new(GroupKind::Stream, Arc::default()), Vec::new());
        for index in 2..10 {
            commits.push(send(&mut notices, index, 100, id(2, index - 1)).index());
            tokio::time::advance(DELAY * 2 / 5).await;
        }
        assert_eq!(commits, [1, 1, 1, 1, 5, 5, 5, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_withheld_commit_is_sent_as_a_notice_when_no_append_follows() {
        let (mut notices, began) = (Notices::new(GroupKind::Stream, Arc::default()), Instant::now());
        send(&mut notices, 2, 100, id(2, 1));
        send(&mut notices, 3, 100, id(2, 3));
        let notice = poll_fn(|cx| notices.poll_due(cx, false).map_or(Poll::Pending, Poll::Ready)).await;
        assert_eq!((notice.prev_log_id, notice.leader_commit), (Some(id(2, 3)), Some(id(2, 3))));
        assert_eq!(began.elapsed(), DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn large_entries_new_terms_and_the_catalog_do_not_wait() {
        for (kind, bytes, first_commit) in [
            (GroupKind::Stream, WITHHELD_BYTES_MAX, id(2, 1)),
            (GroupKind::Stream, 100, id(1, 1)),
            (GroupKind::Meta, 100, id(2, 1)),
        ] {
            let mut notices = Notices::new(kind, Arc::default());
            send(&mut notices, 2, 100, first_commit);
            assert_eq!(send(&mut notices, 3, bytes, id(2, 2)), id(2, 2));
        }
    }
}
