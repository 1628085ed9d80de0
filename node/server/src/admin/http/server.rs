//! Serves the admin API on its port, with a limit on connections and a timeout for idle ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::{Extension, Router};
use headwater_host::descriptors::DescriptorBudget;
use headwater_transport::Socket;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tower::util::MapRequest;

use super::base_path;
use crate::config::NodeConfig;
use crate::runtime::spawn;

/// A connection that has not sent a whole request head for this long is closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const USE_HTTPS: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nThis port serves HTTPS. Use an https:// URL.\n";
/// The pause after a failed accept, such as one for too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves until the task is dropped.
pub(crate) async fn serve(listener: TcpListener, config: Arc<NodeConfig>, mut router: Router) {
    if config.nats.no_http {
        return;
    }
    if let Some(tokens) = config.admin_tokens.clone().filter(|_| config.admin_port.reads_need_token) {
        router = router.layer(axum::middleware::from_fn_with_state(tokens, super::call::require_token));
    }
    let permits = Arc::new(Semaphore::new(DescriptorBudget::of_process().admin));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "admin connection not accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let routes = router.clone().layer(Extension(ConnectInfo::<SocketAddr>(from)));
        let base = config.nats.http_base_path.clone();
        // The prefix is removed before the token is checked, so a page has the same rules at both of its paths.
        let routes = MapRequest::new(routes, move |mut request: hyper::Request<Incoming>| {
            if let Some(uri) = base.as_deref().and_then(|base| base_path::strip(base, request.uri())) {
                *request.uri_mut() = uri;
            }
            request
        });
        let tls = config.admin_port.tls.as_ref().map(|tls| tls.now().acceptor());
        spawn(async move {
            let _permit = permit;
            let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, secure(stream, tls)).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(error)) => return tracing::debug!(%from, %error, "admin connection without TLS"),
                Err(_slow) => return,
            };
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_TIMEOUT)
                .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
                .await;
            if let Err(error) = served {
                tracing::debug!(%from, %error, "admin connection ended");
            }
        });
    }
}

async fn secure(mut stream: TcpStream, tls: Option<TlsAcceptor>) -> std::io::Result<Socket> {
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0].is_ascii_uppercase() {
        stream.write_all(USE_HTTPS).await?;
        stream.shutdown().await?;
        // Closing with the request unread would reset the connection and could discard the answer.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        return Err(std::io::Error::other("a plain HTTP request"));
    }
    stream.set_nodelay(true)?;
    Ok(Box::new(tls.accept(stream).await?))
}
