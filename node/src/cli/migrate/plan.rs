//! Decides what a stream becomes on the target, and what cannot be carried over. No I/O.

use base64::prelude::{BASE64_STANDARD, Engine};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_position::CreateAtRequest;
use headwater_protocol::api::consumer_rules::validate_consumer_config;
use headwater_protocol::api::level::META_SERVER_PREFIX;
use headwater_protocol::api::stream_config::{
    Compression, ExternalStream, Retention, Storage, StreamConfig, StreamSource,
};
use headwater_protocol::api::stream_rules::{Context, validate_stream_config, validate_stream_update};
use headwater_protocol::api::{dead_letters, in_memory, limits, linearizable_reads, replay_limit};
use headwater_protocol::copy::{DEFERS_EXPIRY_KEY, IMPORT_API};
use headwater_protocol::count::counted;
use headwater_remote::StreamInfo;
use ring::digest::{SHA256, digest};
use serde::Deserialize;

use super::blocker::Blocker;
use super::consumer_notes;
use super::consumers::Consumer;
use super::report::{Report, Stage};

/// Metadata of a copy: the incarnation of its origin.
const META_ORIGIN: &str = "_nats.headwater.migrated_from";
/// Metadata of a promoted copy: the last sequence of its origin at the cut-over.
const META_THROUGH: &str = "_nats.headwater.migrated_through";
/// Metadata of a promoted copy: a digest of how far its origin was consumed at the cut-over.
const META_USAGE: &str = "_nats.headwater.migrated_usage";
/// How far the clocks of two machines may differ.
const SKEW_NS: u64 = 60_000_000_000;
/// The settings that an update keeps if it omits them, each with the value that removes it.
const REMOVALS: [(&str, &str); 3] =
    [(dead_letters::MAX_HELD_KEY, ""), (linearizable_reads::KEY, ""), (replay_limit::KEY, replay_limit::NONE)];

/// What the plans of all streams share.
pub(super) struct Setting<'a> {
    pub(super) selected: &'a [String],
    pub(super) now_ns: u64,
    pub(super) is_cut_over: bool,
    pub(super) is_from_headwater: bool,
    pub(super) replicas: Option<u8>,
    /// The target's nodes that are up.
    pub(super) nodes: usize,
    pub(super) is_clustered: bool,
    pub(super) source_max_payload: usize,
    pub(super) target_max_payload: usize,
}

pub(super) struct Plan {
    /// The source's stream and consumers when the run began.
    pub(super) source: StreamInfo,
    pub(super) source_consumers: Vec<Consumer>,
    /// The configuration after promotion.
    pub(super) config: StreamConfig,
    pub(super) consumers: Vec<CreateAtRequest>,
    pub(super) report: Report,
    is_cut_over: bool,
}

/// For a copy made by a migration: the incarnation of its origin, and the last sequence that came from there.
pub(super) fn origin_of(copy: &StreamInfo) -> Option<(u64, u64)> {
    let number = |key: &str| copy.config["metadata"][key].as_str()?.parse::<u64>().ok();
    Some((number(META_ORIGIN)?, number(META_THROUGH).unwrap_or(copy.state.last_seq)))
}

impl Plan {
    /// `existing` is the target's stream of the same name, and whether it is a copy of the source's.
    pub(super) fn new(
        name: &str,
        source: StreamInfo,
        source_consumers: Vec<Consumer>,
        existing: Option<(&StreamInfo, bool)>,
        setting: &Setting<'_>,
    ) -> Self {
        let (messages, bytes) = (source.state.messages, source.state.bytes);
        let report = Report { name: name.to_owned(), messages, bytes, ..Report::default() };
        let mut plan = Self {
            source,
            source_consumers,
            config: StreamConfig::default(),
            consumers: Vec::new(),
            report,
            is_cut_over: setting.is_cut_over,
        };
        match existing.map_or(Ok(Stage::Planned), |(existing, is_copy)| plan.stage_of(existing, is_copy)) {
            Ok(stage) => plan.report.stage = stage,
            Err(why) => plan.report.blockers.push(why.to_string()),
        }
        let replicas = setting.replicas.map(i64::from).or_else(|| existing?.0.config["num_replicas"].as_i64());
        match plan.plan_stream(replicas, setting) {
            Ok(()) => plan.plan_consumers(setting),
            Err(why) => plan.report.blockers.push(why.to_string()),
        }
        if let Some((copy, true)) = existing.filter(|_| setting.is_from_headwater) {
            // The source may have lost a setting since an earlier run copied it.
            for (key, removal) in REMOVALS.into_iter().filter(|(key, _)| copy.config["metadata"][key].is_string()) {
                plan.config.metadata.entry(key.to_owned()).or_insert_with(|| removal.to_owned());
            }
        }
        plan.note_timers(setting.now_ns);
        plan
    }

    pub(super) fn name(&self) -> &str {
        &self.report.name
    }

    /// Whether a target below format level 4 rejects the promotion.
    pub(super) fn needs_level_4(&self) -> bool {
        self.sums_counters() || self.config.metadata.contains_key(dead_letters::FROM_KEY)
    }

    fn sums_counters(&self) -> bool {
        self.config.allow_msg_counter && !self.config.sources.is_empty()
    }

    /// The dead-letter streams of the source's consumers.
    pub(super) fn letter_targets(&self) -> impl Iterator<Item = &str> {
        self.source_consumers.iter().filter_map(Consumer::dead_letter_stream)
    }

    pub(super) fn makes_letters(&self) -> bool {
        self.letter_targets().next().is_some()
    }

    fn note_timers(&mut self, now_ns: u64) {
        let (state, window) = (self.source.state, self.config.duplicate_window.unsigned_abs());
        let is_in_window = self.source.last_stored_at().is_some_and(|at| at.saturating_add(window) > now_ns);
        let ever_stored = state.last_seq.saturating_sub(self.config.first_seq.saturating_sub(1));
        let notes = [
            (
                is_in_window && state.messages < ever_stored,
                "the duplicate window loses the ids of messages that have left the stream",
            ),
            (
                self.makes_letters() && state.messages > 0 && self.expires(now_ns),
                "a message that expires into a dead letter fails the cut-over",
            ),
        ];
        self.report.notes.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
    }

    /// Whether messages may have expired at the source between the start of the run and `now_ns`.
    pub(super) fn expires(&self, now_ns: u64) -> bool {
        let age = (now_ns + SKEW_NS).saturating_sub(self.source.state.first_ts.ns().unwrap_or(0));
        self.config.allow_msg_ttl || (1..=age).contains(&self.config.max_age.unsigned_abs())
    }

    /// Changes when a client consumes or deletes at the source.
    fn usage(&self) -> String {
        let config = &self.source.config;
        let is_stable = config["max_age"] == 0 && config["allow_msg_ttl"] != true;
        let durables = self.source_consumers.iter().filter(|own| own.is_durable());
        let deliveries: Vec<_> = durables.map(|own| (&own.name, own.delivered.consumer_seq)).collect();
        let usage = serde_json::json!([is_stable.then_some(self.source.state.messages), deliveries]).to_string();
        BASE64_STANDARD.encode(digest(&SHA256, usage.as_bytes()))
    }

    /// The configuration until promotion. It has no limit that could remove a message which the source keeps.
    pub(super) fn import_config(&self) -> StreamConfig {
        let config = &self.config;
        let external = Some(ExternalStream { api: IMPORT_API.to_owned(), deliver: String::new() });
        let mut metadata = config.metadata.clone();
        metadata.remove(META_THROUGH);
        metadata.remove(META_USAGE);
        // A mirror takes no dead letters. Those of the other copies are held until this one is promoted.
        metadata.remove(dead_letters::FROM_KEY);
        if self.is_cut_over && config.allow_msg_ttl && self.makes_letters() {
            // The copy gets consumers now. Until the promotion, only the source may turn an expired message into a letter.
            metadata.insert(DEFERS_EXPIRY_KEY.to_owned(), "true".to_owned());
        }
        StreamConfig {
            name: config.name.clone(),
            mirror: Some(StreamSource { name: config.name.clone(), external, ..StreamSource::default() }),
            storage: config.storage,
            num_replicas: config.num_replicas,
            persist_mode: config.persist_mode,
            // These two take effect when a message is stored.
            duplicate_window: config.duplicate_window,
            allow_msg_ttl: config.allow_msg_ttl,
            // With a longer history, a revision that the source has deleted would push out one that it keeps.
            max_msgs_per_subject: if config.max_msgs_per_subject == 1 { 1 } else { -1 },
            metadata,
            ..StreamConfig::default()
        }
    }

    fn stage_of(&self, existing: &StreamInfo, is_same_origin: bool) -> Result<Stage, Blocker> {
        let number = |key: &str| existing.config["metadata"][key].as_str()?.parse::<u64>().ok();
        let (last, copied) = (self.source.state.last_seq, existing.state.last_seq);
        if existing.config["mirror"]["external"]["api"] != IMPORT_API {
            return match number(META_THROUGH).filter(|_| is_same_origin) {
                None => Err(Blocker::NameTaken),
                Some(through) if through == last && existing.config["metadata"][META_USAGE] == self.usage() => {
                    Ok(Stage::Promoted)
                }
                Some(through) if through == last => Err(Blocker::UsedAfterCutOver),
                Some(through) => Err(Blocker::MovedAfterCutOver { through, last }),
            };
        }
        if !is_same_origin {
            Err(Blocker::CopyOfAnother)
        } else if copied > last {
            Err(Blocker::SourceWentBack { copied, last })
        } else {
            Ok(Stage::Copying)
        }
    }

    fn plan_stream(&mut self, replicas: Option<i64>, setting: &Setting<'_>) -> Result<(), Blocker> {
        self.config = StreamConfig::deserialize(&self.source.config).map_err(Blocker::Unsupported)?;
        self.config.num_replicas = replicas.unwrap_or(self.config.num_replicas);
        self.report.notes = notes(&self.config, setting);
        if self.sums_counters() {
            self.report.notes.push("a counter stream with sources needs format level 4 at the cut-over".to_owned());
        }
        let usage = self.usage();
        let config = &mut self.config;
        config.placement = None;
        config.metadata.retain(|key, _| !key.starts_with(META_SERVER_PREFIX));
        config.metadata.insert(META_USAGE.to_owned(), usage);
        config.metadata.insert(META_ORIGIN.to_owned(), self.source.incarnation().to_string());
        config.metadata.insert(META_THROUGH.to_owned(), self.source.state.last_seq.to_string());
        for StreamSource { name, external, consumer, .. } in config.mirror.iter().chain(&config.sources) {
            if external.is_some() || consumer.is_some() {
                return Err(Blocker::ExternalOrigin { origin: name.clone() });
            }
            if !setting.selected.contains(name) {
                return Err(Blocker::OriginNotSelected { origin: name.clone() });
            }
        }
        if config.num_replicas > 1 && !setting.is_clustered {
            return Err(Blocker::SingleNode { replicas: config.num_replicas });
        }
        let context = Context { clustered: setting.is_clustered, nodes: usize::MAX, pedantic: false };
        validate_stream_config(self.import_config(), &context)
            .and_then(|import| validate_stream_update(&import, self.config.clone(), &context))
            .and_then(|config| limits::check_stream(&config, None))
            .map_err(Blocker::Invalid)
    }

    fn plan_consumers(&mut self, setting: &Setting<'_>) {
        let Report { notes, blockers, .. } = &mut self.report;
        let (durable, ephemeral): (Vec<_>, Vec<_>) = self.source_consumers.iter().partition(|own| own.is_durable());
        if let Some(first) = ephemeral.first() {
            notes.push(format!(
                "{} without a durable name will be left out, such as {}",
                counted(ephemeral.len(), "consumer"),
                first.name
            ));
        }
        for consumer in durable {
            let (name, position) = (&consumer.name, consumer.position());
            notes.extend(consumer_notes::notes(consumer, &self.config, self.source.state.last_seq, setting.selected));
            match consumer_config(consumer, &self.config, setting) {
                Ok(config) => {
                    self.consumers.push(CreateAtRequest { stream_name: self.config.name.clone(), config, position })
                }
                Err(why) => blockers.push(format!("consumer {name}: {why}")),
            }
        }
        self.report.consumers = self.consumers.len();
    }
}

fn consumer_config(
    consumer: &Consumer,
    stream: &StreamConfig,
    setting: &Setting<'_>,
) -> Result<ConsumerConfig, Blocker> {
    let mut config = ConsumerConfig::deserialize(&consumer.config).map_err(Blocker::Unsupported)?;
    config.metadata.retain(|key, _| !key.starts_with(META_SERVER_PREFIX));
    config.name.clone_from(&consumer.name);
    if config.num_replicas > stream.num_replicas || (config.num_replicas > 0 && stream.retention != Retention::Limits) {
        config.num_replicas = stream.num_replicas;
    }
    limits::check_consumer(&config, None)?;
    validate_consumer_config(config.clone(), stream, setting.is_clustered)?;
    Ok(config)
}

/// What changes on the way, without stopping the migration.
fn notes(config: &StreamConfig, setting: &Setting<'_>) -> Vec<String> {
    let Setting { nodes, source_max_payload, target_max_payload, .. } = *setting;
    let largest = usize::try_from(config.max_msg_size).unwrap_or(usize::MAX).min(source_max_payload);
    let too_large =
        format!("it admits messages of {largest} bytes; the target's --max-payload is {target_max_payload}");
    let too_few = format!(
        "it has {} replicas, and the target shows {}; see --replicas",
        config.num_replicas,
        counted(nodes, "node")
    );
    let notes = [
        (largest > target_max_payload, too_large.as_str()),
        (setting.is_clustered && config.num_replicas > nodes as i64, too_few.as_str()),
        (config.placement.as_ref().is_some_and(|own| *own != Default::default()), "placement is dropped"),
        (
            config.storage == Storage::Memory && !config.metadata.contains_key(in_memory::KEY),
            "Headwater stores memory streams in files, unless the target's nodes have --memory-streams memory",
        ),
        (in_memory::is_on(config), "the copy lives in memory too, which needs format level 4"),
        (
            config.metadata.contains_key(dead_letters::FROM_KEY),
            "it takes dead letters, which needs format level 4 at the cut-over",
        ),
        (config.compression != Compression::None, "s2 compression has no effect, so the copy can need more disk space"),
        (config.allow_msg_schedules, "stored schedules are copied but do not run; publish them again"),
        (
            config.allow_msg_schedules || config.subject_delete_marker_ttl > 0,
            "a schedule or delete marker that fires at the source fails the cut-over; turn them off first",
        ),
        (!config.sources.is_empty(), "each source gets an opt_start_seq, so that it continues where it stopped"),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
}
