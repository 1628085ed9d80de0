//! The catalog holds a configuration that this build cannot parse, as after a downgrade.

use anyhow::{Context as _, ensure};
use headwater_core::catalog::CatalogCommand;
use serde_json::Value;

use super::*;
use crate::client::Client;
use crate::stream::ALWAYS;

const UNKNOWN_FIELD: &str = "tiering";

async fn set_config(stream: &Stream, config: Value) -> Result<()> {
    let (id, subjects) = (stream.id, stream.entry().subjects);
    let update = CatalogCommand::UpdateStream { id, subjects, config, expected_generation: None, owner: None };
    stream.world.commit(update).await.map(drop)
}

/// Every replica holds `messages`, and it and every node's `STREAM.INFO` name the field.
async fn check_kept_and_reported(stream: &Stream, messages: u64) -> Result<()> {
    let (world, names_field) = (&stream.world, |why: &str| why.contains(UNKNOWN_FIELD));
    let is_reported = || {
        let reasons = stream.replicas().filter_map(|(_, replica)| replica.report().phase_why);
        stream.leader().is_ok() && reasons.filter(|why| names_field(why)).count() == stream.entry().replicas.len()
    };
    world.until(RECOVERED_MS, "every replica reports the field", is_reported).await?;
    world.run_for(3000).await?;
    for (host, replica) in stream.replicas() {
        let kept = replica.read(|view| view.state.messages());
        ensure!(kept == messages, "n{host} has {kept} of {messages} messages");
    }
    for host in world.hosts() {
        // An old connection can stay silent for seconds after a power cut.
        let connection = Client::new(world).to(host).await.context("no connection")?;
        let info = connection.api(&format!("STREAM.INFO.{}", stream.name), &Value::Null).await.context("no answer")?;
        let is_named = info["error"]["description"].as_str().is_some_and(names_field);
        ensure!(info["error"]["err_code"] == 10051 && is_named, "n{host} answers {info}");
    }
    Ok(())
}

/// No part of the configuration takes effect, not even after a restart. A readable one ends the error.
#[test]
fn a_stream_with_an_unreadable_configuration_keeps_its_messages_and_reports_it() {
    each(3, [1, 3], async |world, replicas| {
        let stream = loaded(world, ALWAYS, replicas).await?;
        stream.stop_load();
        world.run_for(500).await?;
        let (messages, readable) = (stream.publish_now("a.0", 0).await?, stream.entry().config);
        let mut newer = readable.clone();
        (newer["max_msgs"], newer[UNKNOWN_FIELD]) = (json!(1), json!(true));
        set_config(&stream, newer).await?;
        check_kept_and_reported(&stream, messages).await?;
        world.crash_all(Crash::Power);
        world.start_all();
        check_kept_and_reported(&stream, messages).await.context("after a restart")?;
        set_config(&stream, readable).await?;
        world.until_healthy(RECOVERED_MS).await?;
        ensure!(stream.replicas().all(|(_, replica)| replica.report().phase_why.is_none()), "the error remains");
        let info = stream.client.api_until_done(&format!("STREAM.INFO.{}", stream.name), &Value::Null).await?;
        ensure!(info["state"]["messages"] == messages, "{info}");
        Ok(())
    });
}
