//! The rules for opening a store: which stores are rejected, how the last run ended, and what the hard state becomes.
//! Nothing here touches the disk or the clock.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{bail, ensure};
use headwater_core::ban::Ban;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::Timestamp;
use headwater_core::recovery::{Doubts, Stop};
use headwater_storage::hard_state::HardState;
use headwater_storage::wal::{LastStop, SegmentSeq};

/// What becomes of a store that is not rejected.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Keep,
    /// Its node has left the cluster and was forgotten, so it starts as a new store.
    Empty,
}

/// Decides whether the node with this `--name` and `--format-level` may use the store. `flag` names it in errors.
pub(super) fn admit(flag: &str, state: &HardState, name: &str, format_level: FormatLevel) -> anyhow::Result<Verdict> {
    match state.refused.as_deref().map(Ban::decode) {
        Some(Ban::Forgotten) => return Ok(Verdict::Empty),
        Some(Ban::Quarantined(why)) => bail!(
            "{flag}: the cluster has refused this store: {why}. Restore the newest copy, or move the directory away so \
             that the node rejoins empty and copies its data from its peers"
        ),
        None => {}
    }
    let (level, owner) = (state.format_level, &state.node_name);
    ensure!(
        level <= format_level,
        "{flag} may hold data of format level {level}, but --format-level is {format_level}; remove that setting, \
         because the cluster uses the higher level or was about to"
    );
    ensure!(
        owner == name,
        "{flag} belongs to node {owner:?}, not to --name {name}; use that name, or another directory"
    );
    Ok(Verdict::Keep)
}

/// The ids of the operating system's current boot and of the store's mounts. An unknown one is empty.
pub(super) struct OsIds {
    pub(super) boot: String,
    pub(super) mount: String,
}

/// How the previous run ended, according to the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastRunFacts {
    /// False if the store is new.
    pub(crate) known: bool,
    /// The previous run's *boot epoch*, a number that grows with each start on this store. 0 if the store is new.
    pub(crate) boot_epoch: u64,
    pub(crate) stop: Stop,
    /// Whether any run since the last clean stop may have acknowledged entries that it had not fsynced.
    pub(crate) weak_since: bool,
}

impl LastRunFacts {
    pub(super) fn new(found: Option<&HardState>, OsIds { boot, mount }: &OsIds, log_failed: bool) -> Self {
        let Some(s) = found else {
            let stop = Stop { clean: true, same_boot_and_mount: false, log_failed: false };
            return Self { known: false, boot_epoch: 0, stop, weak_since: false };
        };
        let same_boot_and_mount =
            !boot.is_empty() && !mount.is_empty() && s.os_boot_id == *boot && s.mount_id == *mount;
        let stop = Stop { clean: s.clean_stop, same_boot_and_mount, log_failed };
        Self { known: true, boot_epoch: s.boot_epoch, stop, weak_since: s.weak_since.is_some() }
    }

    /// Whether writes that were not fsynced can be assumed to have survived.
    pub(crate) fn last_stop(&self) -> LastStop {
        if self.stop.kept_written() { LastStop::PageCacheKept } else { LastStop::PowerLost }
    }

    /// Whether every Raft log must reach its checkpoint. If entries may have been acknowledged before their fsync, a
    /// later leader may have truncated a stream's log below it. Only the catalog and the streams that always fsynced
    /// are checked then.
    pub(super) fn checks_all_logs(&self) -> bool {
        !self.weak_since
    }
}

/// The epoch of the next boot. It is greater than the last one, and follows the clock so that two copies of one store
/// do not boot with the same epoch.
fn next_epoch(last: u64, now: Timestamp) -> u64 {
    (last + 1).max(now.get() / 1_000_000)
}

/// The hard state of a new store.
pub(super) fn first_state(name: &str, node_incarnation: u64, os: &OsIds, now: Timestamp) -> HardState {
    HardState {
        cluster_id: None,
        node_name: name.to_owned(),
        node_incarnation,
        boot_epoch: next_epoch(0, now),
        os_boot_id: os.boot.clone(),
        mount_id: os.mount.clone(),
        clean_stop: false,
        weak_since: None,
        doubts: Doubts::default(),
        log_segment: 0,
        refused: None,
        lost: BTreeSet::new(),
        format_level: FormatLevel::ONE,
    }
}

/// The hard state that an existing store saves before its WAL is opened.
pub(super) fn next_state(s: HardState, stop: Stop, os: &OsIds, now: Timestamp) -> HardState {
    let boot_epoch = next_epoch(s.boot_epoch, now);
    // `doubts` keeps the epoch of an unclean boot, so a replica that this run never gets to check is still checked by a
    // later one, even after a clean stop.
    let doubts = s.doubts.started(stop, boot_epoch);
    // After a clean stop everything is on disk, so record the current OS boot and mount at once. If this start is
    // killed, the next one then does not mistake that for a power loss.
    let (os_boot_id, mount_id) =
        if stop.clean { (os.boot.clone(), os.mount.clone()) } else { (s.os_boot_id, s.mount_id) };
    HardState { boot_epoch, os_boot_id, mount_id, clean_stop: false, doubts, ..s }
}

/// What the WAL's directory holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Segments {
    UpTo(SegmentSeq),
    /// None, and the WAL is or was on a volume of its own, which may only be unmounted.
    Misplaced,
    Gone,
}

/// Fails if a cluster member's WAL in `dir` lacks segments. The node may have cast votes and acknowledged entries that
/// it no longer has.
pub(super) fn check_segments(flag: &str, state: &HardState, dir: &Path, found: Segments) -> anyhow::Result<()> {
    let why = match found {
        Segments::Misplaced => bail!(
            "{flag}: its WAL is not in {}. Set --wal-dir to the directory that holds wal-{}, and check that its volume \
             is mounted. If the WAL is lost, replace the store: the node keeps only what it can copy from peers",
            dir.display(),
            state.node_incarnation
        ),
        Segments::Gone => "the WAL is gone, and with it this node's votes".to_owned(),
        Segments::UpTo(newest) if newest.get() < state.log_segment => {
            format!("the WAL ends with segment {newest}, and had segment {} at the last start", state.log_segment)
        }
        Segments::UpTo(_) => return Ok(()),
    };
    bail!(
        "{flag}: {why}. This node may have lost acknowledged entries and must not vote. Restore the WAL, or move the \
         directory away so that the node rejoins empty and copies its data from its peers"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: Stop = Stop { clean: true, same_boot_and_mount: false, log_failed: false };
    const POWER_LOST: Stop = Stop { clean: false, ..CLEAN };
    const KILLED: Stop = Stop { same_boot_and_mount: true, ..POWER_LOST };

    fn os(boot: &str, mount: &str) -> OsIds {
        OsIds { boot: boot.to_owned(), mount: mount.to_owned() }
    }

    fn state() -> HardState {
        HardState { boot_epoch: 7, ..first_state("a", 9, &os("b", "m"), Timestamp::ZERO) }
    }

    #[test]
    fn a_ban_comes_before_the_format_level_and_the_name() {
        let (one, four) = (FormatLevel::ONE, FormatLevel::FOUR);
        for (ban, name, level, expected) in [
            (None, "a", four, Ok(Verdict::Keep)),
            (None, "a", FormatLevel::NEWEST, Ok(Verdict::Keep)),
            (None, "b", four, Err("S belongs to node \"a\", not to --name b;")),
            (None, "b", one, Err("S may hold data of format level 4, but --format-level is 1;")),
            (Some(Ban::Quarantined("old".to_owned())), "b", one, Err("S: the cluster has refused this store: old.")),
            (Some(Ban::Forgotten), "b", one, Ok(Verdict::Empty)),
        ] {
            let state = HardState { refused: ban.as_ref().map(Ban::encode), format_level: four, ..state() };
            match (admit("S", &state, name, level), expected) {
                (Err(error), Err(start)) => assert!(error.to_string().starts_with(start), "{error}"),
                (verdict, expected) => assert_eq!(verdict.ok(), expected.ok(), "{ban:?}, {name}, {level}"),
            }
        }
    }

    #[test]
    fn the_page_cache_is_trusted_only_on_the_same_known_boot_and_mount() {
        for (then, now, log_failed, last_stop) in [
            (os("b", "m"), os("b", "m"), false, LastStop::PageCacheKept),
            (os("b", "m"), os("b", "m"), true, LastStop::PowerLost),
            (os("b", "m"), os("c", "m"), false, LastStop::PowerLost),
            (os("b", "m"), os("b", "n"), false, LastStop::PowerLost),
            (os("", "m"), os("", "m"), false, LastStop::PowerLost),
            (os("b", ""), os("b", ""), false, LastStop::PowerLost),
        ] {
            let state = first_state("a", 9, &then, Timestamp::ZERO);
            let last = LastRunFacts::new(Some(&state), &now, log_failed);
            assert_eq!(last.last_stop(), last_stop, "{state:?}, {:?}, {:?}, {log_failed}", now.boot, now.mount);
        }
    }

    #[test]
    fn the_last_run_is_read_from_the_hard_state() {
        let failed = Stop { log_failed: true, ..POWER_LOST };
        for (found, expected) in [
            (None, (false, 0, CLEAN, true)),
            (Some(state()), (true, 7, failed, true)),
            (Some(HardState { clean_stop: true, ..state() }), (true, 7, Stop { clean: true, ..failed }, true)),
            (Some(HardState { weak_since: Some(Timestamp::ZERO), ..state() }), (true, 7, failed, false)),
        ] {
            let last = LastRunFacts::new(found.as_ref(), &os("c", "m"), true);
            assert_eq!((last.known, last.boot_epoch, last.stop, last.checks_all_logs()), expected, "{found:?}");
        }
    }

    #[test]
    fn an_unclean_boot_keeps_the_old_os_ids_and_is_recorded() {
        let before = HardState { clean_stop: true, doubts: Doubts { unwritten: 3, unsynced: 2 }, ..state() };
        for (stop, now_ms, boot_epoch, (unwritten, unsynced), ids) in [
            (CLEAN, 0, 8, (3, 2), os("c", "n")),
            (KILLED, 0, 8, (8, 2), os("b", "m")),
            (POWER_LOST, 50, 50, (50, 50), os("b", "m")),
        ] {
            let doubts = Doubts { unwritten, unsynced };
            let expected = HardState { boot_epoch, doubts, os_boot_id: ids.boot, mount_id: ids.mount, ..state() };
            assert_eq!(next_state(before.clone(), stop, &os("c", "n"), Timestamp::new(now_ms * 1_000_000)), expected);
        }
    }

    #[test]
    fn a_wal_must_reach_the_newest_segment_of_the_last_start() {
        let (found, first) = (Segments::UpTo(SegmentSeq::FIRST), SegmentSeq::FIRST.get());
        for (found, log_segment, expected) in [
            (found, 0, None),
            (found, first, None),
            (found, first + 1, Some("S: the WAL ends with segment ")),
            (Segments::Gone, 0, Some("S: the WAL is gone,")),
            (Segments::Misplaced, 0, Some("S: its WAL is not in w. Set --wal-dir to the directory that holds wal-9,")),
        ] {
            match (check_segments("S", &HardState { log_segment, ..state() }, Path::new("w"), found), expected) {
                (Err(error), Some(start)) => assert!(error.to_string().starts_with(start), "{error}"),
                (checked, _) => assert_eq!(checked.is_ok(), expected.is_none(), "{found:?}, {log_segment}"),
            }
        }
    }
}
