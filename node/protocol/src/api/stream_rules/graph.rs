//! Rules for `mirror` and `sources` that depend on the other streams of the account.

use std::collections::{BTreeMap, BTreeSet};

use super::invalid;
use crate::api::error::ApiError;
use crate::api::stream_config::{StreamConfig, StreamSource};
use crate::subject;

/// Most pairs of origins that the search for a cycle compares (I-14).
const STEPS_MAX: usize = 200_000;

/// A stream and all that it copies from, directly or not.
type Upstream = BTreeMap<String, StreamConfig>;

pub(super) fn local_origins(config: &StreamConfig) -> impl Iterator<Item = &StreamSource> {
    config.origins().filter(|origin| origin.external.is_none())
}

/// Checks a valid configuration against its origins, which `find` looks up by name. They need not exist.
///
/// # Errors
/// If their messages may not fit, or would be copied endlessly or twice.
pub fn check_origins(config: &StreamConfig, find: impl Fn(&str) -> Option<StreamConfig>) -> Result<(), ApiError> {
    let upstream = upstream_of(config, find);
    let whole: BTreeSet<_> = local_origins(config).filter(|o| o.takes_everything()).map(|o| &o.name).collect();
    let mut steps = STEPS_MAX;
    for origin in local_origins(config) {
        let Some(found) = upstream.get(&origin.name) else { continue };
        if (1..found.max_msg_size).contains(&config.max_msg_size) {
            return Err(match config.mirror {
                Some(_) => ApiError::new(400, 10030, "stream mirror must have max message size >= source"),
                None => ApiError::new(400, 10046, "stream source must have max message size >= target"),
            });
        }
        // nats-server also calls it a cycle to source both a stream and its mirror.
        let is_repeat = found.mirror.is_some() && local_origins(found).any(|mirrored| whole.contains(&mirrored.name));
        if is_repeat || feeds_itself(&upstream, &config.name, origin, &mut steps)? {
            return invalid("detected cycle");
        }
    }
    Ok(())
}

/// As [`check_origins`], for a backup. It rejects only a cycle, because a later change to an origin can break the other
/// rules for an existing stream.
///
/// # Errors
/// If messages would be copied endlessly.
#[doc(hidden)]
pub fn check_restored_origins(
    config: &StreamConfig,
    find: impl Fn(&str) -> Option<StreamConfig>,
) -> Result<(), ApiError> {
    let (upstream, mut steps) = (upstream_of(config, find), STEPS_MAX);
    for origin in local_origins(config) {
        if feeds_itself(&upstream, &config.name, origin, &mut steps)? {
            return invalid("detected cycle");
        }
    }
    Ok(())
}

fn upstream_of(config: &StreamConfig, find: impl Fn(&str) -> Option<StreamConfig>) -> Upstream {
    let (mut upstream, mut open) = (Upstream::new(), vec![config.name.clone()]);
    while let Some(name) = open.pop() {
        if !upstream.contains_key(&name)
            && let Some(found) = if name == config.name { Some(config.clone()) } else { find(&name) }
        {
            open.extend(local_origins(&found).map(|origin| origin.name.clone()));
            upstream.insert(name, found);
        }
    }
    upstream
}

/// Checks that none of the account's `streams` copies through a consumer that `config` names. Each would skip what the
/// other has acknowledged.
///
/// # Errors
/// `10052`, naming the other stream.
pub fn check_consumers(config: &StreamConfig, streams: impl Iterator<Item = StreamConfig>) -> Result<(), ApiError> {
    let named = |origin: &StreamSource| Some((origin.name.clone(), origin.consumer.as_ref()?.name.clone()));
    let own: BTreeSet<_> = config.origins().filter_map(named).collect();
    for other in streams.filter(|other| other.name != config.name) {
        if let Some((origin, consumer)) = other.origins().filter_map(named).find(|pair| own.contains(pair)) {
            return invalid(format_args!("consumer {consumer:?} of {origin:?} already feeds stream {:?}", other.name));
        }
    }
    Ok(())
}

/// Whether a message that `stream` copies through `start` may come back through it.
fn feeds_itself(upstream: &Upstream, stream: &str, start: &StreamSource, steps: &mut usize) -> Result<bool, ApiError> {
    let (mut seen, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(reader) = open.pop() {
        let Some(config) = upstream.get(&reader.name) else { continue };
        let filters = reader.filters();
        for (nth, writer) in local_origins(config).enumerate() {
            let stored = stored_subjects(config, writer);
            let Some(left) = steps.checked_sub(stored.len() * filters.len().max(1)) else {
                return invalid("the origins have too many origins of their own to be checked for cycles");
            };
            *steps = left;
            let overlaps = |filter: &String| stored.iter().any(|s| subject::overlaps(s.as_bytes(), filter.as_bytes()));
            if (filters.is_empty() || filters.iter().any(overlaps)) && seen.insert((&config.name, nth)) {
                if config.name == stream && writer == start {
                    return Ok(true);
                }
                open.push(writer);
            }
        }
    }
    Ok(false)
}

/// Filters that cover every subject under which a stream stores the messages of this origin.
fn stored_subjects(config: &StreamConfig, origin: &StreamSource) -> Vec<String> {
    let transforms = origin.subject_transforms.iter().chain(&config.subject_transform);
    let templates = transforms.map(|each| if each.dest.is_empty() { &each.src } else { &each.dest });
    let unchanged = origin.subject_transforms.is_empty().then_some(&origin.filter_subject);
    templates.chain(unchanged).map(|template| covering_filter(template)).collect()
}

/// A filter that matches every subject that a transform's destination can produce.
pub(super) fn covering_filter(template: &str) -> String {
    let is_position = |token: &str| token.strip_prefix('$').is_some_and(|rest| rest.parse::<i64>().is_ok());
    let mut tokens: Vec<_> = template.split('.').collect();
    if let Some(at) = tokens.iter().position(|t| t.is_empty() || t.contains("{{") || is_position(t)) {
        tokens.splice(at.., [">"]);
    }
    tokens.join(".")
}
