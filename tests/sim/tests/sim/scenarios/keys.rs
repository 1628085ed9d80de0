//! A consumer that orders its messages by key has one key whose worker never answers.

use anyhow::ensure;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};

use super::*;
use crate::stream::{ALWAYS, Delivery};

const CONSUMER: &str = "workers";

/// Takes everything that the consumer will deliver now, which must be these payloads.
async fn expect(stream: &Stream, payloads: &[&str]) -> Result<Vec<Delivery>> {
    let deliveries = stream.fetch(CONSUMER, 100).await?;
    let mut found = Vec::from_iter(deliveries.iter().map(Delivery::text));
    found.sort_unstable();
    ensure!(found == payloads, "the consumer delivers {found:?} in place of {payloads:?}");
    Ok(deliveries)
}

async fn consume(stream: &Stream, payloads: &[&str]) -> Result<()> {
    for delivery in expect(stream, payloads).await? {
        stream.settle(&delivery, "+ACK").await?;
    }
    Ok(())
}

async fn fail_over(stream: &Stream, how: Option<Crash>) -> Result<()> {
    let Some(how) = how else { return Ok(()) };
    let (world, host) = (&stream.world, stream.leader()?);
    world.crash(host, how);
    if stream.config().num_replicas > 1 {
        world.until(RESUMED_MS, "another replica leads", || stream.leader().is_ok()).await?;
    }
    world.start(host);
    world.until_healthy(REJOINED_MS).await
}

#[test]
fn a_stuck_key_leaves_other_keys_running_up_to_exactly_the_lookahead() {
    let cases = pairs(pairs([1, 3], [1, 4]), [None, Some(Crash::Kill), Some(Crash::Power)]);
    each(3, cases, async |world, ((num_replicas, lookahead), how): ((i64, u64), Option<Crash>)| {
        let (name, subjects) = ("KEYS".into(), vec!["KEYS.*".into()]);
        let retention = random::pick(&[Retention::Limits, Retention::Interest, Retention::WorkQueue]);
        let config = StreamConfig { name, subjects, retention, num_replicas, ..config(ALWAYS) };
        let stream = Stream::create_by_api(world, &config).await?;
        let metadata = json!({"headwater.order_key": "2", "headwater.order_lookahead": lookahead.to_string()});
        let consumer = json!({
            "durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": 3_600_000_000_000_u64, "metadata": metadata,
        });
        stream.put_consumer(&consumer).await?;
        world.until_healthy(RECOVERED_MS).await?;

        // One message is outstanding, and one fewer than the limit wait behind it.
        for number in 0..lookahead {
            stream.store_now("KEYS.stuck", &format!("stuck {number}")).await?;
        }
        let stuck = expect(&stream, &["stuck 0"]).await?;
        stream.store_now("KEYS.free", "free 0").await?;
        consume(&stream, &["free 0"]).await?;
        fail_over(&stream, how).await?;

        stream.store_now("KEYS.free", "free 1").await?;
        stream.store_now("KEYS.stuck", &format!("stuck {lookahead}")).await?;
        stream.store_now("KEYS.other", "beyond").await?;
        consume(&stream, &["free 1"]).await?;
        fail_over(&stream, how).await?;
        expect(&stream, &[]).await?;
        let info = stream.consumer_info(CONSUMER).await?;
        let counts_hold = info["num_ack_pending"] == 1 && info["num_pending"] == lookahead + 1;
        ensure!(counts_hold && info["ack_floor"]["stream_seq"] == 0, "at the limit, the consumer reports {info}");

        // A nak does not release the key.
        stream.settle(&stuck[0], "-NAK").await?;
        consume(&stream, &["stuck 0"]).await?;
        consume(&stream, &["beyond", "stuck 1"]).await?;
        for number in 2..=lookahead {
            consume(&stream, &[format!("stuck {number}").as_str()]).await?;
        }
        stream.until_consumed(CONSUMER, RESUMED_MS).await
    });
}
