//! A forwarded request takes effect, but its answer is lost.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::*;
use crate::client::{Client, http};
use crate::stream::ALWAYS;

#[derive(Clone, Copy, Debug)]
enum Change {
    CreateStream,
    UpdateStream,
    CreateConsumer,
}

impl Change {
    /// The request's subject and body, and the subject that deletes what it creates or updates.
    fn request(self, stream: &Stream) -> (String, Value, String) {
        let name = &stream.name;
        match self {
            Self::CreateStream => ("STREAM.CREATE.NEW".into(), json!({"name": "NEW"}), "STREAM.DELETE.NEW".into()),
            Self::UpdateStream => {
                let mut config = json!(stream.config());
                config["description"] = json!("updated");
                (format!("STREAM.UPDATE.{name}"), config, format!("STREAM.DELETE.{name}"))
            }
            Self::CreateConsumer => {
                let body = json!({"stream_name": name, "config": {"durable_name": "c", "ack_policy": "explicit"}});
                (format!("CONSUMER.CREATE.{name}.c"), body, format!("CONSUMER.DELETE.{name}.c"))
            }
        }
    }
}

async fn catalog_leader(world: &World) -> Result<usize> {
    let jsz = http::get(0, "/jsz").await.context("no answer")?.body;
    world.hosts().find(|host| jsz["meta_cluster"]["leader"] == name_of(*host).as_str()).context("no catalog leader")
}

/// A second execution would bring back what another client has deleted, or report "not found".
#[test]
fn a_change_whose_answer_is_lost_is_in_doubt_and_not_repeated() {
    each(3, [Change::CreateStream, Change::UpdateStream, Change::CreateConsumer], async |world, change| {
        let leader = catalog_leader(world).await?;
        let stream = Stream::create(world, config(ALWAYS), [leader]).await?;
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(500).await?;
        let (client, follower) = (Client::new(world), (leader + 1) % 3);
        let direct = client.to(leader).await.context("no connection")?;
        let forwarded = client.to(follower).await.context("no connection")?;
        let (subject, body, delete) = change.request(&stream);

        world.net.cut(leader, follower);
        let mut inbox = forwarded.inbox();
        forwarded.publish(&format!("$JS.API.{subject}"), Some(&inbox.subject), &[], body.to_string().as_bytes());
        world.run_for(300).await?;
        let deleted = direct.api(&delete, &Value::Null).await.context("no answer")?;
        ensure!(deleted["success"] == true, "{deleted}");
        let answer = inbox.next(15_000).await.and_then(|answer| answer.json()).context("no answer")?;
        ensure!(answer["error"]["description"].to_string().contains("the outcome is unknown"), "{answer}");

        world.heal();
        world.run_for(RESUMED_MS).await?;
        let again = direct.api(&delete, &Value::Null).await.context("no answer")?;
        ensure!(again["error"]["code"] == 404, "{again}");
        Ok(())
    });
}
