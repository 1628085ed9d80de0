//! Subscribes, pulls, watches a key and reads an object with async-nats.

use async_nats::Error;
use async_nats::jetstream::consumer::{pull, push};
use async_nats::jetstream::{self, kv, object_store, stream};
use futures::TryStreamExt as _;
use tokio::io::AsyncReadExt as _;

const NAME: &str = "quickstart-rust";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let url = std::env::var("NATS_URL").unwrap_or_else(|_| "nats://127.0.0.1:4222".into());
    let client = async_nats::connect(url).await?;
    let js = jetstream::new(client.clone());

    let subjects = vec![format!("{NAME}.>")];
    let config = stream::Config { name: NAME.into(), subjects, num_replicas: 3, ..Default::default() };
    let stream = js.create_stream(config).await?;
    js.publish(format!("{NAME}.orders"), "one book".into()).await?.await?;

    let config = push::Config { deliver_subject: client.new_inbox(), ..Default::default() };
    let subscriber = stream.create_consumer(config).await?;
    let message = subscriber.messages().await?.try_next().await?.ok_or("the subscription ended")?;
    expect("subscribe", &message.payload, b"one book");
    message.double_ack().await?;

    let config = pull::Config { durable_name: Some("worker".into()), ..Default::default() };
    let worker = stream.create_consumer(config).await?;
    let message = worker.messages().await?.try_next().await?.ok_or("the pull ended")?;
    expect("pull", &message.payload, b"one book");
    message.double_ack().await?;

    let bucket = js.create_key_value(kv::Config { bucket: NAME.into(), num_replicas: 3, ..Default::default() }).await?;
    bucket.put("color", "red".into()).await?;
    let mut watcher = bucket.watch_with_history("color").await?;
    expect("watch current", &watcher.try_next().await?.ok_or("the watch ended")?.value, b"red");
    bucket.put("color", "blue".into()).await?;
    expect("watch update", &watcher.try_next().await?.ok_or("the watch ended")?.value, b"blue");

    let config = object_store::Config { bucket: NAME.into(), num_replicas: 3, ..Default::default() };
    let store = js.create_object_store(config).await?;
    let report = b"0123456789".repeat(500_000);
    store.put("report", &mut report.as_slice()).await?;
    let mut content = Vec::new();
    store.get("report").await?.read_to_end(&mut content).await?;
    expect("object get", &content, &report);

    js.delete_stream(NAME).await?;
    js.delete_key_value(NAME).await?;
    js.delete_object_store(NAME).await?;
    Ok(())
}

fn expect(step: &str, got: &[u8], want: &[u8]) {
    let text = String::from_utf8_lossy;
    assert!(got == want, "{step}: got \"{:.40}\", want \"{:.40}\"", text(got), text(want));
    println!("{step}: ok");
}
