//! Decides whether backups of several clusters have a latest one. They do if each cluster took over from the one before.
//!
//! The proof is in the image of a restored stream, which records the creation time and the last sequence of the stream
//! that it was restored from. A restore id proves nothing, because it does not name a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Cursor, StreamState};

use crate::backup::names;
use crate::manifest::Manifest;
use crate::{Backup, BackupId, CONCURRENCY, Error, Reason, Repository, Result, StreamName, blocking};

/// Two clusters whose backups follow each other in time.
struct Handover<'a> {
    /// The earlier cluster's last backup.
    last: &'a Backup,
    /// The later cluster's id.
    successor: &'a str,
    /// The streams that a restore of `last` creates.
    streams: Vec<Copies<'a>>,
}

/// The backups to compare for one stream.
struct Copies<'a> {
    stream: &'a StreamName,
    /// The earlier cluster's newest backup that has it.
    before: &'a BackupId,
    /// The later cluster's oldest backup that has it.
    after: Option<&'a BackupId>,
}

/// What the two copies of a stream show.
struct Evidence<'a> {
    stream: &'a StreamName,
    /// Of the earlier copy, which is read only if there is a later one.
    last_seq: StreamSeq,
    /// How far the later copy was restored from the earlier stream, which is zero if it was not. `None` without a copy.
    restored_through: Option<StreamSeq>,
}

fn rejected(why: impl Display) -> Error {
    Reason::Rejected.error(format_args!("the storage has backups of several clusters, so name one with --id: {why}"))
}

/// Finds where the cluster changes in backups that are oldest first. Fails if two clusters overlap in time.
fn handovers(backups: &[Backup]) -> Result<Vec<Handover<'_>>> {
    let clusters: Vec<_> = backups.chunk_by(|a, b| a.summary.cluster == b.summary.cluster).collect();
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    for (&earlier, &later) in clusters.iter().zip(clusters.iter().skip(1)) {
        let (last, first) = (&earlier[earlier.len() - 1], &later[0].summary);
        seen.insert(&last.summary.cluster);
        if seen.contains(&first.cluster) || earlier.iter().any(|backup| backup.summary.finished > first.started) {
            let (one, other) = (&last.summary.cluster, &first.cluster);
            return Err(rejected(format_args!("those of {one} and {other} overlap in time")));
        }
        let selected = last.streams.iter().chain(last.missing.iter().map(|each| &each.stream));
        let streams = selected.filter_map(|stream| {
            let before = &earlier.iter().rfind(|backup| backup.streams.contains(stream))?.summary.id;
            let after = later.iter().find(|backup| backup.streams.contains(stream)).map(|backup| &backup.summary.id);
            Some(Copies { stream, before, after })
        });
        found.push(Handover { last, successor: &first.cluster, streams: streams.collect() });
    }
    Ok(found)
}

/// Passes if the later cluster restored all that the earlier one's last backup has, so that its backups hide nothing.
fn judge(handover: &Handover<'_>, evidence: &[Evidence<'_>]) -> Result<()> {
    let (successor, id) = (handover.successor, &handover.last.summary.id);
    // A stream that never had a message looks the same whether it was restored or created.
    if !evidence.iter().any(|each| each.restored_through > Some(StreamSeq::ZERO)) {
        return Err(rejected(format_args!("nothing shows that cluster {successor} was restored from backup {id}")));
    }
    let hidden: Vec<_> = evidence.iter().filter(|each| each.restored_through != Some(each.last_seq)).collect();
    if hidden.is_empty() {
        return Ok(());
    }
    let hidden = names(hidden.iter().map(|each| each.stream));
    Err(rejected(format_args!("those of cluster {successor} lack some or all of what backup {id} has of {hidden}")))
}

/// Fails unless the backups, which are oldest first, are of one cluster or of a succession of clusters.
pub(crate) async fn require_succession(repository: &Repository, backups: &[Backup]) -> Result<()> {
    for handover in handovers(backups)? {
        let evidence = gather(repository, &handover).await;
        let about = "cannot tell which cluster's backup is the latest, so name one with --id";
        judge(&handover, &evidence.map_err(|error| error.about(about))?)?;
    }
    Ok(())
}

async fn gather<'a>(repository: &Repository, handover: &Handover<'a>) -> Result<Vec<Evidence<'a>>> {
    let ids = handover.streams.iter().flat_map(|copies| [Some(copies.before), copies.after]).flatten();
    let mut manifests = BTreeMap::new();
    for id in ids.collect::<BTreeSet<_>>() {
        manifests.insert(id, repository.existing_manifest(id).await?);
    }
    let manifests = &manifests;
    let compared = stream::iter(&handover.streams).map(|&Copies { stream, before, after }| async move {
        let Some(after) = after else {
            return Ok(Evidence { stream, last_seq: StreamSeq::ZERO, restored_through: None });
        };
        let end = |state: StreamState| Cursor { incarnation: state.created().get(), seq: state.last_seq() };
        let end = read_state(repository, &manifests[before], stream, end).await?;
        let resume = move |state: StreamState| state.resume_point(end);
        let restored_through = read_state(repository, &manifests[after], stream, resume).await?;
        Ok::<_, Error>(Evidence { stream, last_seq: end.seq, restored_through: Some(restored_through) })
    });
    compared.buffered(CONCURRENCY).try_collect().await
}

/// Decodes a stream's image, and returns what `pick` takes from it.
async fn read_state<T: Send + 'static>(
    repository: &Repository,
    manifest: &Manifest,
    name: &StreamName,
    pick: impl FnOnce(StreamState) -> T + Send + 'static,
) -> Result<T> {
    let mut image = Vec::new();
    for object in manifest.streams.iter().filter(|copy| copy.stream == *name).flat_map(|copy| &copy.image) {
        image.extend_from_slice(&repository.object(object).await?);
    }
    let picked = blocking(move || StreamState::from_image(&image).map(pick)).await;
    picked.map_err(|error| Reason::Corrupt.error(format_args!("stream {name}: {error}")))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use headwater_protocol::rfc3339::ApiTime;

    use super::*;
    use crate::{Missing, Selection, Summary};

    /// Backups written `CLUSTER:STREAMS`, whose ids are their positions. Each lacks the streams in lower case.
    fn history(text: &str) -> Vec<Backup> {
        let name = |letter: char| letter.to_ascii_uppercase().to_string().parse::<StreamName>().unwrap();
        let missing = |stream| Missing { stream, reason: Reason::ClusterUnavailable, message: String::new() };
        let backup = |(position, text): (usize, &str)| {
            let (cluster, streams) = text.split_once(':').unwrap();
            Backup {
                dead_letters_held: 0,
                summary: Summary {
                    id: BackupId(position.to_string()),
                    cluster: cluster.to_owned(),
                    selection: Selection { streams: Vec::new(), accounts: Vec::new(), excluded: Vec::new() },
                    started: ApiTime::from_ns(position as u64 * 10 + 1),
                    finished: ApiTime::from_ns(position as u64 * 10 + 2),
                    streams: 0,
                    messages: 0,
                    bytes: 0,
                    uploaded_bytes: 0,
                    verified: false,
                },
                missing: streams.chars().filter(char::is_ascii_lowercase).map(name).map(missing).collect(),
                run: position.to_string(),
                streams: Arc::new(streams.chars().filter(char::is_ascii_uppercase).map(name).collect()),
            }
        };
        text.split(' ').enumerate().map(backup).collect()
    }

    /// For each stream of each handover, its name and the positions of the two backups to compare.
    fn compared(text: &str) -> Vec<String> {
        let backups = history(text);
        let show = |Copies { stream, before, after }: &Copies<'_>| {
            format!("{stream}{before}{}", after.map_or("-", |id| id.0.as_str()))
        };
        let found = handovers(&backups).unwrap();
        found.iter().flat_map(|handover| &handover.streams).map(show).collect()
    }

    /// Why a handover is rejected, given the last sequence of A and B, and how far each was restored.
    fn objection(streams: [(u64, Option<u64>); 2]) -> Option<String> {
        let backups = history("x:AB y:AB");
        let handover = handovers(&backups).unwrap().remove(0);
        let evidence = handover.streams.iter().zip(streams).map(|(copies, (last, through))| Evidence {
            stream: copies.stream,
            last_seq: StreamSeq::new(last),
            restored_through: through.map(StreamSeq::new),
        });
        judge(&handover, &evidence.collect::<Vec<_>>()).err().map(|error| error.message)
    }

    #[test]
    fn one_cluster_needs_no_proof() {
        assert!(handovers(&[]).unwrap().is_empty());
        assert!(handovers(&history("x:A x:B")).unwrap().is_empty());
    }

    #[test]
    fn clusters_that_overlap_in_time_are_rejected() {
        let mut slow = history("x:A x:A y:A");
        slow[0].summary.finished = slow[2].summary.finished;
        for backups in [slow, history("x:A y:A x:A"), history("x:A y:A z:A x:A")] {
            assert!(handovers(&backups).err().unwrap().message.ends_with("overlap in time"));
        }
    }

    #[test]
    fn each_clusters_last_copies_are_compared_with_the_next_ones_first() {
        assert_eq!(compared("x:ABC x:AB y:AB y:AD z:AD"), ["A12", "B12", "A34", "D34"]);
    }

    #[test]
    fn what_a_partial_backup_lacks_is_looked_up_in_its_own_cluster() {
        assert_eq!(compared("x:AB x:Abc y:Ab y:AB"), ["A12", "B03"]);
        assert_eq!(compared("x:AB y:Ab"), ["A01", "B0-"]);
    }

    #[test]
    fn a_cluster_that_restored_everything_is_a_successor() {
        assert_eq!(objection([(5, Some(5)), (3, Some(3))]), None);
        assert_eq!(objection([(5, Some(5)), (0, Some(0))]), None);
    }

    #[test]
    fn a_cluster_without_a_restored_message_is_rejected() {
        for streams in [[(5, Some(0)), (3, Some(0))], [(0, None), (0, None)], [(0, Some(0)), (0, Some(0))]] {
            assert!(objection(streams).unwrap().ends_with("nothing shows that cluster y was restored from backup 0"));
        }
    }

    #[test]
    fn a_stream_that_was_left_out_created_anew_or_cut_short_is_named() {
        for second in [(0, None), (3, Some(0)), (3, Some(2))] {
            assert!(objection([(5, Some(5)), second]).unwrap().ends_with("what backup 0 has of B"));
        }
    }
}
