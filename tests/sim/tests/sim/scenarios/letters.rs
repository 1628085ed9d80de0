//! Dead letters on their way from a work queue to a target whose duplicate window is shorter than any outage.

use anyhow::{Context as _, ensure};
use headwater_core::format_level::FormatLevel;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use serde_json::Value;

use super::*;
use crate::client::Message;
use crate::stream::{ALWAYS, Delivery};

const CONSUMER: &str = "workers";
const SUBJECT: &str = "JOBS.work";
/// A source retries about once a second, so a letter that it repeats arrives within this time.
const REPEATED_MS: u64 = 3000;

/// A work queue, and the payloads that its target must get.
struct Queue {
    stream: Arc<Stream>,
    dead: Vec<String>,
}

impl Queue {
    async fn new(world: &Arc<World>, num_replicas: i64, max_held_bytes: u64) -> Result<Self> {
        let (name, subjects, retention) = ("JOBS".into(), vec!["JOBS.*".into()], Retention::WorkQueue);
        let mut config = StreamConfig { name, subjects, retention, num_replicas, ..config(ALWAYS) };
        config.metadata.insert("headwater.dead_letter_max_held_bytes".into(), max_held_bytes.to_string());
        let stream = Stream::create_by_api(world, &config).await?;
        let consumer = json!({
            "durable_name": CONSUMER, "filter_subject": SUBJECT, "ack_policy": "explicit",
            "metadata": {"headwater.dead_letter_stream": "DEAD"},
        });
        stream.put_consumer(&consumer).await?;
        world.until_healthy(RECOVERED_MS).await?;
        Ok(Self { stream, dead: Vec::new() })
    }

    async fn create_target(&self, num_replicas: i64) -> Result<Arc<Stream>> {
        let (name, subjects) = ("DEAD".into(), vec!["DEAD".into()]);
        let mut config = StreamConfig { name, subjects, num_replicas, duplicate_window: 100_000_000, ..config(ALWAYS) };
        config.metadata.insert("headwater.dead_letters_from".into(), "JOBS".into());
        let target = Stream::create_by_api(&self.stream.world, &config).await?;
        self.stream.world.until_healthy(RECOVERED_MS).await?;
        Ok(target)
    }

    /// Publishes a job of 200 bytes that the caller must terminate, and receives it.
    async fn doomed_job(&mut self) -> Result<Delivery> {
        let payload = format!("{:0200}", self.dead.len());
        self.stream.store_now(SUBJECT, &payload).await?;
        let delivery = self.stream.fetch(CONSUMER, 1).await?.pop().context("a job is not delivered")?;
        ensure!(delivery.text() == payload, "job {} is delivered again", delivery.seq);
        self.dead.push(payload);
        Ok(delivery)
    }

    async fn terminate(&mut self, jobs: usize) -> Result<()> {
        for _ in 0..jobs {
            let delivery = self.doomed_job().await?;
            self.stream.settle(&delivery, "+TERM").await?;
        }
        Ok(())
    }

    /// Every replica holds the same number of letters, which is that of the terminated jobs.
    async fn until_all_held(&self) -> Result<()> {
        let is_held = || {
            self.stream.replicas().all(|(_, replica)| {
                let held: u64 = replica.dead_letter_status().targets.iter().map(|target| target.messages).sum();
                held == self.dead.len() as u64
            })
        };
        self.stream.world.until(RESUMED_MS, "every replica holds every letter", is_held).await
    }

    /// The target has each terminated job once, and the queue holds none.
    async fn check_arrived(&self, target: &Stream) -> Result<()> {
        let world = &self.stream.world;
        let is_released = || self.stream.held_bytes() == 0 && messages(&self.stream).all(|count| count == 0);
        world.until(REJOINED_MS, "the queue has released every letter", is_released).await?;
        world.run_for(REPEATED_MS).await?;
        let letters = target.read_all().await?;
        let mut found = Vec::from_iter(letters.iter().map(|it| String::from_utf8_lossy(&it.payload).into_owned()));
        found.sort_unstable();
        ensure!(found == self.dead, "for {} terminated jobs, the target has {letters:?}", self.dead.len());
        let is_intact =
            |it: &Message| it.subject == SUBJECT && it.header("Headwater-Dead-Letter-Reason") == Some("terminated");
        ensure!(letters.iter().all(is_intact), "the target has {letters:?}");
        Ok(())
    }

    async fn purge(&self) -> Result<()> {
        self.stream.client.api_until_done("STREAM.PURGE.JOBS", &Value::Null).await.map(drop)
    }
}

/// The number of messages on each running replica.
fn messages(stream: &Stream) -> impl Iterator<Item = u64> {
    stream.replicas().map(|(_, replica)| replica.read(|view| view.state.messages()))
}

/// How far the hand-off of a letter has come, on any replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Terminated,
    Held,
    Stored,
    Released,
}

impl Stage {
    /// The stage of the newest letter.
    fn of(queue: &Queue, target: &Stream) -> Result<Self> {
        let is_stored = messages(target).any(|count| count >= queue.dead.len() as u64);
        let is_released = messages(&queue.stream).any(|count| count == 0);
        ensure!(is_stored || !is_released, "the queue has removed a job before its target has it");
        Ok(match (is_released, is_stored) {
            (true, _) => Self::Released,
            (_, true) => Self::Stored,
            _ if queue.stream.held_bytes() > 0 => Self::Held,
            _ => Self::Terminated,
        })
    }
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Source,
    Target,
    All,
}

/// Each round terminates a job, and crashes the victim `lag_ms` after its letter has reached a stage.
#[test]
fn a_letter_arrives_once_if_a_leader_crashes_at_any_moment_of_its_hand_off() {
    let faults = pairs([Victim::Source, Victim::Target, Victim::All], [Crash::Kill, Crash::Power]);
    let cases = pairs(faults, [(1, 1), (1, 3), (3, 1), (3, 3)]);
    each(3, sample(3, cases), async |world, ((victim, how), (source_replicas, target_replicas))| {
        let mut queue = Queue::new(world, source_replicas, 1 << 20).await?;
        let target = queue.create_target(target_replicas).await?;
        let moments = pairs([Stage::Terminated, Stage::Held, Stage::Stored, Stage::Released], [0, 2, 5, 9, 14]);
        for (stage, lag_ms) in sample(5, moments) {
            let delivery = queue.doomed_job().await?;
            let is_applied = || messages(&queue.stream).all(|count| count == 1);
            world.until(RESUMED_MS, "every replica has only this job", is_applied).await?;
            let (source_host, target_host) = (queue.stream.leader()?, target.leader()?);
            delivery.tell("+TERM");
            let deadline = world.now_ms() + REJOINED_MS;
            while Stage::of(&queue, &target)? < stage {
                ensure!(world.now_ms() < deadline, "a letter does not reach {stage:?}");
                world.run_for(1).await?;
            }
            world.run_for(lag_ms).await?;
            match victim {
                Victim::Source => world.crash(source_host, how),
                Victim::Target => world.crash(target_host, how),
                Victim::All => world.crash_all(how),
            }
            world.run_for(random::pick(&[500, 3000])).await?;
            world.start_all();
            world.until_healthy(REJOINED_MS).await?;
            // The crash may have lost the term, and in an R1 stream the delivery too.
            let delivery = queue.stream.fetch(CONSUMER, 1).await?.pop().unwrap_or(delivery);
            queue.stream.settle(&delivery, "+TERM").await?;
            queue.check_arrived(&target).await.with_context(|| format!("{lag_ms} ms after {stage:?}"))?;
        }
        Ok(())
    });
}

/// After the purge, only the held letters have the jobs.
#[test]
fn held_letters_survive_a_snapshot_transfer() {
    transfer_held_letters(FormatLevel::NEWEST, &[false, true]);
}

#[test]
fn at_level_4_a_snapshot_has_copies_of_purged_letters() {
    transfer_held_letters(FormatLevel::FOUR, &[true]);
}

fn transfer_held_letters(format_level: FormatLevel, purges: &[bool]) {
    let settings = || Settings { log_entries_to_keep: 8, format_level, ..Settings::quiet(3) };
    each_with(settings, purges.iter().copied(), async |world, is_purged| {
        let mut queue = Queue::new(world, 3, 1 << 20).await?;
        let stream = Arc::clone(&queue.stream);
        let host = stream.leader()?;
        let (leader, away) = (stream.replica(host).context("it runs")?, (host + 1) % 3);
        world.crash(away, Crash::Kill);
        queue.terminate(5).await?;
        if is_purged {
            queue.purge().await?;
        }
        let missed = leader.watermarks().accepted.next();
        for _ in 0..60 {
            stream.store_now("JOBS.filler", &"x".repeat(2000)).await?;
        }
        stream.client.api_until_done("STREAM.PURGE.JOBS", &json!({"filter": "JOBS.filler"})).await?;
        leader.persist_all().await;
        world.until(REJOINED_MS, "the log is purged", || leader.watermarks().purged > missed).await?;
        world.start(away);
        world.until(REJOINED_MS, "a snapshot is installed", || world.journal.count_of("snapshot") > 0).await?;
        world.until_healthy(REJOINED_MS).await?;
        queue.until_all_held().await?;
        let installed = stream.replica(away).context("it runs")?;
        let retains = installed.read(|view| view.state.consumers().letters().has_retained());
        ensure!(retains == (is_purged && format_level >= FormatLevel::FIVE), "retained messages: {retains}");
        transfer(&stream, away).await?;
        let target = queue.create_target(3).await?;
        queue.check_arrived(&target).await
    });
}

#[test]
fn held_letters_survive_a_resize_from_r1_to_r3_and_back() {
    each(3, [false, true], async |world, is_purged| {
        let mut queue = Queue::new(world, 1, 1 << 20).await?;
        let stream = Arc::clone(&queue.stream);
        for replicas in [3, 1] {
            queue.terminate(3).await?;
            if is_purged {
                queue.purge().await?;
            }
            stream.resize(replicas).await?;
            world.until_healthy(REJOINED_MS).await?;
            queue.until_all_held().await?;
            if replicas > 1 {
                transfer(&stream, (stream.leader()? + 1) % 3).await?;
            }
        }
        crash_and_restart(world, stream.leader()?, Crash::Power).await?;
        world.until_healthy(REJOINED_MS).await?;
        let target = queue.create_target(1).await?;
        queue.check_arrived(&target).await
    });
}

async fn check_rejects_publishes(stream: &Stream) -> Result<()> {
    let deadline = stream.world.now_ms() + RESUMED_MS;
    loop {
        let answer = stream.leader_connection().await?.request(SUBJECT, &[], b"rejected").await;
        let ack = answer.as_ref().and_then(Message::json).unwrap_or_default();
        let error = &ack["error"];
        let names_letters = error["description"].as_str().is_some_and(|why| why.contains("held dead letters"));
        if names_letters && error["code"] == 503 && error["err_code"] == 10077 {
            return Ok(());
        }
        // A new leader can be unavailable for a moment.
        let is_stored = answer.as_ref().and_then(Message::acked_seq).is_some();
        ensure!(!is_stored && stream.world.now_ms() < deadline, "at the limit, a publish gets {answer:?}");
        stream.world.run_for(100).await?;
    }
}

#[test]
fn held_bytes_stop_publishes_until_the_target_exists() {
    const LIMIT: u64 = 1024;
    each(3, pairs([1, 3], [Crash::Kill, Crash::Power]), async |world, (replicas, how)| {
        let mut queue = Queue::new(world, replicas, LIMIT).await?;
        let stream = Arc::clone(&queue.stream);
        // Each publish below the limit must succeed.
        while stream.held_bytes() < LIMIT {
            ensure!(queue.dead.len() < 6, "six letters of 200 bytes count as {}", stream.held_bytes());
            queue.terminate(1).await?;
            queue.until_all_held().await?;
        }
        check_rejects_publishes(&stream).await?;
        crash_and_restart(world, stream.leader()?, how).await?;
        world.until_healthy(REJOINED_MS).await?;
        check_rejects_publishes(&stream).await?;
        let reports_error = || {
            stream.replicas().any(|(_, replica)| {
                let status = replica.dead_letter_status();
                status.is_full && status.targets.iter().any(|target| target.error.is_some())
            })
        };
        world.until(RESUMED_MS, "the leader reports why it holds letters", reports_error).await?;
        let blocked = || {
            let reasons = stream.replicas().filter_map(|(_, replica)| replica.report().phase_why);
            reasons.filter(|why| why.starts_with("publishes are rejected")).collect::<Vec<_>>()
        };
        world.until(RESUMED_MS, "only the leader's status says so", || blocked().len() == 1).await?;
        let reasons = blocked();
        ensure!(messages(&stream).all(|count| count == queue.dead.len() as u64), "the queue has removed a held job");
        let target = queue.create_target(replicas).await?;
        ensure!(reasons.iter().all(|why| why.ends_with(&format!(" in {}", target.name))), "{reasons:?}");
        queue.terminate(1).await?;
        ensure!(blocked().is_empty(), "the status outlasts the rejections");
        queue.check_arrived(&target).await
    });
}
