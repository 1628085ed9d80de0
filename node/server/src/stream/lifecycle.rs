//! Opens and closes this node's replicas as the catalogue says.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use headwater_core::catalog::{NodeName, PlacedHere, Regrouped, Replica, StreamEntry, Verdict};
use headwater_core::ids::{Account, GroupId, RaftNodeId, StreamId, Term};
use headwater_core::recovery::{PhaseLatch, RecoveryPlan};
use headwater_core::rejoin::Standing;

use super::rejoin::{self, Ended};
use super::replica::{Failure, ReplicaSpec, StreamReplica};
use super::{recording, resize};
use crate::format_level;
use crate::jetstream::streams::config_of;
use crate::node::Context;
use crate::panics::contain;
use headwater_raft::{GroupKind, GroupParams, RaftGroup, StartError};

/// A group whose Raft task died is reopened after this long, doubling; beyond the second figure it is given up.
const REOPEN: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// A group that lived this long was not ill when it was opened.
const STABLE: Duration = Duration::from_secs(60);
/// A replica that could not be opened, or had to stop for a reason that may pass, is tried again after this long.
const REOPEN_FAILED: Duration = Duration::from_secs(5);
/// How often the catalogue is looked at while it does not say what to open.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A damaged replica fetches everything from its peers so many times per boot; then something else is wrong.
const REJOINS_MAX: u32 = 3;

/// Makes what is open match the catalog, for the streams that changed since the last call.
pub(crate) async fn reconcile(context: &Arc<Context>) {
    let (index, changed) = context.meta.replica.take_changes();
    let changed = changed.unwrap_or_else(|| {
        let known = context.streams.known();
        context.meta.read(|c| c.streams().map(|entry| entry.id).chain(known).collect())
    });
    let mut entries = Vec::new();
    for id in changed {
        match context.meta.read(|c| c.stream(id).cloned()) {
            Some(entry) => entries.push(entry),
            None if context.streams.is_wanted(id) => close(context, id).await,
            None => {}
        }
    }
    for entry in &entries {
        context.members.know(entry);
        let only = entry.replicas.first().filter(|_| !entry.is_replicated());
        // One whose disk was replaced has it no more.
        let has_it = |replica: &&Replica| context.meta.read(|c| c.hosts(entry, replica));
        let only = only.filter(has_it).map(|replica| entry.incarnation_of(replica));
        let only = only.filter(|node| *node != context.node_id);
        let is_new = context.streams.know(entry.id, &entry.key.name, only);
        context.broker.router(&Account::GLOBAL).add_stream(entry.id, &entry.subjects);
        let is_here = entry.replica_on(&context.config.name).is_some();
        if let Some(replica) = context.streams.local(entry.id) {
            if !is_here {
                replica.make_way("the stream has its replicas on other nodes".to_owned());
            } else if replica.spec.group != entry.group {
                replica.make_way(format!("the stream goes on in group {}", entry.group));
            }
        }
        // Of one that is new to this node there may be something left on its disk.
        if (is_here || is_new) && context.streams.start_opening(entry.id) {
            recording::begin_if_store_replaced(context, entry, is_new);
            tokio::spawn(keep_open(Arc::clone(context), entry.id));
        }
        if let Some(replica) = context.streams.local(entry.id).filter(|r| r.leads()) {
            adopt(&replica, entry);
        }
    }
    context.streams.set_reconciled(index);
    remove_data(context).await;
}

impl StreamReplica {
    /// Announces this replica as the leader of `term`, and has it adopt the catalog's configuration.
    pub(super) fn announce_leadership(&self, term: Term) {
        self.context.claim_leadership(self.spec.stream, term);
        self.context.meta.replica.reconcile_again(self.spec.stream);
        crate::jetstream::events::stream_leader_elected(self);
    }

    /// Whether the first configuration is applied. Until then the stream must not take messages.
    pub(crate) fn is_configured(&self) -> bool {
        if !self.configured.load(Ordering::Relaxed) && self.lock().state.generation().get() > 0 {
            self.configured.store(true, Ordering::Relaxed);
        }
        self.configured.load(Ordering::Relaxed)
    }
}

/// The stream has no replica here, unless it has been placed here again meanwhile.
fn give_up(context: &Context, id: StreamId) {
    context.streams.given_up(id);
    context.meta.replica.reconcile_again(id);
}

/// Opens a replica and runs it until the stream is closed here, or has no replica here any more. One that stopped for a
/// reason that may pass, a full disk for one, is opened anew from its files after a while; one that may have lost
/// something, or is damaged, is kept out of its group until its peers let it in again.
async fn keep_open(context: Arc<Context>, id: StreamId) {
    // A node whose catalogue has stopped serves nothing.
    let is_barred = || context.stopping.is_cancelled() || context.meta.replica.failure().is_some();
    let mut rejoins = 0;
    let mut is_first_attempt = true;
    while context.streams.is_wanted(id) && !is_barred() {
        let Some(entry) = context.meta.read(|c| c.stream(id).cloned()) else {
            pause(&context, LOOK_EVERY).await;
            continue;
        };
        let name = &entry.key.name;
        let (placed, file) = resize::placed_here(&context, &entry).await;
        if std::mem::take(&mut is_first_attempt) && file.is_some() {
            recording::begin_restart(&context, id);
        }
        let own = match placed {
            PlacedHere::Member(own) => own,
            // Nothing was here, or what there was is gone by now.
            PlacedHere::Nothing if file.is_none() && !entry.left.contains(&NodeName::new(&*context.config.name)) => {
                return give_up(&context, id);
            }
            PlacedHere::Nothing => match resize::remove(&context, id, groups_of(&entry)).await {
                Ok(()) => return give_up(&context, id),
                Err(error) => {
                    tracing::error!(
                        stream = name,
                        error,
                        "what is here of the stream, which has other replicas, stays"
                    );
                    pause(&context, REOPEN_FAILED).await;
                    continue;
                }
            },
            PlacedHere::Unclear => {
                let is_lost =
                    |now: &StreamEntry| now.members().count() == 1 && recording::is_on_former_store(&context, now);
                if context.meta.replica.is_current() && context.meta.read(|c| c.stream(id).is_some_and(is_lost)) {
                    let why = format!(
                        "this node has an empty disk in place of the one that held the only copy of {name}, whose messages \
                         are lost: delete the stream"
                    );
                    context.streams.report_lost(id, why);
                }
                // Files may be newer than the catalogue here: that is to catch up first.
                while !context.meta.replica.is_current() && !is_barred() {
                    pause(&context, LOOK_EVERY).await;
                }
                pause(&context, LOOK_EVERY).await;
                continue;
            }
        };
        if let Some(file) = file.filter(|file| file.leaves_group && file.raft_id == own) {
            resize::ask_to_leave(&context, &entry, file).await;
            pause(&context, LOOK_EVERY).await;
            continue;
        }
        let was_alone = |regrouped: &Regrouped| {
            regrouped.had_no_log && regrouped.founder == own && file.is_some_and(|f| f.raft_id == regrouped.source)
        };
        if let Some(regrouped) = entry.regrouped.filter(was_alone)
            && let Err(why) = persist_only_copy(&context, &entry, &regrouped).await
        {
            tracing::error!(
                stream = name,
                error = why,
                "the only copy cannot found its group; its files stay as they are"
            );
            context.streams.not_opened(id, why);
            pause(&context, REOPEN_FAILED).await;
            continue;
        }
        let (replica, standing) = match open(&context, &entry, spec_of(&entry, own)).await {
            Ok(opened) => opened,
            Err(NotOpened { why, is_damage, is_lost }) => {
                tracing::error!(stream = name, error = why, "replica not opened; its files stay as they are");
                if is_lost {
                    context.streams.report_lost(id, why);
                } else {
                    context.streams.not_opened(id, why);
                }
                if is_damage {
                    recording::begin_repair(&context, id);
                }
                if !(is_damage && may_rejoin(&entry, rejoins)) {
                    pause(&context, REOPEN_FAILED).await;
                } else if rejoin::keep_out(&context, &entry, own, Standing::Damaged).await == Ended::NewMember {
                    rejoins += 1;
                }
                continue;
            }
        };
        if context.stopping.is_cancelled() || !context.streams.open(Arc::clone(&replica)) {
            replica.close();
            return;
        }
        // The catalog may have changed while the files were read.
        context.meta.replica.reconcile_again(id);
        if let Some(why) = context.meta.replica.failure() {
            // It came while the files were read.
            replica.quarantine(&mut replica.lock(), &why);
            return;
        }
        if let Some(standing @ Standing::MayHaveLost { .. }) = standing {
            match rejoin::keep_out(&context, &entry, own, standing).await {
                Ended::NewMember => {
                    replica.close();
                    replica.flushed_out().await;
                    continue;
                }
                Ended::Gone => return,
                Ended::Resume { stands, last: furthest } => {
                    replica.lock().left_from = Some(furthest.term);
                    replica.sit_out(!stands);
                    let from = replica.lock().flushing.persisted();
                    let last = rejoin::log_end(&replica).index;
                    replica.lock().phase = PhaseLatch::new(&RecoveryPlan::Replay { from }, last);
                }
            }
        }
        tokio::spawn(Arc::clone(&replica).run_pumps());
        if replica.is_replicated() {
            supervise(&replica, &entry).await;
        } else {
            replica.lock().phase.loaded();
            replica.drive_locally().await;
        }
        replica.stop_pumps();
        if replica.is_closing() {
            return;
        }
        let goes_on = |now: &StreamEntry| {
            now.group == replica.spec.group
                && now.members().any(|member| member.raft_id == own)
                && !replica.leaves_group()
        };
        while context.meta.read(|c| c.stream(id).is_none_or(goes_on)) {
            let passes = replica.lock().failed.as_ref().is_some_and(|f| f.passes);
            pause(&context, REOPEN_FAILED).await;
            if is_barred() || replica.is_closing() {
                return;
            }
            if passes {
                break;
            }
            // An only replica may have got others since it was opened.
            let now = context.meta.read(|c| c.stream(id).cloned()).filter(|now| may_rejoin(now, rejoins));
            if let Some(now) = now {
                match rejoin::keep_out(&context, &now, own, Standing::Damaged).await {
                    Ended::NewMember => rejoins += 1,
                    Ended::Resume { .. } => {}
                    Ended::Gone => return,
                }
                break;
            }
        }
        replica.flushed_out().await;
        tracing::info!(stream = name, "opening the replica anew");
    }
}

/// Whether there are others to fetch everything from. A replica that keeps being damaged is left to a person.
fn may_rejoin(entry: &StreamEntry, rejoins: u32) -> bool {
    entry.members().count() > 1 && rejoins < REJOINS_MAX
}

async fn pause(context: &Context, time: Duration) {
    tokio::select! {
        () = tokio::time::sleep(time) => {}
        () = context.stopping.cancelled() => {}
    }
}

struct NotOpened {
    why: String,
    is_damage: bool,
    /// The files of an R1 stream are gone.
    is_lost: bool,
}

fn spec_of(entry: &StreamEntry, own: RaftNodeId) -> ReplicaSpec {
    ReplicaSpec {
        stream: entry.id,
        group: entry.group,
        raft_id: own,
        name: entry.key.name.clone(),
        is_replicated: entry.is_replicated(),
    }
}

/// The groups that a stream is, and was, in.
fn groups_of(entry: &StreamEntry) -> BTreeSet<GroupId> {
    entry.past_groups.iter().copied().chain([entry.group]).collect()
}

/// Opens the files of what was an only replica as such, once more, until they have everything under a checkpoint: the group
/// that it founds begins there.
async fn persist_only_copy(context: &Arc<Context>, entry: &StreamEntry, regrouped: &Regrouped) -> Result<(), String> {
    let spec = ReplicaSpec { group: regrouped.from, is_replicated: false, ..spec_of(entry, regrouped.source) };
    let (replica, _) = open(context, entry, spec).await.map_err(|NotOpened { why, .. }| why)?;
    replica.persist_all().await;
    let failed = replica.lock().failed.clone();
    replica.close();
    replica.flushed_out().await;
    failed.map_or(Ok(()), |failure| Err(failure.why))
}

async fn open(
    context: &Arc<Context>,
    entry: &StreamEntry,
    spec: ReplicaSpec,
) -> Result<(Arc<StreamReplica>, Option<Standing>), NotOpened> {
    // What the others write may come here as soon as it is open.
    format_level::follow(context).await.map_err(|why| NotOpened { why, is_damage: false, is_lost: false })?;
    let (context, entry) = (Arc::clone(context), entry.clone());
    // It reads every block of the stream.
    let opened = tokio::task::spawn_blocking(move || contain(|| super::open::open(&context, spec, &entry))).await;
    let opened = opened.map_err(|e| e.to_string()).flatten().map_err(|why| NotOpened {
        why,
        is_damage: false,
        is_lost: false,
    })?;
    opened.map_err(|e| NotOpened {
        why: e.to_string(),
        is_damage: e.is_damage(),
        is_lost: matches!(e, super::open::OpenError::Gone { .. }),
    })
}

/// Runs the replica's Raft member, and reopens it on its storage when its task has died. Returns when the replica is
/// closed or has failed; the member has stopped then.
async fn supervise(replica: &Arc<StreamReplica>, entry: &StreamEntry) {
    let voters: BTreeSet<RaftNodeId> = entry.replicas.iter().map(|r| r.raft_id).collect();
    let first = entry.replicas.first().is_some_and(|r| r.raft_id == replica.spec.raft_id);
    let mut wait = REOPEN.0;
    loop {
        if replica.lock().failed.is_some() {
            return;
        }
        let context = &replica.context;
        let started = RaftGroup::start(GroupParams {
            kind: GroupKind::Stream,
            group: replica.spec.group,
            raft_id: replica.spec.raft_id,
            wal: context.wal.clone(),
            sync: Arc::clone(&replica.sync),
            replica: Arc::new(super::replica::Machine(Arc::clone(replica))),
            net: context.net.clone(),
            receiver: context.receiver.clone(),
            staging: super::folders::incoming(&replica.dir),
            own_files: Some(replica.dir.clone()),
        })
        .await;
        let raft = match started {
            Ok(raft) => raft,
            Err(error) => {
                // What is wrong with the files is found anew at every opening; a lack of file descriptors passes.
                let passes = matches!(error, StartError::Raft { .. });
                replica.stop_with(&mut replica.lock(), Failure { why: error.to_string(), passes });
                return;
            }
        };
        replica.lock().phase.loaded();
        raft.stand_for_election(!replica.sits_out());
        replica.set_raft(raft.clone());
        let asks = Arc::clone(replica);
        tokio::spawn(raft.clone().stand_early(move || !asks.sits_out() && asks.lock().failed.is_none()));
        if !entry.replaced {
            tokio::spawn(Arc::clone(replica).found(raft.clone(), voters.clone(), first));
        }
        let opened = Instant::now();
        let why = replica.drive(raft.clone()).await;
        replica.stop_leading(&mut replica.lock());
        raft.shutdown().await;
        replica.follow(None);
        if replica.lock().failed.is_some() || context.stopping.is_cancelled() {
            return;
        }
        replica.flushed_out().await;
        if opened.elapsed() > STABLE {
            wait = REOPEN.0;
        }
        if replica.has_started_over() {
            tracing::info!(stream = replica.spec.name, why, "the group's task starts over");
            replica.reopen();
            continue;
        }
        if wait >= REOPEN.1 {
            // Its log contradicts the group's, for one: then it must not serve what it holds.
            replica.fail(&mut replica.lock(), format!("the group's task died again and again: {why}"));
            return;
        }
        tracing::error!(stream = replica.spec.name, why, "the group's task died; reopening it on its storage");
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(REOPEN.1);
        replica.reopen();
    }
}

/// The leader brings the catalogue's configuration into the group's log.
fn adopt(replica: &Arc<StreamReplica>, entry: &StreamEntry) {
    if replica.lock().state.generation() >= entry.generation || !replica.start_adopting() {
        return;
    }
    let (replica, entry) = (Arc::clone(replica), entry.clone());
    tokio::spawn(async move {
        let adopted = replica.adopt_config(&config_of(&entry), entry.generation).await;
        replica.adopting_done();
        replica.context.streams.signal_progress(entry.id);
        if let Err(error) = adopted {
            tracing::debug!(stream = entry.key.name, %error, "configuration not adopted yet");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        // Retries, or adopts a generation that came meanwhile.
        replica.context.meta.replica.reconcile_again(entry.id);
    });
}

/// The catalogue no longer lists the stream: stop serving it. Data goes only on a removal record.
async fn close(context: &Arc<Context>, id: StreamId) {
    context.broker.router(&Account::GLOBAL).remove_stream(id);
    let Some(replica) = context.streams.forget(id) else { return };
    replica.close();
    if let Some(raft) = replica.raft() {
        raft.shutdown().await;
    }
    replica.stop_pumps();
    replica.flushed_out().await;
}

/// Removes the data of streams with a removal record.
async fn remove_data(context: &Arc<Context>) {
    let name = NodeName::new(context.config.name.clone());
    let due: Vec<(StreamId, BTreeSet<GroupId>)> = context.meta.read(|c| {
        c.removals()
            .filter(|r| r.awaiting.contains(&name) && c.verdict(r.stream.id, &name) == Verdict::Removed)
            .map(|r| (r.stream.id, groups_of(&r.stream)))
            .collect()
    });
    for (id, groups) in due {
        if let Err(error) = resize::remove(context, id, groups).await {
            tracing::error!(stream = %id, error, "the removed stream's data could not be deleted");
        }
    }
}
