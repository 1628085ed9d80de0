//! Connects NATS clients, and sends JetStream API requests.

use std::time::{Duration, Instant};

use anyhow::bail;
use async_nats::{Client, ConnectOptions};
use bytes::Bytes;
use serde_json::Value;

/// A client of any of `servers`, tried for 10 s.
pub(crate) async fn connect(servers: Vec<String>) -> anyhow::Result<Client> {
    let only_one = servers.len() == 1;
    let mut options = ConnectOptions::new()
        .connection_timeout(Duration::from_secs(2))
        .ping_interval(Duration::from_secs(2))
        .request_timeout(Some(Duration::from_secs(3)))
        .reconnect_delay_callback(|attempts| Duration::from_millis(if attempts < 2 { 10 } else { 100 }));
    if only_one {
        options = options.ignore_discovered_servers();
    }
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match options.clone().connect(servers.clone()).await {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() >= deadline => bail!("connecting to {servers:?}: {error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// One JetStream API request, its answer as JSON.
///
/// # Errors
/// If there's no answer within 3 s, or it isn't JSON.
pub async fn api(client: &Client, subject: &str, body: &Value) -> anyhow::Result<Value> {
    let answer = client.request(format!("$JS.API.{subject}"), Bytes::from(body.to_string())).await?;
    Ok(serde_json::from_slice(&answer.payload)?)
}
