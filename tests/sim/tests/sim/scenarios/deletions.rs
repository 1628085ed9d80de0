//! A deletion overtakes work that creates files.

use anyhow::ensure;
use headwater_sim::sleep_ms;
use serde_json::Value;

use super::*;
use crate::stream::ALWAYS;

async fn delete_without_a_trace(stream: &Stream) -> Result<()> {
    stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await?;
    stream.world.run_for(500).await?;
    ensure!(stream.any_file().is_none(), "{:?} is left", stream.any_file());
    Ok(())
}

#[test]
fn a_replica_that_is_being_opened_leaves_no_files() {
    each(3, [()], async |world, ()| {
        for _ in 0..100 {
            delete_without_a_trace(&*Stream::create(world, config(ALWAYS), 0..3).await?).await?;
        }
        Ok(())
    });
}

#[test]
fn a_snapshot_that_is_being_received_leaves_no_files() {
    each(3, [()], async |world, ()| {
        for _ in 0..40 {
            let stream = Stream::create(world, config(ALWAYS), [0]).await?;
            for _ in 0..10 {
                stream.publish_now("a.0", 4000).await?;
            }
            stream.resize(3).await?;
            let staging = crate::disk::store_path(&format!("streams/{}.incoming", stream.id));
            let is_receiving = || headwater_storage::disk::Disk::list(&world.host(1).disk, &staging).is_ok();
            for _ in (0..RECOVERED_MS).take_while(|_| !is_receiving()) {
                sleep_ms(1).await;
            }
            ensure!(is_receiving(), "no snapshot was sent");
            delete_without_a_trace(&stream).await?;
        }
        Ok(())
    });
}
