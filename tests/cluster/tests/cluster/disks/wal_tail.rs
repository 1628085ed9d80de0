//! The last record of a WAL is corrupt. The simulator has the permutations for streams.

use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::Cluster;

use crate::{RECOVERED, run, sleep};

const MESSAGE: &[u8] = b"acknowledged by two";

/// Corrupts the record with [`MESSAGE`] and makes it the last, as if the node had been killed right after its fsync.
/// The record's group id is overwritten, so it could have belonged to any group, including the catalog's.
fn garble(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let path = cluster.nodes()[node].store().join("wal/0000000001.wal");
    let (file, mut bytes) = (std::fs::File::options().read(true).write(true).open(path)?, vec![0; 1 << 20]);
    file.read_exact_at(&mut bytes, 0)?;
    let found = bytes.windows(MESSAGE.len()).position(|bytes| bytes == MESSAGE).context("the WAL lacks the message")?;
    let next =
        |at: usize| at + (u32::from_le_bytes(std::array::from_fn(|n| bytes[at + n])) as usize).next_multiple_of(8);
    let start = std::iter::successors(Some(4096), |at| Some(next(*at))).take_while(|at| *at < found).last();
    let start = start.context("no record")?;
    file.write_all_at(&vec![0; bytes.len()], next(start) as u64)?;
    Ok(file.write_all_at(b"garbled!", start as u64 + 24)?)
}

#[test]
fn a_message_survives_the_corruption_of_one_of_its_two_copies() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("TAIL", 3)).await?;
        cluster.wait_replicas("TAIL").await?;
        let intact = cluster.leader_of("TAIL").await?;
        let (hit, behind) = ((intact + 1) % 3, (intact + 2) % 3);
        let context = async_nats::jetstream::new(cluster.client(intact).await?);
        // A snapshot mark or a checkpoint would reveal the loss by itself.
        cluster.set_faults(hit, "any streams/ delay 3600000")?;
        cluster.kill9(behind)?;
        context.publish("TAIL.x", MESSAGE.into()).await?.await?;
        cluster.kill9(hit)?;
        cluster.kill9(intact)?;
        cluster.no_faults(hit)?;
        garble(cluster, hit)?;
        cluster.restart(behind)?;
        cluster.restart(hit)?;
        // Long enough for an election.
        sleep(3000).await;
        cluster.restart(intact)?;
        cluster.wait_all_recovered(2 * RECOVERED).await?;
        cluster.wait_replicas("TAIL").await?;
        let stream = cluster.jetstream().await?.get_stream("TAIL").await?;
        ensure!(stream.get_raw_message(1).await?.payload == MESSAGE);
        Ok(())
    });
}
