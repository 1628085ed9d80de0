//! Requests to a node's admin API.

use std::time::Duration;

use headwater_sim::Net;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::machine::HTTP_PORT;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// `Null` unless the body is JSON.
    pub(crate) body: Value,
}

/// `None` if there is no complete answer, in which case the request may still take effect.
pub(crate) async fn request(host: usize, method: &str, path: &str, body: &Value) -> Option<Response> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let exchange = async {
        let (mut stream, mut answer) = (TcpStream::connect(Net::addr(host, HTTP_PORT)).await.ok()?, String::new());
        stream.write_all(request.as_bytes()).await.ok()?;
        stream.read_to_string(&mut answer).await.ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        len.is_none_or(|len| body.len() == len).then_some(())?;
        Some(Response {
            status: head.split(' ').nth(1)?.parse().ok()?,
            body: serde_json::from_str(body).unwrap_or_default(),
        })
    };
    timeout(TIMEOUT, exchange).await.ok()?
}

pub(crate) async fn get(host: usize, path: &str) -> Option<Response> {
    request(host, "GET", path, &Value::Null).await
}
