//! Changes to streams while the catalog's leadership moves.

use std::cell::Cell;

use anyhow::ensure;
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::call;
use crate::{RECOVERED, run, sleep};

#[test]
fn a_change_during_a_catalog_leadership_transfer_is_answered_with_its_result() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let (client, is_done) = (cluster.client(0).await?, Cell::new(false));
        let transfers = async {
            for _ in 0..20 {
                call(&client, "META.LEADER.STEPDOWN", Value::Null).await?;
                sleep(50).await;
            }
            is_done.set(true);
            anyhow::Ok(())
        };
        let changes = async |writer: usize| {
            for n in (0..).take_while(|_| !is_done.get()) {
                let name = format!("S{writer}_{n}");
                for (verb, max_msgs) in [("CREATE", 1), ("UPDATE", 2), ("UPDATE", 3)] {
                    let config = json!({ "name": name, "max_msgs": max_msgs });
                    let answer = call(&client, &format!("STREAM.{verb}.{name}"), config).await?;
                    ensure!(answer["config"]["max_msgs"] == max_msgs, "{verb} to {max_msgs}: {answer}");
                }
            }
            anyhow::Ok(())
        };
        tokio::try_join!(transfers, try_join_all((0..4).map(changes)))?;
        Ok(())
    });
}
