//! Runs one replica's [`Machine`].
//!
//! A *turn* takes the lock, runs handlers and performs their effects before it unlocks. Most turns run on the stream's
//! thread, but flusher threads and blocking work take turns too. The lock keeps their acks in log order. It is not
//! reentrant, so nothing that a turn calls may start another turn or [`read`](Driver::read).

mod advisories;
mod background;
mod cold_reads;
mod commands;
mod consumers;
mod dead_letters;
mod delivery;
mod effects;
mod flush;
mod forwarding;
mod local;
mod log;
mod loss_copies;
mod raft;
mod read_index;
mod reads;
mod repair;
mod resumed;
mod slices;
mod stall;
mod state_machine;
mod status;
mod tick;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use headwater_core::catalog::UnreadableConfig;
use headwater_core::ids::{RaftNodeId, Timestamp};
use headwater_core::rejoin::Standing;
use headwater_core::replica::lifecycle::Failure;
use headwater_storage::replica_file::ReplicaFile;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::background::SideFiles;
use self::consumers::ConsumerTask;
use self::forwarding::Forwarding;
use self::log::LogDriver;
use self::loss_copies::LossCopies;
pub(crate) use self::loss_copies::pass_on_losses;
use self::stall::Stall;
use self::status::Status;
use crate::histories::Histories;
use crate::machine::{Effects, Machine};
use crate::membership::RecentLogEnd;
use crate::meter::Meter;
use crate::no_sync_mutex::NoSyncMutex;
use crate::ports::{Clients, Env};
use crate::recorder::Recorder;
use crate::set::{Salvage, Verification};
use crate::ticks::Ticks;
use crate::{AckWriter, ReplicaSpec};

/// The recovery state that outlives a reopening of the replica.
#[derive(Default)]
pub(crate) struct Recovery {
    pub(crate) recorder: Mutex<Recorder>,
    /// Starts over whenever the files are opened.
    pub(crate) meter: Mutex<Meter>,
    /// Shared by all replicas of the node.
    pub(crate) histories: Arc<Histories>,
    /// Set while a member is kept from its group because it is corrupt or may have lost acknowledged entries, and after
    /// it resumes until the group has a leader: its id, and the state that it reports to its peers.
    pub(crate) quarantine: Mutex<Option<(RaftNodeId, Standing)>>,
    pub(crate) salvage: Mutex<Salvage>,
    /// How often the replica has discarded its files to be repaired.
    pub(crate) repairs: Mutex<u32>,
    /// Held while the replica's files are being opened, which may create them.
    pub(crate) opening: tokio::sync::Mutex<()>,
}

impl Recovery {
    /// A replica that needs more repairs than this in one boot is left to an administrator.
    const REPAIRS_MAX: u32 = 3;

    pub(crate) fn has_repairs_left(&self) -> bool {
        *self.repairs.lock() < Self::REPAIRS_MAX
    }
}

pub(crate) struct Driver {
    pub(crate) spec: Arc<ReplicaSpec>,
    pub(crate) env: Arc<Env>,
    pub(crate) dir: PathBuf,
    pub(crate) status: Status,
    pub(crate) log: LogDriver,
    pub(crate) acks: AckWriter,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) consumers: Arc<ConsumerTask>,
    /// The check of all blocks that precedes the removal of other replicas.
    pub(crate) verification: Mutex<Verification>,
    /// The one that precedes the refill of a corrupt peer. It does not expire when the members stay as they are.
    pub(crate) refill_verification: Mutex<Verification>,
    pub(crate) recent_log_end: Mutex<RecentLogEnd>,
    /// Locked after the machine, if both are.
    pub(crate) forwarding: Mutex<Forwarding>,
    stall: Mutex<Stall>,
    machine: NoSyncMutex<(Machine, Effects)>,
    clients: Arc<dyn Clients>,
    side_files: SideFiles,
    /// Held while the record of losses is being sent to other members.
    loss_copies: tokio::sync::Mutex<LossCopies>,
    /// Wakes the task that proposes frames. `log_task_soon` does so after a short delay.
    log_task: Notify,
    log_task_soon: Notify,
    waiters: Notify,
    ticks: Arc<Ticks>,
    /// The replica has not requested the next tick, because nothing is due.
    skips_ticks: AtomicBool,
    /// Its group slept at the last tick.
    was_asleep: AtomicBool,
    /// Held by the publisher that is next when the replica stops being full.
    pub(crate) next_publisher: tokio::sync::Mutex<()>,
    /// Why the catalog's configuration cannot be adopted on this node.
    pub(crate) unreadable_config: Mutex<Option<UnreadableConfig>>,
    /// Held while a configuration is being proposed.
    adopting: Arc<tokio::sync::Mutex<()>>,
}

impl Driver {
    pub(crate) fn new(
        env: Arc<Env>,
        spec: Arc<ReplicaSpec>,
        machine: Machine,
        file: ReplicaFile,
        recovery: Arc<Recovery>,
        ticks: Arc<Ticks>,
    ) -> Arc<Self> {
        let clients = Arc::clone(&env.clients).of_account(&spec.account);
        let driver = Arc::new(Self {
            dir: env.dir_of(spec.stream),
            status: Status::new(&machine),
            log: LogDriver::new(machine.log()),
            acks: AckWriter::new(Arc::clone(&clients), Arc::clone(&env.peers), &spec.name),
            recovery,
            consumers: Arc::default(),
            verification: Mutex::default(),
            refill_verification: Mutex::default(),
            recent_log_end: Mutex::default(),
            forwarding: Mutex::default(),
            stall: Mutex::default(),
            machine: NoSyncMutex::new((machine, Effects::default())),
            clients,
            side_files: SideFiles::new(file),
            loss_copies: tokio::sync::Mutex::default(),
            log_task: Notify::new(),
            log_task_soon: Notify::new(),
            waiters: Notify::new(),
            ticks,
            skips_ticks: AtomicBool::new(false),
            was_asleep: AtomicBool::new(false),
            next_publisher: tokio::sync::Mutex::default(),
            unreadable_config: Mutex::default(),
            adopting: Arc::default(),
            spec,
            env,
        });
        driver.turn(|machine, fx| machine.start(file.weakest, fx));
        driver
    }

    /// Changes the machine, and includes the replica in the next tick.
    pub(crate) fn turn<T>(self: &Arc<Self>, handler: impl FnOnce(&mut Machine, &mut Effects) -> T) -> T {
        self.turn_without_tick(|machine, fx| {
            self.resume_ticks();
            handler(machine, fx)
        })
    }

    /// A turn whose handler pushes [`RequestTick`](crate::machine::Effect::RequestTick) if it leaves work for a tick.
    fn turn_without_tick<T>(self: &Arc<Self>, handler: impl FnOnce(&mut Machine, &mut Effects) -> T) -> T {
        let (machine, fx) = &mut *self.machine.lock();
        let result = handler(machine, fx);
        self.perform(machine, fx);
        result
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Machine) -> T) -> T {
        read(&self.machine.lock().0)
    }

    /// Waits until `is_met` holds. It is checked again after each [`WakeWaiters`](crate::machine::Effect::WakeWaiters).
    pub(crate) async fn until(&self, is_met: impl Fn(&Machine) -> bool) {
        loop {
            let woken = self.waiters.notified();
            if self.read(&is_met) {
                return;
            }
            woken.await;
        }
    }

    /// Runs a task on the replica's thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.env.spawn(self.spec.stream, task);
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.env.host.now()
    }

    pub(crate) fn fail(self: &Arc<Self>, failure: Failure) {
        self.turn(|machine, fx| machine.fail(failure, fx));
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        self.read(|machine| machine.lifecycle().failure())
    }
}
