//! Who publishes to the simulated cluster, and who removes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Command, DeleteMessage, Purge};

use super::member::Fate;
use super::world::World;
use super::{Rng, spawn};

/// A client gives up waiting after this long, and asks again.
const PATIENCE: Duration = Duration::from_secs(4);

/// Publishes until the world is quiet, each message until it is confirmed.
pub(super) fn publisher(world: &Arc<World>, name: u64, mut rng: Rng) {
    let world = Arc::clone(world);
    spawn(async move {
        let count = world.nodes.lock().len() as u64;
        let mut node = 0;
        let mut message = 0;
        let mut id = format!("c{name}-{message}");
        while !world.quiet.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(rng.below(60))).await;
            let fate = match world.replica(node).filter(|_| !world.net.is_paused(node)) {
                Some(replica) => replica.publish(&id, world.clock(node)),
                None => None,
            };
            let Some((seq, fate)) = fate else {
                node = usize::try_from(rng.below(count)).expect("few");
                continue;
            };
            if let Ok(Ok(Fate::Confirmed)) = tokio::time::timeout(PATIENCE, fate).await {
                world.watch.acked(&id, seq.get());
                message += 1;
                id = format!("c{name}-{message}");
            }
        }
    });
}

/// Purges and deletes, now and then.
pub(super) fn remover(world: &Arc<World>, mut rng: Rng) {
    let world = Arc::clone(world);
    spawn(async move {
        while !world.quiet.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(500 + rng.below(4000))).await;
            let Some(node) = world.leader() else { continue };
            let Some(replica) = world.replica(node) else { continue };
            let (first, last, _) = replica.content();
            let seq = first + rng.below((last + 1).saturating_sub(first) / 2 + 1);
            let now = world.clock(node);
            if rng.below(3) == 0 {
                world.watch.purging(seq);
                let up_to_last = StreamSeq::new(0);
                let purge = Purge { filter: None, seq: Some(StreamSeq::new(seq)), keep: None, up_to_last };
                let Some(fate) = replica.command(Command::Purge(purge), now) else { continue };
                if let Ok(Ok(Fate::Confirmed)) = tokio::time::timeout(PATIENCE, fate).await {
                    world.watch.purged(seq);
                }
            } else {
                world.watch.deleting(seq);
                let delete = DeleteMessage { seq: StreamSeq::new(seq), erase: false };
                // Whether it took place is seen in the content.
                let _unasked = replica.command(Command::DeleteMessage(delete), now);
            }
        }
    });
}
