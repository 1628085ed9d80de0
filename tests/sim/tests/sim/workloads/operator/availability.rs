//! What a roll must not cost while nothing else fails: a quorum, or a publish.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Result, anyhow, ensure};
use headwater_raft::GroupKind;
use headwater_raft::timing::Timing;
use headwater_sim::{random, sleep_ms};

use crate::client::{Client, Message};
use crate::stream::Stream;
use crate::world::host_of;

/// Longer than a node holds a publish.
const ACK_TIMEOUT_MS: u64 = 6000;

/// Whether no earlier fault can still depose the leader of `stream`: every follower has answered it within the lease,
/// which is shorter than an election timeout. A quorum is not enough, because the remaining follower may have begun an
/// election as a partition healed.
pub(super) fn has_stable_leader(stream: &Stream) -> bool {
    let lease_ms = Timing::of(GroupKind::Stream).lease;
    stream.replicas().filter(|(_, replica)| replica.leads()).any(|(_, leader)| {
        let Some(state) = leader.raft_state() else { return !leader.is_replicated() };
        let has_answered = |voter| state.heard_ms.iter().any(|&(id, ms)| id == voter && ms < lease_ms);
        state.members.voters().into_iter().all(|voter| voter == leader.spec().raft_id || has_answered(voter))
    })
}

/// The catalog and `stream` have a majority of voters that run and have recovered.
pub(super) fn check_quorums(stream: &Stream) -> Result<()> {
    let (world, entry) = (&stream.world, stream.entry());
    let runs = |host: &usize| world.node(*host).is_some_and(|node| node.parts().is_some() && !node.is_stopping());
    ensure!(2 * world.hosts().filter(runs).count() > world.hosts().len(), "the roll costs the catalog its quorum");
    let voters = Vec::from_iter(entry.members().filter(|it| entry.votes(it.raft_id)).map(|it| host_of(&it.node)));
    let serves = |host: &&usize| runs(host) && stream.replica(**host).is_some_and(|replica| replica.is_recovered());
    ensure!(2 * voters.iter().filter(serves).count() > voters.len(), "the roll costs {} its quorum", stream.name);
    Ok(())
}

/// Publishes without retries. Only the stop of the publisher's own node excuses a failure.
pub(super) async fn publish_strictly(stream: Arc<Stream>) {
    // An older connection may lead to a process that has lost power.
    let (world, client) = (&stream.world, Client::new(&stream.world));
    loop {
        sleep_ms(random::below(200)).await;
        let host = world.random_host();
        let Some(node) = world.node(host).filter(|node| world.is_member(host) && !node.is_stopping()) else { continue };
        let Some(connection) = client.to(host).await else { continue };
        let (mut inbox, sent_ms) = (connection.inbox(), world.now_ms());
        let payload = format!("{}-", stream.next_message.fetch_add(1, Ordering::Relaxed));
        connection.publish(&format!("{}.c.0", stream.name), Some(&inbox.subject), &[], payload.as_bytes());
        let answer = inbox.next(ACK_TIMEOUT_MS).await;
        if let Some(seq) = answer.as_ref().and_then(Message::acked_seq) {
            stream.check(|audit| audit.revealed(seq, payload.as_bytes()));
            world.journal.count("published-during-roll", 1);
        } else if !node.is_stopping() {
            let answer = answer.map(|answer| (answer.headers, answer.payload));
            world.journal.check(Err(anyhow!("the roll fails a publish of {sent_ms} ms through n{host}: {answer:?}")));
        }
    }
}
