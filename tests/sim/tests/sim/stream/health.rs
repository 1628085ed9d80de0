//! Whether a stream has recovered, and whether its replicas hold what they should.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use headwater_core::catalog::StreamEntry;
use headwater_core::durability::Durability;
use headwater_core::ids::StreamSeq;
use headwater_core::stream::Records as _;
use headwater_replica::View;
use headwater_storage::disk::Disk as _;

use super::Stream;
use crate::disk::store_path;
use crate::invariants::CONSUMERS;
use crate::world::name_of;

impl Stream {
    /// Whether the stream has a leader, exactly the wanted replicas vote and act as configured, and no other host has
    /// its files.
    pub(crate) fn is_healthy(&self) -> bool {
        self.with_entry(|entry| {
            entry.members().count() == entry.wanted_replicas()
                && entry.is_replicated() == (entry.wanted_replicas() > 1)
                && self.world.hosts().all(|host| self.defect(entry, host).is_none())
                && self.replicas().any(|(_, replica)| replica.leads())
        })
    }

    /// A host that has a file or directory of this stream, and its name.
    pub(crate) fn any_file(&self) -> Option<(usize, String)> {
        let id = self.id.to_string();
        self.world.hosts().find_map(|host| {
            let disk = self.world.host(host).disk.clone();
            let mut files = ["streams", "replicas"].into_iter().flat_map(|dir| disk.list(&store_path(dir))).flatten();
            Some((host, files.find(|file| file.name.split('.').next() == Some(&id))?.name))
        })
    }

    /// How `host` differs from what `entry` asks of it.
    fn defect(&self, entry: &StreamEntry, host: usize) -> Option<&'static str> {
        let Some(member) = entry.replica_on(name_of(host).as_str()) else {
            let has_files = self.world.host(host).disk.list(&store_path(&format!("streams/{}", self.id))).is_ok();
            return has_files.then_some("has files, and is no member");
        };
        let Some(replica) = self.replica(host) else { return Some("has no replica") };
        if replica.spec().raft_id != member.raft_id || !entry.votes(member.raft_id) {
            return Some("does not vote");
        }
        if !replica.is_healthy() {
            return Some("has not recovered");
        }
        replica.read(|view| {
            let (wanted, voters, change) = (entry.wanted_replicas(), view.voters(), view.state.durability());
            // A change without effect, such as that of an R1 stream's flush mode, is not rolled out.
            let acting = |mode: Durability| mode.effective(wanted > 1, view.state.settings().storage).durability;
            if voters.len() != wanted {
                Some("knows other voters")
            } else if view.state.generation() != entry.generation {
                Some("has another configuration")
            } else {
                let is_in_sync =
                    voters.iter().all(|voter| acting(change.effective(*voter)) == acting(change.desired()));
                (!is_in_sync).then_some("knows a voter with another durability")
            }
        })
    }

    /// Whether every replica has applied everything, and nothing is left to consume or remove.
    pub(crate) fn is_idle(&self) -> bool {
        let audit = self.audit.lock();
        self.is_healthy()
            && self.replicas().all(|(_, replica)| {
                replica.read(|view| {
                    !view.state.is_applying()
                        && view.state.applied().index.get() == audit.history.last_index()
                        && audit.ledger.unfinished(view.state, self.world.latest_clock()).is_none()
                })
            })
    }

    /// Every live message is readable on each replica, and the same on all.
    pub(crate) async fn compare_replicas(&self) -> Result<()> {
        let mut known = BTreeMap::new();
        for (host, replica) in self.replicas() {
            let mut next = StreamSeq::FIRST;
            let mut compare = |view: &View<'_>| {
                for seq in view.state.live_from(next) {
                    next = seq;
                    if !view.store.is_ready(seq) {
                        return Ok(None);
                    }
                    let record = view.store.record(seq)?.with_context(|| format!("message {seq} is missing"))?;
                    let found = [record.subject(), record.headers(), record.payload()].concat();
                    ensure!(*known.entry(seq).or_insert_with(|| found.clone()) == found, "message {seq} differs");
                }
                Ok(Some(()))
            };
            // The balancer can remove a replica meanwhile.
            let compared = replica.read_in_slices(|view, _| compare(view).transpose()).await;
            compared.transpose().with_context(|| name_of(host))?;
        }
        Ok(())
    }

    /// Compares each replica with the ledger.
    pub(crate) async fn check_content(&self) -> Result<()> {
        for (host, replica) in self.replicas() {
            replica.read(|view| self.audit.lock().ledger.check_live(view.state)).with_context(|| name_of(host))?;
        }
        for (host, replica) in self.replicas() {
            let mut next = StreamSeq::FIRST;
            let compared = replica.read_in_slices(|view, _| {
                self.audit.lock().ledger.check_records(view, &mut next).map(|is_done| is_done.then_some(())).transpose()
            });
            compared.await.context("the replica stopped").flatten().with_context(|| name_of(host))?;
        }
        Ok(())
    }

    pub(crate) fn describe(&self) -> String {
        let StreamEntry { replicas, leaving, rejoined, .. } = self.entry();
        let mut text = format!("{}: {replicas:?}, leaving {leaving:?}, {rejoined:?}\n", self.name);
        for host in self.world.hosts() {
            if let Some(defect) = self.defect(&self.entry(), host) {
                text += &format!("  n{host} {defect}\n");
            }
            let Some(replica) = self.replica(host) else { continue };
            let (report, marks) = (replica.report(), replica.watermarks());
            let unfinished =
                replica.read(|view| self.audit.lock().ledger.unfinished(view.state, self.world.latest_clock()));
            text += &format!(
                "  n{host}: {:?} in term {}, {:?} {:?}, applied {} of {}, awaiting {unfinished:?}\n",
                report.role, report.term, report.phase, report.phase_why, marks.applied, marks.accepted
            );
            for info in CONSUMERS.iter().filter_map(|name| replica.consumer_info(name, None)) {
                let info = serde_json::json!(info);
                let figures = ["name", "delivered", "ack_floor", "num_ack_pending", "num_pending", "num_waiting"];
                text += &format!("    {}\n", figures.map(|key| format!("{key} {}", info[key])).join(", "));
            }
        }
        text
    }
}
