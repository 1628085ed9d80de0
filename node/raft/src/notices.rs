//! Decides when a leader tells a follower of commits.
//!
//! Unless a stream's followers serve reads, no client can tell when they apply an entry. The leader therefore reports
//! commits late, so that followers apply several small entries at once. If no further append follows, the next heartbeat
//! carries the commit index. Only a follower that waits for a commit gets a *notice*, which is an append without entries.
//!
//! That is safe because only the commit index is delayed, never an entry, and Raft lets a follower learn of a commit at
//! any later time. `RaftGroup::expect_follower_reads` suspends the delay.

use std::future::Future as _;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::rt::watch::WatchReceiver as _;
use tokio::time::{Instant, Sleep, sleep};

use super::member_state::MemberState;
use super::types::{Entry, GroupKind, LogId, TypeConfig};
use super::watch;

type Request = AppendEntriesRequest<TypeConfig>;

/// How long appends withhold a commit.
const DELAY: Duration = Duration::from_millis(200);
/// How long a notice waits for an append that can replace it.
const NOTICE_DELAY: Duration = Duration::from_millis(1);
/// A commit is not withheld behind more data than this, which the follower should apply while it is in the CPU's cache.
const WITHHELD_BYTES_MAX: usize = 64 << 10;

/// The commit notices of one replication stream.
pub(super) struct Notices {
    kind: GroupKind,
    member: Arc<MemberState>,
    reads_until: watch::Receiver<Option<Instant>>,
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
}

impl Notices {
    pub(super) fn new(kind: GroupKind, member: Arc<MemberState>) -> Self {
        Self {
            kind,
            reads_until: member.follower_reads.watch(),
            member,
            sent_commit: None,
            held: None,
            timer: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Whether the follower waits for the commit index of this request. The catalog's followers always serve reads, and
    /// a follower's recovery waits for the first commit of a term.
    fn is_awaited(&self, request: &Request) -> bool {
        self.kind == GroupKind::Meta
            || self.sent_commit.is_none_or(|sent| sent.committed_leader_id().term != request.vote.leader_id().term)
            || self.reads_until.borrow_watched().is_some_and(|until| Instant::now() < until)
    }

    /// Holds back a notice, in place of any earlier one.
    pub(super) fn hold(&mut self, notice: Request) {
        match &mut self.held {
            Some(held) => held.notice = notice,
            None => self.held = Some(Held { notice, since: Instant::now(), bytes: 0 }),
        }
    }

    /// Decides which commit index an append carries. The append replaces the held notice, because one answer serves
    /// both.
    pub(super) fn prepare(&mut self, append: &mut Request) {
        let now = Instant::now();
        let (since, bytes) = self.held.take().map_or((now, 0), |held| (held.since, held.bytes));
        let bytes = bytes + append.entries.iter().map(size).sum::<usize>();
        let may_wait = !self.is_awaited(append)
            && append.leader_commit > self.sent_commit
            && now < since + DELAY
            && bytes < WITHHELD_BYTES_MAX;
        match append.entries.last().filter(|_| may_wait) {
            Some(last) => {
                let (prev_log_id, leader_commit) = (Some(last.log_id), append.leader_commit);
                let notice = Request { vote: append.vote, prev_log_id, entries: Vec::new(), leader_commit };
                self.held = Some(Held { notice, since, bytes });
                append.leader_commit = self.sent_commit;
            }
            None => self.sent_commit = append.leader_commit,
        }
    }

    /// The held notice, once the follower waits for it or no append will follow.
    pub(super) fn poll_due(&mut self, cx: &mut Context<'_>, is_last: bool) -> Option<Request> {
        let held = self.held.as_ref()?;
        // This task is woken when followers begin to serve reads.
        while pin!(self.reads_until.changed()).poll(cx).map(|changed| changed.is_ok()) == Poll::Ready(true) {}
        let due = self.is_awaited(&held.notice).then(|| held.since + NOTICE_DELAY);
        if !is_last && !due.is_some_and(|due| self.has_passed(due, cx)) {
            return None;
        }
        let notice = self.held.take()?.notice;
        self.sent_commit = notice.leader_commit;
        // The heartbeat that put the group to sleep has carried the commit, and a notice would wake it.
        (!self.member.sleep.is_asleep()).then_some(notice)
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

    async fn due(mut notices: Notices) -> Request {
        poll_fn(|cx| notices.poll_due(cx, false).map_or(Poll::Pending, Poll::Ready)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_withheld_commit_is_left_to_heartbeats_until_followers_serve_reads() {
        let member = Arc::<MemberState>::default();
        let mut notices = Notices::new(GroupKind::Stream, Arc::clone(&member));
        send(&mut notices, 2, 100, id(2, 1));
        send(&mut notices, 3, 100, id(2, 3));
        let sending = tokio::spawn(due(notices));
        sleep(100 * DELAY).await;
        assert!(!sending.is_finished());

        let began = Instant::now();
        member.follower_reads.expect(DELAY);
        let notice = tokio::time::timeout(DELAY, sending).await.unwrap().unwrap();
        assert_eq!((notice.prev_log_id, notice.leader_commit), (Some(id(2, 3)), Some(id(2, 3))));
        assert!(began.elapsed() <= NOTICE_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_commit_of_a_term_gets_a_notice() {
        let mut notices = Notices::new(GroupKind::Stream, Arc::default());
        send(&mut notices, 2, 100, id(1, 1));
        let (vote, commit) = (Vote::new_committed(2, 1), Some(id(2, 2)));
        notices.hold(Request { vote, prev_log_id: commit, entries: Vec::new(), leader_commit: commit });
        let notice = tokio::time::timeout(2 * NOTICE_DELAY, due(notices)).await.unwrap();
        assert_eq!(notice.leader_commit, commit);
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
