//! Commands at the leader, including those that change its configuration and durability.
//!
//! A change of durability takes several entries: the desired mode, then for each replica a *grant* that lets it switch,
//! and for a stricter mode the replica's completion (see `machine::durability`).

use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{ParsedConfig, StreamEntry};
use headwater_core::consumer::ConsumerId;
use headwater_core::durability::{DurabilityCommand, SYNC_MODE_KEY, SyncMode};
use headwater_core::ids::{Generation, RaftNodeId};
use headwater_core::read_lease;
use headwater_core::stream::{Applied, Command, ConfigChange};
use headwater_protocol::api::stream_config::PersistMode;

use super::Driver;
use crate::env::encode_numbers;
use crate::ports::PeerMessage;
use crate::{CommandError, config};

/// How long a command waits for its quorum. The timeout starts again while large entries are being applied, including
/// the command's own.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const ADOPT_RETRY: Duration = Duration::from_millis(100);

impl Driver {
    /// Proposes a command and waits for its result. After a timeout it may still take effect. `resets` names a consumer
    /// whose delivery must wait for the outcome.
    pub(crate) async fn command(
        self: &Arc<Self>,
        command: Command,
        resets: Option<ConsumerId>,
    ) -> Result<Box<Applied>, CommandError> {
        // Followers must learn of this commit at once: they show the result on their monitoring pages, and a durability
        // change waits for them at each step.
        if let Some(group) = self.log.group() {
            group.expect_follower_reads(read_lease::LEASE);
        }
        let level = self.env.catalog.format_level();
        let mut result = self.turn(|machine, fx| {
            machine.set_format_level(level);
            machine.propose(command, resets, self.now(), fx)
        })?;
        loop {
            let pauses = self.read(|machine| machine.slices.pauses());
            match tokio::time::timeout(COMMAND_TIMEOUT, &mut result).await {
                Ok(result) => return result.unwrap_or(Err(CommandError::Unknown)),
                Err(_) if self.read(|machine| machine.unfinished().is_some() || machine.slices.pauses() > pauses) => {}
                Err(_) => return Err(CommandError::Unknown),
            }
        }
    }

    /// At the leader, proposes the catalog's configuration if it is newer than the applied one. A configuration takes
    /// effect only through the log, so the applied one stays in force if the catalog's is unreadable.
    pub(crate) fn adopt(self: &Arc<Self>, entry: &StreamEntry) {
        self.note_read_consistency(entry);
        let Some(config) = self.read_config(entry) else { return };
        if !self.status.leads() || self.read(|machine| machine.state().generation()) >= entry.generation {
            return;
        }
        let Ok(adopting) = Arc::clone(&self.adopting).try_lock_owned() else { return };
        let (this, generation) = (Arc::clone(self), entry.generation);
        self.spawn(async move {
            let adopted = this.propose_config(&config, generation).await;
            drop(adopting);
            this.env.routing.progressed(this.spec.stream);
            if let Err(error) = adopted {
                tracing::debug!(stream = this.spec.name, %error, "configuration not adopted yet");
                tokio::time::sleep(ADOPT_RETRY).await;
            }
            // This retries after an error, or adopts a generation that arrived meanwhile.
            this.env.catalog.reconcile_again(this.spec.stream);
        });
    }

    /// The entry's configuration. If it is unreadable, records why for the replica's status.
    fn read_config(&self, entry: &StreamEntry) -> Option<Arc<ParsedConfig>> {
        let config = self.env.read_catalog(|catalog| catalog.config_in(entry));
        let known = std::mem::replace(&mut *self.unreadable_config.lock(), config.as_ref().err().cloned());
        if let Err(error) = &config
            && known.as_ref() != Some(error)
        {
            tracing::error!(stream = self.spec.name, %error, "this node cannot adopt the stream's configuration");
        }
        config.ok()
    }

    async fn propose_config(
        self: &Arc<Self>,
        parsed: &ParsedConfig,
        generation: Generation,
    ) -> Result<(), CommandError> {
        let (config, mut desired) = (&parsed.api, parsed.durability);
        let (applied, current, logged, voters) = self.read(|machine| {
            let modes = machine.state().durability();
            (machine.state().generation(), modes.desired(), modes.generation(), machine.view().voters())
        });
        // Releases up to 0.2.0 moved some streams with the async persist mode to `always`. Until the catalog's leader
        // has recorded that, an update that leaves the sync mode unnamed must not weaken them.
        if applied.get() > 0 && current.sync == SyncMode::Always && !config.metadata.contains_key(SYNC_MODE_KEY) {
            desired.sync = SyncMode::Always;
        }
        if desired != current {
            // A new stream starts in the desired mode. Later, each voter keeps its mode until it is granted the change.
            let voters = if applied.get() == 0 { Vec::new() } else { voters };
            // The move to `always` took a generation that the catalog had not reached, so this change could be stale.
            let generation = match config.persist_mode {
                PersistMode::Async => generation.max(Generation::new(logged.get() + 1)),
                PersistMode::Default => generation,
            };
            self.command(Command::Durability(DurabilityCommand::Change { desired, generation, voters }), None).await?;
        }
        if applied < generation {
            let config_json = serde_json::to_string(config).expect("a configuration is plain data");
            let change = ConfigChange { settings: config::settings(config), config_json, generation };
            self.command(Command::Config(Box::new(change)), None).await?;
        }
        Ok(())
    }

    /// Tells the leader that this replica has drained: its earlier entries are as durable as the new mode requires.
    /// Repeated on each tick until the change is complete.
    pub(super) fn report_drained(self: &Arc<Self>, generation: Generation) {
        if self.status.leads() {
            self.complete_change(generation, self.spec.raft_id);
        } else if let Some(leader) = self.status.leader() {
            let body = encode_numbers([self.spec.stream.get(), generation.get(), self.spec.raft_id.get()]);
            self.env.send(leader, PeerMessage::Drained, body);
        }
    }

    /// Logs that `replica` has drained, which completes its part of the durability change `generation`.
    pub(crate) fn complete_change(self: &Arc<Self>, generation: Generation, replica: RaftNodeId) {
        let (this, complete) = (Arc::clone(self), DurabilityCommand::Complete { generation, replica });
        self.spawn(async move {
            let _reported_again = this.command(Command::Durability(complete), None).await;
        });
    }
}
