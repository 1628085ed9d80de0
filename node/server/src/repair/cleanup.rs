//! Deletes a store that was set aside, after a day or when its space is needed. The image has no shell to do it with.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use headwater_storage::set_aside;

use crate::admin::{recovery_report, replace_check};
use crate::node::Context;

const KEEP_FOR: Duration = Duration::from_secs(24 * 3600);
const POLL: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(120);

pub(crate) async fn delete_when_due(context: Arc<Context>) {
    if let Some(Err(error)) = context.stopping.run_until_cancelled(wait_and_delete(&context)).await {
        tracing::warn!(%error, "the corrupt store that was set aside cannot be deleted");
    }
}

async fn wait_and_delete(context: &Arc<Context>) -> io::Result<()> {
    let bytes = context.aside(|context| set_aside::bytes(&*context.disk, &context.config.store_dir)).await?;
    if bytes == 0 {
        return Ok(());
    }
    context.repair.set_aside_bytes.store(bytes, Ordering::Relaxed);
    let mut pause = POLL;
    loop {
        tokio::time::sleep(pause).await;
        let is_due = context.space.is_low() || context.started.elapsed() >= KEEP_FOR;
        if is_due && is_redundant(context).await {
            break;
        }
        pause = if is_due { POLL_MAX.min(pause * 2) } else { POLL };
    }
    context.aside(|context| set_aside::delete(&*context.disk, &context.config.store_dir)).await?;
    context.repair.set_aside_bytes.store(0, Ordering::Relaxed);
    tracing::info!(bytes, "deleted the corrupt store that was set aside");
    Ok(())
}

/// The other copies may have been lost since the repair. Each local stream must be healthy here or elsewhere.
async fn is_redundant(context: &Arc<Context>) -> bool {
    let Ok(check) = replace_check::check(context, &context.config.name).await else { return false };
    let local = recovery_report(context).groups.into_iter().filter(|group| group.phase.serves());
    let healthy: BTreeSet<String> = local.map(|group| group.stream).collect();
    check.at_risk.iter().all(|risk| !risk.held || healthy.contains(&risk.stream))
}
