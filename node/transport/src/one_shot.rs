//! A single question to a peer, from a node that runs no transport. It uses a bulk connection, so the peer neither
//! dials back nor counts the caller as up.

use anyhow::bail;
use headwater_core::format_level::FormatLevel;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::hello::{self, Purpose};
use super::{ClusterSecret, LocalHello, PeerTls, Timing, tls};

const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Sends `header`, unless the peer is below the format `level` that it needs, and reads until the peer closes.
pub async fn ask_once(
    addr: &str,
    local: &LocalHello,
    secret: Option<&ClusterSecret>,
    tls: Option<PeerTls>,
    level: FormatLevel,
    header: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let timeout = Timing::default().handshake_max;
    let mut stream = tls::dial(tls, timeout, &Default::default(), || TcpStream::connect(addr)).await?;
    let peer = hello::introduce(&mut stream, Purpose::Bulk, local, secret).await?;
    if peer.format_level < level {
        hello::decline(&mut stream).await?;
        bail!("it supports format level {}, and this needs {level}", peer.format_level);
    }
    hello::confirm(&mut stream).await?;
    stream.write_u32_le(u32::try_from(header.len())?).await?;
    stream.write_all(header).await?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(answer)
}
