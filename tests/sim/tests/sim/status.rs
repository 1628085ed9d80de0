//! Compares what the admin API reports with what really happened, during a random run and after it.

mod losses;
mod promise;
mod recoveries;
mod schema;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use headwater_admin::wire::{DetailedReport, FullReport, StreamReport};
use headwater_core::ids::StreamId;
use headwater_protocol::api::error::STORAGE_RESOURCES_EXCEEDED;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::promise::Moment;
pub(crate) use self::schema::load_schemas;
pub(crate) use self::witness::Witness;
use crate::client::{Refused, http};
use crate::stream::{ALWAYS, Stream, config};
use crate::world::{World, name_of};

/// Once the replicas are healthy, each probe must pass within this time.
const SERVES_WITHIN: Duration = Duration::from_secs(10);

pub(crate) const EFFECTS: &[&str] = &[
    "promise-checked",
    "promise-lagged-change",
    "loss-reported",
    "recorded-clean-stop",
    "recorded-crash",
    "recorded-power-loss",
    "recorded-repair",
    "quarantined",
    "crashed-after-tightening",
    "stream-route-checked",
    "status-fits-its-crd",
];

pub(crate) struct Status {
    poller: Arc<Poller>,
    _polling: DropGuard,
}

struct Poller {
    world: Arc<World>,
    /// The highest generation that the stream route has shown for each stream.
    generations: Mutex<BTreeMap<StreamId, u64>>,
    /// Each host's answers to `GET /v1/recovery`, in the order of their arrival.
    answers: Mutex<Vec<(usize, Option<FullReport>)>>,
}

impl Status {
    pub(crate) fn start(world: &Arc<World>) -> Self {
        let poller =
            Arc::new(Poller { world: Arc::clone(world), generations: Mutex::default(), answers: Mutex::default() });
        let polling = CancellationToken::new();
        tokio::spawn(polling.clone().run_until_cancelled_owned(Arc::clone(&poller).run()));
        Self { poller, _polling: polling.drop_guard() }
    }

    /// Every node of a cluster that has just healed passes its health checks and takes a publish.
    pub(crate) async fn check_serving(&self) -> Result<()> {
        let world = &self.poller.world;
        let is_healthy = async |host| probe(host, "/readyz").await.and(probe(host, "/healthz").await);
        let probes = world.hosts().map(|host| eventually(world, async move || is_healthy(host).await));
        tokio::try_join!(try_join_all(probes), publish_through_every_node(world)).map(drop)
    }

    /// Compares the reports of every node of the idle cluster.
    pub(crate) async fn finish(self) -> Result<()> {
        let (poller, world) = (&self.poller, &self.poller.world);
        eventually(world, async || poller.check_settled().await).await?;
        for host in world.hosts() {
            poller.check_stream_route(host).await?;
        }
        let answers = std::mem::take(&mut *poller.answers.lock());
        world.journal.count("status-fits-its-crd", schema::check(world, answers)?);
        Ok(())
    }
}

impl Poller {
    async fn run(self: Arc<Self>) {
        loop {
            sleep_ms(random::below(2000)).await;
            let (this, host) = (Arc::clone(&self), self.world.random_host());
            tokio::spawn(async move {
                this.world.journal.check(this.check_recovery(host).await.map(drop));
                this.world.journal.check(this.check_stream_route(host).await);
            });
        }
    }

    /// Judges one answer to `GET /v1/recovery`. `None` if there is none, or if its process has ended since.
    async fn check_recovery(&self, host: usize) -> Result<Option<DetailedReport>> {
        let world = &self.world;
        let Some(node) = world.node(host) else { return Ok(None) };
        let streams = Vec::from_iter(world.streams().into_iter().map(|stream| (Moment::of(&stream), stream)));
        let answer = http::get(host, "/v1/recovery").await;
        let Some(answer) = answer.filter(|answer| answer.status == 200 && !node.process.is_killed()) else {
            self.answers.lock().push((host, None));
            return Ok(None);
        };
        let full: FullReport = serde_json::from_value(answer.body).context("/v1/recovery")?;
        let detailed = full.detailed.clone();
        self.answers.lock().push((host, Some(full)));
        for group in &detailed.report.groups {
            let record = detailed.details.get(&group.group).and_then(|details| details.last_recovery);
            let describe = || format!("n{host} reports {group:?} and {record:?}");
            // The group tells a stream from its predecessor of the same name.
            let stream = streams.iter().find(|(_, stream)| stream.entry().group.get() == group.group);
            // An in-memory stream promises no fsync, and its recovery begins without files.
            let is_in_memory = stream.is_some_and(|(_, stream)| stream.is_in_memory);
            if let Some((before, stream)) = stream {
                if !is_in_memory {
                    promise::check(stream, before, group).with_context(describe)?;
                }
                losses::check_none_false(stream, host, group).with_context(describe)?;
            }
            if stream.is_some() || group.stream.is_empty() {
                let stream = stream.map(|(_, stream)| &**stream);
                recoveries::check(world, stream, host, group, record.filter(|_| !is_in_memory))
                    .with_context(describe)?;
            }
        }
        Ok(Some(detailed))
    }

    /// Checks what holds only in a healthy cluster.
    async fn check_settled(&self) -> Result<()> {
        let (world, mut reports) = (&self.world, Vec::new());
        for host in world.hosts() {
            let report = self.check_recovery(host).await;
            let report = report.unwrap_or_else(|violation| {
                world.journal.check(Err(violation));
                None
            });
            let report = report.with_context(|| format!("n{host} does not answer"))?;
            recoveries::check_settled(world, host, &report).with_context(|| name_of(host))?;
            reports.push(report.report);
        }
        let check = |stream: &Arc<Stream>| losses::check_none_missing(stream, &reports).context(stream.name.clone());
        world.streams().iter().try_for_each(check)
    }

    /// The route shows a configuration that the stream has had, and never goes back to an earlier one.
    async fn check_stream_route(&self, host: usize) -> Result<()> {
        let streams = self.world.streams();
        let Some(stream) = streams.get(random::index(streams.len())) else { return Ok(()) };
        let shown = self.generations.lock().get(&stream.id).copied();
        let path = format!("/v1/streams/{}/{}", stream.entry().key.account, stream.name);
        let Some(answer) = http::get(host, &path).await.filter(|_| !stream.is_deleted()) else {
            return Ok(());
        };
        ensure!(answer.status != 404 || shown.is_none(), "n{host} does not find {path}, which was shown before");
        if answer.status != 200 {
            return Ok(());
        }
        let (report, entry) = (serde_json::from_value::<StreamReport>(answer.body)?, stream.entry());
        // An in-memory stream gets a new `created` whenever it starts empty.
        let created = headwater_protocol::rfc3339::ApiTime::from_ns(entry.created.get()).to_string();
        if report.created != created && !stream.is_in_memory {
            ensure!(shown.is_none(), "n{host} shows a predecessor of {path}: {report:?}");
            return Ok(());
        }
        let (generation, newest) = (report.generation, entry.generation.get());
        ensure!(
            (shown.unwrap_or(1)..=newest).contains(&generation)
                && (generation < newest || report.config == entry.config),
            "n{host} shows {report:?} after generation {shown:?}, and the catalog has {entry:?}"
        );
        let mut generations = self.generations.lock();
        generations.entry(stream.id).and_modify(|known| *known = generation.max(*known)).or_insert(generation);
        self.world.journal.count("stream-route-checked", 1);
        Ok(())
    }
}

/// Repeats `check` until it passes.
async fn eventually(world: &World, check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let deadline = world.now_ms() + SERVES_WITHIN.as_millis() as u64;
    while let Err(error) = check().await {
        if world.now_ms() >= deadline {
            return Err(error.context(format!("still after {SERVES_WITHIN:?}")));
        }
        world.run_for(500).await?;
    }
    Ok(())
}

async fn probe(host: usize, path: &str) -> Result<()> {
    match http::get(host, path).await {
        Some(answer) if answer.status == 200 => Ok(()),
        answer => bail!("{path} of n{host} answers {answer:?}"),
    }
}

/// Creates a stream to publish to. Placement relies on each node's last report of its free space, and a partition may
/// have delayed the report that ends a shortage. So that refusal alone is retried, for [`SERVES_WITHIN`].
async fn create_stream(world: &Arc<World>) -> Result<Arc<Stream>> {
    let config = StreamConfig {
        name: "STATUS".into(),
        subjects: vec!["STATUS.>".into()],
        num_replicas: world.hosts().len().min(3) as i64,
        ..config(ALWAYS)
    };
    let deadline = world.now_ms() + SERVES_WITHIN.as_millis() as u64;
    let no_space = Some(u64::from(STORAGE_RESOURCES_EXCEEDED.err_code));
    let lacks_space = |error: &anyhow::Error| error.downcast_ref::<Refused>().and_then(Refused::err_code) == no_space;
    loop {
        match Stream::create_by_api(world, &config).await {
            Err(error) if lacks_space(&error) && world.now_ms() < deadline => world.run_for(500).await?,
            created => return created,
        }
    }
}

/// Uses a stream with a ledger, because the other workloads own the messages of their streams.
async fn publish_through_every_node(world: &Arc<World>) -> Result<()> {
    let stream = match world.streams().into_iter().find(|stream| stream.has_ledger()) {
        Some(stream) => stream,
        None => create_stream(world).await?,
    };
    let publish = async |host: usize| {
        let (subject, id) = (format!("{}.c.status", stream.name), format!("status-{host}"));
        loop {
            if let Some(connection) = stream.client.to(host).await
                && let Some(ack) = connection.request(&subject, &[("Nats-Msg-Id", &id)], id.as_bytes()).await
                && ack.acked_seq().is_some()
            {
                return;
            }
            sleep_ms(100).await;
        }
    };
    let in_time = async |host| {
        timeout(SERVES_WITHIN, publish(host)).await.with_context(|| format!("no publish succeeds through n{host}"))
    };
    try_join_all(world.hosts().map(in_time)).await.map(drop)
}
