//! Watches Backups, Restores and their Jobs.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use k8s_openapi::api::batch::v1::Job;
use kube_client::ResourceExt as _;
use kube_runtime::controller::{Action, Config, Controller};
use kube_runtime::reflector::{self, ObjectRef, store::Writer};
use kube_runtime::{WatchStreamExt as _, watcher};
use tokio::sync::watch;
use tracing::debug;

use headwater_crds::{Backup, Restore};
use headwater_plan::backup::{NAME_LABEL, Task};

use super::pass;
use crate::cluster::detect;
use crate::kubernetes::served;
use crate::kubernetes::watches::{self, Guarded};
use crate::reconciler::context::Context;
use crate::reconciler::controller::shrink;
use crate::reconciler::failure_condition::Reported;
use crate::reconciler::requeue::{no_error, readable, within};
use crate::resources::Platform;
use crate::stop::until_stopped;
use crate::telemetry::metrics::Kind;

/// Objects of one kind reconciled at a time.
const CONCURRENCY: u16 = 8;
const DEADLINE: Duration = Duration::from_secs(30);

/// A kind that runs in Jobs.
pub(super) trait Runnable: Reported + 'static {
    const KIND: Kind;

    fn task(&self) -> Task<'_>;
}

impl Runnable for Backup {
    const KIND: Kind = Kind::Backup;

    fn task(&self) -> Task<'_> {
        self.into()
    }
}

impl Runnable for Restore {
    const KIND: Kind = Kind::Restore;

    fn task(&self) -> Task<'_> {
        self.into()
    }
}

/// Runs until `stop`. A pass can be interrupted anywhere.
pub(crate) async fn run(context: Arc<Context>, stop: watch::Receiver<bool>) {
    let (backups, backup_writer) = reflector::store::<Guarded<Backup>>();
    let (restores, restore_writer) = reflector::store::<Guarded<Restore>>();
    let census = &context.metrics.census;
    census.follow(Kind::Backup, backups.clone(), |it| Some(&it.status.as_ref()?.conditions));
    census.follow(Kind::Restore, restores, |it| Some(&it.status.as_ref()?.conditions));
    census.follow_backups(backups);
    let both = async {
        let platform = detect::platform(&context.quick).await;
        // A change of a Restore can suspend or resume schedules. One pending signal stands for any number.
        let (mut signal, restore_changes) = mpsc::channel(0);
        let on_restore = move || signal.try_send(()).unwrap_or_default();
        futures::future::join(
            control(&context, platform, backup_writer, || (), restore_changes).boxed_local(),
            control(&context, platform, restore_writer, on_restore, stream::pending()).boxed_local(),
        )
        .await;
    };
    tokio::select! {
        () = both => {}
        () = until_stopped(stop) => {}
    }
}

/// Calls `on_change` for each event of the kind's watch, and reconciles all its objects for each item of `triggers`.
async fn control<K: Runnable>(
    context: &Arc<Context>,
    platform: Platform,
    writer: Writer<Guarded<K>>,
    mut on_change: impl FnMut() + Send + 'static,
    triggers: impl Stream<Item = ()> + Send + Sync + 'static,
) {
    served::until_listable(context.api::<K>()).await;
    let reader = writer.as_reader();
    let events = watches::watch(context.api::<Guarded<K>>(), watcher::Config::default())
        .modify(shrink)
        .reflect(writer)
        .inspect(move |_| on_change());
    let objects = watches::stored_objects(events, reader.clone());
    let jobs = watches::watch(context.api::<Job>(), watcher::Config::default().labels(NAME_LABEL)).touched_objects();
    Controller::for_stream(objects, reader)
        .with_config(Config::default().concurrency(CONCURRENCY))
        .watches_stream(jobs, |job| Some(ObjectRef::new(job.labels().get(NAME_LABEL)?).within(&job.namespace()?)))
        .reconcile_all_on(triggers)
        .run(move |object, context| reconcile(object, context, platform), no_error, Arc::clone(context))
        .for_each(|ended| async move {
            if let Err(error) = ended {
                // Failed reconciles and watches are logged where they happen.
                debug!(kind = ?K::KIND, %error, "controller");
            }
        })
        .await;
}

async fn reconcile<K: Runnable>(
    object: Arc<Guarded<K>>,
    context: Arc<Context>,
    platform: Platform,
) -> Result<Action, Infallible> {
    let Some(object) = readable::<K>(&context, K::KIND, &object) else { return Ok(Action::requeue(context.resync)) };
    Ok(within(DEADLINE, &context, object, pass::reconcile(&context, platform, object).boxed()).await)
}
