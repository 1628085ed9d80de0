//! Hands a leader's appends to openraft in the order in which they arrived.

use std::task::{Context, Poll, Waker};

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::errors::RaftError;
use openraft::raft::AppendEntriesRequest;
use tokio::task::unconstrained;

use super::codec::AppendResult;
use super::member::{Member, NotServed};
use super::member_state::MemberState;
use super::types::*;

/// The commit index that an append proves to cover all earlier terms, or 0. A leader knows what its predecessors
/// committed only after it has committed an entry of its own term.
fn proven_commit(request: &AppendEntriesRequest<TypeConfig>) -> u64 {
    match &request.leader_commit {
        Some(id) if id.committed_leader_id().term == request.vote.leader_id().term => id.index(),
        _ => 0,
    }
}

/// An append that has been submitted to openraft.
pub(super) struct Append {
    /// See [`proven_commit`].
    commit: u64,
    response: BoxFuture<'static, Result<AppendResult, RaftError<TypeConfig>>>,
}

impl Append {
    /// Hands the request to openraft before it returns, so that requests stay in order.
    pub(super) fn new(member: &Member, request: AppendEntriesRequest<TypeConfig>) -> Result<Self, NotServed> {
        let ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        member.check_history(&request.vote, ids)?;
        member.shared.record_leader_request();
        Ok(Self::submit(member, request))
    }

    /// As [`new`](Self::new), for a request that was checked before.
    pub(super) fn submit(member: &Member, request: AppendEntriesRequest<TypeConfig>) -> Self {
        let commit = proven_commit(&request);
        let raft = member.raft.clone();
        // Without `unconstrained`, tokio's budget could make the first poll do nothing, and a later request overtake
        // this one.
        let mut response = Box::pin(unconstrained(async move { raft.append_entries(request).await }));
        let response = match response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(response) => std::future::ready(response).boxed(),
            Poll::Pending => response as BoxFuture<'static, _>,
        };
        Self { commit, response }
    }

    /// Waits for openraft's result. If the append was accepted, records the leader contact in `shared`.
    pub(super) async fn result(self, shared: Option<&MemberState>) -> Result<AppendResult, NotServed> {
        let result = self.response.await.map_err(GroupError::from)?;
        if let Some(shared) = shared.filter(|_| result.is_ok()) {
            shared.record_leader_contact(self.commit);
        }
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_proves_only_commits_of_its_own_term() {
        let proven = |leader_commit: Option<LogPos>| {
            proven_commit(&AppendEntriesRequest {
                vote: Vote::new_committed(7, 2),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: leader_commit.map(to_log_id),
            })
        };
        assert_eq!(proven(None), 0);
        assert_eq!(proven(Some(log_pos(6, 40))), 0, "its predecessors may have committed more");
        assert_eq!(proven(Some(log_pos(7, 41))), 41);
    }
}
