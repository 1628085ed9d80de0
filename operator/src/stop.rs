//! The flag that requests a graceful shutdown.

use anyhow::Context as _;
use futures::FutureExt as _;
use kube_client::Resource;
use kube_runtime::reflector::Store;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::info;

/// A flag that turns true on SIGTERM or SIGINT.
///
/// # Errors
/// When the signals cannot be handled.
pub(crate) fn on_signal() -> anyhow::Result<watch::Receiver<bool>> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    let (flag, receiver) = watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => info!("SIGTERM: stopping"),
            _ = interrupt.recv() => info!("SIGINT: stopping"),
        }
        // Without a receiver the run is over anyway.
        let _ = flag.send(true);
        // Keeps the sender alive, so that receivers see the value and not a closed channel.
        flag.closed().await;
    });
    Ok(receiver)
}

/// Resolves when the flag is true.
pub(crate) async fn until_stopped(mut stop: watch::Receiver<bool>) {
    if stop.wait_for(|stopped| *stopped).await.is_err() {
        // The sender is gone, so no stop can be requested any more.
        std::future::pending::<()>().await;
    }
}

/// Resolves if the flag turns true before a controller's cache is synced. No reconcile has started then, but a graceful
/// shutdown would end the watch and still wait for the cache.
pub(crate) async fn stopped_before_sync<K>(stop: watch::Receiver<bool>, cache: Store<K>)
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    until_stopped(stop).await;
    if cache.wait_until_ready().now_or_never().is_some() {
        std::future::pending::<()>().await;
    }
}
