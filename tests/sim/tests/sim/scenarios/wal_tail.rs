//! The end of a WAL is corrupt or torn.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use headwater_core::format_level::FormatLevel;
use headwater_raft::Role;
use headwater_storage::disk::{Disk as _, read_file};
use headwater_storage::wal::{LastStop, ScanEnd, Wal};

use super::*;
use crate::disk::store_path;
use crate::stream::{ALWAYS, INTERVAL};

// Types of WAL records.
const APPEND: u8 = 1;
const VOTE: u8 = 2;
const REFERENCE: u8 = 9;

#[derive(Clone, Copy, Debug)]
enum Harm {
    /// Flips a bit at this offset in the record.
    Flip(u64),
    /// The same, but the records after it remain.
    FlipOnly(u64),
    /// Overwrites the record's group.
    Garble,
    /// Zeroes the record from the middle of its payload on.
    Tear,
}

/// Harms the newest entry in a WAL, which must be the stream's, and makes it the last record.
fn harm_last_entry(stream: &Stream, host: usize, harm: Harm) -> Result<()> {
    harm_last(stream, host, if stream.world.settings.sideloads { REFERENCE } else { APPEND }, harm)
}

/// The same for the newest record of any type.
fn harm_last(stream: &Stream, host: usize, record_type: u8, harm: Harm) -> Result<()> {
    let disk = stream.world.host(host).disk.clone();
    let scan = Wal::scan(&disk, &store_path("wal"), LastStop::PowerLost)?;
    let newest = scan.segments.iter().rfind(|segment| segment.records > 0).context("the WAL is empty")?;
    let path = store_path(&format!("wal/{:010}.wal", newest.segment.get()));
    let (bytes, file) = (read_file(&disk, &path)?, disk.open(&path)?);
    let len_at = |at: u64| u64::from(u32::from_le_bytes(std::array::from_fn(|n| bytes[at as usize + n])));
    let records = std::iter::successors(Some(4096), |at| Some(at + len_at(*at).next_multiple_of(8)));
    let entries = records.take(newest.records as usize).filter(|at| bytes[*at as usize + 16] == record_type);
    let at = entries.last().context("the segment has no such record")?;
    let group = stream.entry().group.get().to_le_bytes();
    ensure!(bytes[at as usize + 24..].starts_with(&group), "the newest one is the catalog's");
    let end = at + if matches!(harm, Harm::Tear) { 100 } else { len_at(at) };
    if !matches!(harm, Harm::FlipOnly(_)) {
        file.write_at(end, &vec![0; (newest.end + 48 - end) as usize])?;
    }
    match harm {
        Harm::Flip(offset) | Harm::FlipOnly(offset) => disk.flip_bit(&path, at + offset, 4),
        Harm::Garble => file.write_at(at + 24, b"garbled!")?,
        Harm::Tear => {}
    }
    stream.world.host(host).is_damaged = true;
    Ok(file.sync_data()?)
}

fn without_sideloading() -> Settings {
    Settings { sideloads: false, ..Settings::quiet(3) }
}

/// A stream with a short log, and its leader and followers.
async fn quiet(world: &Arc<World>) -> Result<(Arc<Stream>, [usize; 3])> {
    let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
    world.until_healthy(RECOVERED_MS).await?;
    // A stream sideloads once it has seen this much.
    stream.publish_now("a.0", 300).await?;
    world.run_for(1000).await?;
    let leader = stream.leader()?;
    Ok((stream, [0, 1, 2].map(|offset| (leader + offset) % 3)))
}

async fn healthy_without_loss(stream: &Stream) -> Result<()> {
    stream.world.until_healthy(RECOVERED_MS).await?;
    ensure!(!reports_loss(stream), "a loss is reported");
    Ok(())
}

/// One of the two replicas that acknowledged a message loses it, and then reaches only the third, which never had it.
/// They must not elect a leader, even after another restart.
#[test]
fn a_replica_that_cut_a_corrupt_record_elects_no_leader_without_it() {
    elects_no_leader(without_sideloading, &[Harm::Flip(1), Harm::Flip(9), Harm::Flip(140), Harm::Garble]);
}

#[test]
fn a_replica_that_cut_a_corrupt_reference_elects_no_leader_without_it() {
    elects_no_leader(|| Settings::quiet(3), &[Harm::Flip(75), Harm::Garble]);
}

fn elects_no_leader(settings: fn() -> Settings, harms: &[Harm]) {
    let cases = pairs(harms.iter().copied(), [(Crash::Kill, false), (Crash::Power, true)]);
    each_with(settings, cases, async |world, (harm, (how, hits_leader))| {
        let (stream, [leader, follower, behind]) = quiet(world).await?;
        let (hit, intact) = if hits_leader { (leader, follower) } else { (follower, leader) };
        world.crash(behind, Crash::Kill);
        stream.publish_now("a.1", 100).await?;
        world.crash_all(how);
        harm_last_entry(&stream, hit, harm)?;
        world.start(behind);
        for _ in 0..2 {
            crash_and_restart(world, hit, how).await?;
            world.run_for(4000).await?;
            ensure!(stream.leader().is_err(), "a leader was elected without the message");
        }
        world.start(intact);
        healthy_without_loss(&stream).await?;
        // The replica has refetched the lost entry, so its vote counts again.
        world.run_for(1000).await?;
        world.crash(intact, Crash::Kill);
        crash_and_restart(world, hit, Crash::Kill).await?;
        world.until(RECOVERED_MS, "two of three elect a leader", || stream.leader().is_ok()).await?;
        world.start(intact);
        Ok(())
    });
}

/// The other replica that runs has the record, whether it has led throughout or must be elected.
#[test]
fn a_replica_that_cut_a_corrupt_record_follows_a_leader_that_has_it() {
    each_with(without_sideloading, [false, true], async |world, is_leader_killed| {
        let (stream, [leader, hit, down]) = quiet(world).await?;
        world.crash(down, Crash::Kill);
        stream.publish_now("a.1", 100).await?;
        world.run_for(300).await?;
        world.crash(hit, Crash::Power);
        // The leader knows that the next record is fsynced too, so a WAL without it would be a stale store.
        harm_last_entry(&stream, hit, Harm::FlipOnly(140))?;
        if is_leader_killed {
            world.crash(leader, Crash::Kill);
        }
        [leader, hit].into_iter().for_each(|host| world.start(host));
        world.run_for(4000).await?;
        stream.publish_now("a.2", 0).await?;
        world.start(down);
        healthy_without_loss(&stream).await
    });
}

/// Otherwise a power cut would take the entry again, and leave no doubt behind.
#[test]
fn a_doubt_ends_only_once_the_refetched_entry_is_synced() {
    each_with(without_sideloading, [()], async |world, ()| {
        let (stream, [leader, hit, _]) = quiet(world).await?;
        stream.publish_now("a.1", 100).await?;
        world.run_for(300).await?;
        let (group, lost) = (stream.entry().group, stream.replica(leader).context("it runs")?.watermarks().applied);
        world.crash(hit, Crash::Power);
        harm_last_entry(&stream, hit, Harm::FlipOnly(140))?;
        world.host(hit).sync_ms = 1000;
        world.start(hit);
        world.until(RECOVERED_MS, "the WAL opens", || world.node(hit).and_then(|node| node.wal()).is_some()).await?;
        let wal = world.node(hit).and_then(|node| node.wal()).context("it is open")?;
        ensure!(wal.doubt(group).is_some(), "the fault has missed");
        world.until(REJOINED_MS, "the doubt ends", || wal.doubt(group).is_none()).await?;
        ensure!(wal.watermarks(group).synced >= Some(lost), "the doubt has ended, and entry {lost} is not synced");
        world.host(hit).sync_ms = 0;
        healthy_without_loss(&stream).await
    });
}

/// The peers know that the record was fsynced, so the WAL ends too early for them, as an older copy of the store would.
#[test]
fn a_node_that_cut_a_corrupt_record_is_no_stale_store() {
    each_with(without_sideloading, [0, 1], async |world, nth: usize| {
        let (stream, hosts) = quiet(world).await?;
        stream.publish_now("a.1", 100).await?;
        world.run_for(300).await?;
        world.crash(hosts[nth], Crash::Power);
        harm_last_entry(&stream, hosts[nth], Harm::FlipOnly(140))?;
        world.start(hosts[nth]);
        healthy_without_loss(&stream).await
    });
}

/// The first member's skip deposes the leader. The second has not heard of that skip when it elects the leader again.
#[test]
fn a_member_that_cut_its_vote_after_a_peers_skip_does_not_vote_in_that_term_again() {
    each_with(without_sideloading, [()], async |world, ()| {
        let (stream, [leader, first, second]) = quiet(world).await?;
        let raft = |host| stream.replica(host).and_then(|replica| replica.raft());
        let (candidate, voter) = raft(leader).zip(raft(second)).context("both run")?;
        let old_term = voter.state().term;
        voter.stand_for_election(false);
        stream.publish_now("a.1", 100).await?;
        world.run_for(50).await?;
        [(first, second), (second, first)].into_iter().for_each(|(from, to)| world.net.cut(from, to));
        world.crash(first, Crash::Power);
        harm_last_entry(&stream, first, Harm::FlipOnly(140))?;
        world.start(first);
        let deadline = world.now_ms() + RECOVERED_MS;
        // Only the voter gets the candidate's request, and nothing after it.
        while !(voter.has_given_up_lease(old_term) && candidate.state().role == Role::Leader) {
            ensure!(world.now_ms() < deadline, "the leader is not elected again");
            for (member, to) in [(&candidate, first), (&voter, second)] {
                if member.has_given_up_lease(old_term) {
                    world.net.cut(leader, to);
                }
            }
            world.run_for(1).await?;
        }
        world.run_for(50).await?;
        let voted_term = candidate.state().term;
        ensure!(voted_term.get() > old_term.get() + 1000 && voter.state().term == voted_term, "no term was skipped");
        world.crash(second, Crash::Power);
        harm_last(&stream, second, VOTE, Harm::FlipOnly(50))?;
        world.heal();
        world.start(second);
        world.until(RECOVERED_MS, "the voter runs", || raft(second).is_some()).await?;
        world.run_for(50).await?;
        let term = raft(second).context("it runs")?.state().term;
        ensure!(term > voted_term, "it has voted in term {voted_term}, and is back in term {term}");
        world.until_healthy(REJOINED_MS).await
    });
}

/// Only the leader had the record. If it is torn, any two replicas continue; if it is corrupt, all three do.
#[test]
fn a_record_that_nobody_acknowledged_is_given_up() {
    each_with(without_sideloading, [Harm::Tear, Harm::Flip(140), Harm::Garble], async |world, harm| {
        let (stream, [hit, second, third]) = quiet(world).await?;
        [second, third].into_iter().for_each(|host| world.crash(host, Crash::Kill));
        let unanswered = tokio::time::timeout(std::time::Duration::from_millis(300), stream.publish_now("a.1", 100));
        ensure!(unanswered.await.is_err());
        world.crash(hit, Crash::Kill);
        harm_last_entry(&stream, hit, harm)?;
        [hit, second].into_iter().for_each(|host| world.start(host));
        world.run_for(6000).await?;
        ensure!(stream.leader().is_ok() == matches!(harm, Harm::Tear));
        world.start(third);
        healthy_without_loss(&stream).await
    });
}

/// The power fails just after a roll, when the kernel has written back only the new segment. Builds without format
/// level 4 would take a tear in the previous one for corruption.
#[test]
fn a_torn_tail_spans_two_segments_only_from_format_level_4() {
    for format_level in [FormatLevel::FOUR, FormatLevel::STREAM_FEATURES] {
        let has_spanned = AtomicBool::new(false);
        let settings = || Settings { format_level, ..without_sideloading() };
        each_with(settings, pairs([1, 3], 0..2), async |world, (cut_hosts, _)| {
            let stream = Stream::create(world, config(INTERVAL), 0..3).await?;
            world.until_healthy(RECOVERED_MS).await?;
            let disk = world.host(0).disk.clone();
            let scan = || Wal::scan(&disk, &store_path("wal"), LastStop::PowerLost);
            let newest = || anyhow::Ok(scan()?.end_of_records().context("the WAL is empty")?.segment);
            world.hosts().for_each(|host| world.host(host).sync_ms = 1500);
            world.run_for(300).await?;
            let sealed = newest()?;
            while newest()? == sealed {
                stream.publish_now("a.1", 4000).await?;
            }
            let new = newest()?;
            disk.open(&store_path(&format!("wal/{new:010}.wal")))?.sync_data()?;
            (0..cut_hosts).for_each(|host| world.crash(host, Crash::Power));
            let spans = matches!(scan()?.end, ScanEnd::TornTail { segment, .. } if segment.get() < new);
            has_spanned.fetch_or(spans, Ordering::Relaxed);
            world.hosts().for_each(|host| world.host(host).sync_ms = 0);
            (0..cut_hosts).for_each(|host| world.start(host));
            world.until_healthy(REJOINED_MS).await
        });
        assert_eq!(has_spanned.into_inner(), format_level == FormatLevel::FOUR);
    }
}
