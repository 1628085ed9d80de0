//! The task that keeps one stream's replica open for as long as the catalog places it on this node.
//!
//! Each attempt compares the catalog with the *member file*, which names the Raft id that the files on disk belong to.
//! It then opens the replica and runs it until it stops. After a transient failure, the supervisor reopens the files.
//! After corruption or another permanent failure, it *repairs* a replica that has peers: the replica is quarantined,
//! and rejoins as a new member with their data (see `rejoin`). A voter of a pair keeps its id (see `refill`), and the
//! only voter of a group gives up its learners instead (see `salvage`). Any other replica without peers is left to an
//! administrator. A replica that may have lost acknowledged entries is quarantined before it runs. When the stream has
//! moved to other nodes, the supervisor passes on its record of losses, deletes its files and ends.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::RecoveryCause;
use headwater_core::catalog::{PlacedHere, Regrouped, StreamEntry};
use headwater_core::ids::{LogPosition, RaftNodeId, StreamId, Timestamp};
use headwater_core::rejoin::Standing;
use headwater_core::replica::lifecycle::{Failure, Lifecycle};
use headwater_storage::replica_file::ReplicaFile;

use super::open::{Opened, open};
use super::rejoin::{Quarantine, Release};
use super::{groups_of, in_memory, is_on_former_store, remove_files, resize};
use crate::driver::{Recovery, pass_on_losses};
use crate::files::{OpenError, claim};
use crate::machine::Machine;
use crate::panics::contain;
use crate::recorder::{Start, cause_of};
use crate::{Replica, ReplicaSpec, Replicas};

const RETRY: Duration = Duration::from_secs(5);
const CATALOG_POLL: Duration = Duration::from_millis(100);

/// Whether to try again, and after how long.
type Next = ControlFlow<(), Duration>;
const AT_ONCE: Next = Continue(Duration::ZERO);

pub(super) struct Supervisor {
    set: Replicas,
    stream: StreamId,
    recovery: Arc<Recovery>,
    is_first_attempt: bool,
    /// No attempt has found a member to run yet, so whatever the WAL has of the stream is from an earlier process.
    has_run_no_member: bool,
    /// The stream's creation time at the last attempt. It changes when an in-memory stream starts empty.
    created: Option<Timestamp>,
}

impl Supervisor {
    pub(super) fn new(set: Replicas, stream: StreamId, recovery: Arc<Recovery>) -> Self {
        Self { set, stream, recovery, is_first_attempt: true, has_run_no_member: true, created: None }
    }

    pub(super) async fn run(mut self) {
        while self.set.is_known(self.stream) && !self.is_node_stopped() {
            let Continue(delay) = self.attempt().await else { return };
            if !delay.is_zero() {
                self.set.env.pause(delay).await;
            }
        }
    }

    /// A node whose copy of the catalog has stopped serves nothing, so it counts as stopped.
    fn is_node_stopped(&self) -> bool {
        self.set.env.stopping.is_cancelled() || self.set.env.catalog.failure().is_some()
    }

    async fn attempt(&mut self) -> Next {
        let (env, stream) = (Arc::clone(&self.set.env), self.stream);
        let Some(entry) = env.entry(stream) else { return Continue(CATALOG_POLL) };
        if self.created.replace(entry.created).is_some_and(|before| before != entry.created) {
            in_memory::forget_losses(&env, stream).await;
        }
        let name = env.node.name.as_str();
        let (file, on_disk) =
            match env.blocking(move |env| ReplicaFile::load(&*env.disk, &env.node.store_dir, stream)).await {
                Ok(file) => (file, file.map(|file| file.raft_id)),
                // Opening the replica reports the error.
                Err(_) => (None, entry.replica_on(name).map(|replica| replica.raft_id)),
            };
        if std::mem::take(&mut self.is_first_attempt) && file.is_some() {
            self.recovery.recorder.lock().begin(cause_of(env.node.last_stop), env.node.started);
        }
        let own = match entry.at(name, env.node.id, on_disk, env.catalog.is_current()) {
            PlacedHere::Member(own) => own,
            PlacedHere::Nothing => {
                let has_files = file.is_some() || (env.is_in_memory() && in_memory::has_log(&env, &entry));
                return self.withdraw(&entry, has_files).await;
            }
            PlacedHere::Unclear => return self.await_catalog(&entry).await,
        };
        let has_run_no_member = std::mem::take(&mut self.has_run_no_member);
        if env.is_in_memory() && entry.is_replicated() {
            let has_restarted = has_run_no_member && file.is_none() && in_memory::was_member(&env, &entry);
            if has_restarted || in_memory::lacks_source(&entry, own, file) {
                return self.replace_lost_member(&entry, own).await;
            }
        }
        // The last member of a group has persisted everything to become an R1 stream, and stays closed until the
        // catalog decides.
        if let Some(file) = file.filter(|file| file.leaves_group && file.raft_id == own) {
            resize::ask_to_leave(&env, &entry, file).await;
            return Continue(CATALOG_POLL);
        }
        // An R1 stream has gained replicas, and its files still belong to its old id.
        let was_r1 =
            |r: &Regrouped| r.had_no_log && r.founder == own && file.is_some_and(|file| file.raft_id == r.source);
        if let Some(regrouped) = entry.regrouped.filter(was_r1)
            && let Err(Failure { why, .. }) = self.checkpoint_r1(&entry, &regrouped).await
        {
            tracing::error!(stream = entry.key.name, error = why, "the R1 stream cannot bootstrap its group");
            self.set.report_unopened(stream, why);
            return Continue(RETRY);
        }
        let may_have_lost = env.is_in_memory() && in_memory::may_inherit_a_loss(&self.set, &entry, own, file).await;
        match self.open(&entry, spec_of(&entry, own)).await {
            Ok(opened) => {
                if may_have_lost {
                    in_memory::record_inherited_loss(&opened.replica);
                }
                self.serve(&entry, opened).await
            }
            Err(error) => self.open_failed(&entry, own, error).await,
        }
    }

    /// Quarantines a member whose copy was in memory when its node restarted, until it has a successor.
    async fn replace_lost_member(&self, entry: &StreamEntry, own: RaftNodeId) -> Next {
        let env = &self.set.env;
        self.recovery.recorder.lock().begin(cause_of(env.node.last_stop), env.node.started);
        in_memory::purge_lost_log(env, entry);
        match self.quarantine(entry, own, Standing::MayHaveLost { last: LogPosition::default() }).await {
            Release::NewMember => AT_ONCE,
            // An in-memory stream never resumes.
            Release::Resume { .. } | Release::Refill | Release::Cancelled => Break(()),
        }
    }

    /// Removes the remaining files of a stream that has no replica on this node.
    async fn withdraw(&mut self, entry: &StreamEntry, has_files: bool) -> Next {
        let (env, stream, groups) = (&self.set.env, self.stream, groups_of(entry));
        let may_have_files = has_files || entry.left.contains(&env.node.name);
        // Boxed, so that healthy streams do not carry its state.
        let keeps_losses = may_have_files && !Box::pin(pass_on_losses(env, stream)).await;
        let removed = if keeps_losses {
            tracing::info!(stream = entry.key.name, "the record of losses stays here until a replica has saved it");
            env.blocking(move |env| claim::remove_data(env, stream, groups)).await
        } else if may_have_files {
            remove_files(&self.set, stream, groups).await
        } else {
            Ok(())
        };
        if let Err(error) = removed {
            tracing::error!(stream = entry.key.name, %error, "the files of a moved replica could not be deleted");
            return Continue(RETRY);
        }
        self.set.end_supervision(self.stream);
        // It may have been placed here again meanwhile.
        env.catalog.reconcile_again(self.stream);
        if keeps_losses { Box::pin(self.retry_passing_on_losses()).await } else { Break(()) }
    }

    /// Supervises the stream again once its record of losses may be deleted. Until then the stream has no supervisor,
    /// so it does not count as a replica that has yet to open, and gets a new one if it is placed here again.
    async fn retry_passing_on_losses(&mut self) -> Next {
        let (env, stream) = (&self.set.env, self.stream);
        let is_elsewhere = |entry: StreamEntry| entry.replica_on(env.node.name.as_str()).is_none();
        loop {
            env.pause(RETRY).await;
            if self.is_node_stopped() || !env.entry(stream).is_some_and(is_elsewhere) {
                return Break(());
            }
            if pass_on_losses(env, stream).await {
                let Some(recovery) = self.set.begin_supervision(stream) else { return Break(()) };
                self.recovery = recovery;
                return AT_ONCE;
            }
        }
    }

    /// Waits while it is unclear which member this node hosts. The files may be newer than this node's copy of the
    /// catalog, and must not be touched until that has caught up. Or the catalog still places the replica on a disk
    /// that this node no longer has.
    async fn await_catalog(&self, entry: &StreamEntry) -> Next {
        let env = &self.set.env;
        let is_lost = |now: &StreamEntry| now.members().count() == 1 && is_on_former_store(env, now);
        if env.catalog.is_current() && env.read_catalog(|catalog| catalog.stream(self.stream).is_some_and(is_lost)) {
            let why = format!(
                "this node has an empty disk in place of the one that held the only copy of {}, whose messages are lost: \
                 delete the stream",
                entry.key.name
            );
            self.set.report_lost(self.stream, why);
        }
        self.until_catalog_is_current().await;
        Continue(CATALOG_POLL)
    }

    async fn until_catalog_is_current(&self) {
        while !self.set.env.catalog.is_current() && !self.is_node_stopped() {
            self.set.env.pause(CATALOG_POLL).await;
        }
    }

    /// Opens a former R1 stream once more without a group, to checkpoint all of it. Its new group starts from that
    /// checkpoint.
    async fn checkpoint_r1(&self, entry: &StreamEntry, regrouped: &Regrouped) -> Result<(), Failure> {
        let spec = ReplicaSpec { group: regrouped.from, is_replicated: false, ..spec_of(entry, regrouped.source) };
        let driver = self.open(entry, spec).await.map_err(|error| Failure::transient(error.to_string()))?.replica.0;
        driver.persist_all().await;
        let failure = driver.failure();
        driver.turn(Machine::close);
        driver.files_released().await;
        failure.map_or(Ok(()), Err)
    }

    async fn open(&self, entry: &StreamEntry, spec: ReplicaSpec) -> Result<Opened, OpenError> {
        let env = &self.set.env;
        let _permit = self.set.opening.acquire().await;
        // Peers may send newer formats as soon as the replica is open, so the disk must first record the cluster's
        // format level.
        env.catalog.follow_format_level().await.map_err(OpenError::FormatLevel)?;
        let _delays_removal = self.recovery.opening.lock().await;
        if !self.set.is_known(self.stream) || env.stopping.is_cancelled() {
            // Opening would recreate the files of a stream that was deleted during the wait.
            return Err(OpenError::Cancelled);
        }
        let (entry, recovery) = (entry.clone(), Arc::clone(&self.recovery));
        let ticks = Arc::clone(&self.set.ticks);
        env.blocking(move |env| contain(|| open(env, spec, &entry, recovery, ticks))?).await
    }

    async fn open_failed(&mut self, entry: &StreamEntry, own: RaftNodeId, error: OpenError) -> Next {
        match error {
            OpenError::Cancelled => return Break(()),
            OpenError::Gone { .. } => self.set.report_lost(self.stream, error.to_string()),
            _ => self.set.report_unopened(self.stream, error.to_string()),
        }
        tracing::error!(stream = entry.key.name, %error, "replica not opened");
        let is_unreadable =
            matches!(&error, OpenError::File(cause) | OpenError::Unreadable { cause, .. } if cause.is_failed_read());
        if (error.is_corruption() || is_unreadable)
            && let Some(next) = Box::pin(self.continue_alone(entry, own)).await
        {
            return next;
        }
        if error.is_corruption() {
            self.recovery.recorder.lock().begin(RecoveryCause::Repair, Start::new(self.set.env.host.now()));
            if self.may_repair(entry) {
                return self.repair(entry, own).await;
            }
        }
        Continue(RETRY)
    }

    async fn serve(&mut self, entry: &StreamEntry, Opened { replica, needs_quarantine }: Opened) -> Next {
        let (driver, env) = (&replica.0, &replica.0.env);
        if env.stopping.is_cancelled() || !self.set.opened(&replica) {
            driver.turn(Machine::close);
            return Break(());
        }
        // The catalog may have changed or failed while the files were read.
        env.catalog.reconcile_again(self.stream);
        if let Some(why) = env.catalog.failure() {
            replica.quarantine(&why);
            return Break(());
        }
        if needs_quarantine {
            match self.quarantine(entry, driver.spec.raft_id, Standing::MayHaveLost { last: driver.log_end() }).await {
                Release::NewMember => {
                    driver.turn(Machine::close);
                    driver.files_released().await;
                    return AT_ONCE;
                }
                // Only a corrupt replica is refilled.
                Release::Refill | Release::Cancelled => return Break(()),
                Release::Resume { leader, resumption } => {
                    let (eligible, log_end) = (leader == driver.spec.raft_id, driver.log_end().index);
                    driver.turn(|machine, _| machine.resume_after_loss(resumption, eligible, log_end));
                    driver.spawn(Arc::clone(driver).await_election_of(leader));
                }
            }
        }
        if env.is_in_memory() && !entry.votes(driver.spec.raft_id) {
            driver.spawn(in_memory::watch_as_learner(replica.clone()));
        }
        driver.run(entry).await;
        self.await_reopening(&replica).await?;
        driver.files_released().await;
        tracing::info!(stream = entry.key.name, "reopening the replica");
        AT_ONCE
    }

    /// Waits until reopening a stopped replica can help: the catalog has changed its membership, a transient failure
    /// has had time to pass, or a repair has given it a new id.
    async fn await_reopening(&mut self, replica: &Replica) -> Next {
        let (driver, env, spec) = (&replica.0, &replica.0.env, replica.spec());
        let is_closed = || driver.read(|machine| *machine.lifecycle() == Lifecycle::Closed);
        let is_same_member = |now: &StreamEntry| {
            now.group == spec.group
                && now.members().any(|member| member.raft_id == spec.raft_id)
                && !driver.member_file().leaves_group
        };
        if is_closed() {
            return Break(());
        }
        if self.recovery.salvage.lock().is_due() {
            return AT_ONCE;
        }
        if let Some(now) = env.entry(spec.stream).filter(|now| is_same_member(now) && replica.corruption().is_some())
            && let Some(next) = Box::pin(self.continue_alone(&now, spec.raft_id)).await
        {
            env.pause(next.continue_value().unwrap_or_default()).await;
            return AT_ONCE;
        }
        while env.read_catalog(|catalog| catalog.stream(spec.stream).is_none_or(is_same_member)) {
            let is_transient = driver.failure().is_some_and(|failure| failure.is_transient);
            env.pause(RETRY).await;
            if self.is_node_stopped() || is_closed() {
                return Break(());
            }
            // The last member of a group drops its corrupt messages when it opens, as an R1 stream does.
            let is_last = |now: StreamEntry| now.is_replicated() && now.members().count() == 1;
            if is_transient || (replica.corruption().is_some() && env.entry(spec.stream).is_some_and(is_last)) {
                break;
            }
            // An R1 stream may have gained replicas since it was opened.
            if let Some(now) = env.entry(spec.stream).filter(|now| self.may_repair(now)) {
                return self.repair(&now, spec.raft_id).await;
            }
        }
        AT_ONCE
    }

    /// Gives up the learners of a corrupt member that is its group's only voter, because they cannot repair it. `None`
    /// for any other member.
    async fn continue_alone(&self, entry: &StreamEntry, own: RaftNodeId) -> Option<Next> {
        if entry.members().count() == 1 || !self.set.is_sole_voter(entry, own).await {
            return None;
        }
        if !self.set.env.catalog.is_current() {
            // The stream's members may be others by then.
            self.until_catalog_is_current().await;
            return Some(AT_ONCE);
        }
        let is_alone = self.set.give_up_all_learners(entry, own).await;
        // The pause lets this node's catalog apply the change.
        Some(Continue(if is_alone { CATALOG_POLL } else { RETRY }))
    }

    fn may_repair(&self, entry: &StreamEntry) -> bool {
        entry.members().count() > 1 && self.recovery.has_repairs_left()
    }

    async fn repair(&mut self, entry: &StreamEntry, own: RaftNodeId) -> Next {
        match self.quarantine(entry, own, Standing::Damaged).await {
            Release::NewMember => {}
            Release::Refill => {
                if let Err(error) = self.discard_data(entry, own).await {
                    tracing::error!(stream = entry.key.name, %error, "the corrupt replica's files could not be deleted");
                    return Continue(RETRY);
                }
            }
            // Does not occur: a group never resumes while one of its replicas reports `Damaged`.
            Release::Resume { .. } => return AT_ONCE,
            Release::Cancelled => return Break(()),
        }
        *self.recovery.repairs.lock() += 1;
        AT_ONCE
    }

    /// Leaves the member `own` without files and log, so that its peer refills it.
    async fn discard_data(&self, entry: &StreamEntry, own: RaftNodeId) -> Result<(), claim::RemoveError> {
        let (stream, group) = (self.stream, entry.group);
        if let Some(stopped) = self.set.get(stream) {
            stopped.0.files_released().await;
        }
        let _delays_removal = self.recovery.opening.lock().await;
        if !self.set.is_known(stream) {
            // That would recreate the member file of a deleted stream.
            return Ok(());
        }
        tracing::warn!(stream = entry.key.name, "discarding this corrupt replica, to copy its only peer");
        self.set.env.blocking(move |env| claim::discard(env, stream, group, own)).await
    }

    async fn quarantine(&self, entry: &StreamEntry, own: RaftNodeId, standing: Standing) -> Release {
        // Boxed, so that healthy streams do not carry its state.
        Box::pin(Quarantine { set: &self.set, recovery: &self.recovery, entry, own }.run(standing)).await
    }
}

fn spec_of(entry: &StreamEntry, raft_id: RaftNodeId) -> ReplicaSpec {
    ReplicaSpec {
        stream: entry.id,
        group: entry.group,
        raft_id,
        account: entry.key.account.clone(),
        name: entry.key.name.clone(),
        is_replicated: entry.is_replicated(),
    }
}
