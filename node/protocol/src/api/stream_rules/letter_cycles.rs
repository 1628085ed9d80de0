//! Finds routes on which a dead letter would return to the stream that it came from.

use std::collections::{BTreeMap, VecDeque};

use super::graph::{covering_filter, local_origins};
use crate::api::dead_letters::{self, FROM_KEY};
use crate::api::stream_config::StreamConfig;
use crate::subject;

/// Describes a cycle through `config` that has a step by dead letters, if there is one. Its other steps may be mirrors,
/// sources or republishing, whatever their filters. `streams` are those of the account.
#[doc(hidden)]
pub fn dead_letter_cycle<'a>(
    config: &'a StreamConfig,
    streams: impl Iterator<Item = &'a StreamConfig>,
) -> Option<String> {
    let streams: BTreeMap<&str, &StreamConfig> =
        streams.chain([config]).map(|each| (each.name.as_str(), each)).collect();
    streams.values().find_map(|stream| dead_letters::sources(stream).next())?;
    let republished: Vec<(&str, String)> = streams
        .iter()
        .filter_map(|(name, stream)| Some((*name, &stream.republish.as_ref()?.dest)))
        .filter(|(_, dest)| !dest.is_empty())
        .map(|(name, dest)| (name, covering_filter(dest)))
        .collect();
    // The search runs upstream. A place is a stream, and whether the route from it has a step by dead letters.
    let (start, goal) = ((config.name.as_str(), false), (config.name.as_str(), true));
    let (mut next_of, mut open) = (BTreeMap::from([(start, start)]), VecDeque::from([start]));
    while let Some(place @ (name, has_letters)) = open.pop_front() {
        let Some(stream) = streams.get(name) else { continue };
        let captures =
            |dest: &str| stream.subjects.iter().any(|own| subject::overlaps(own.as_bytes(), dest.as_bytes()));
        let others = local_origins(stream)
            .map(|origin| origin.name.as_str())
            .chain(republished.iter().filter(|(_, dest)| captures(dest)).map(|(name, _)| *name));
        let senders = dead_letters::sources(stream).map(|name| (name, true));
        for earlier in senders.chain(others.map(|name| (name, has_letters))) {
            next_of.entry(earlier).or_insert_with(|| {
                open.push_back(earlier);
                place
            });
        }
    }
    next_of.get(&goal)?;
    let route = std::iter::successors(Some(goal), |place| (*place != start).then(|| next_of[place]));
    Some(format!("{FROM_KEY} forms a cycle: {}", route.map(|(name, _)| name).collect::<Vec<_>>().join(" -> ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycle(streams: &[String]) -> Option<String> {
        let streams: Vec<StreamConfig> = streams.iter().map(|json| serde_json::from_str(json).unwrap()).collect();
        Some(dead_letter_cycle(&streams[0], streams[1..].iter())?.split_once(": ").unwrap().1.to_owned())
    }

    fn target(name: &str, from: &str, more: &str) -> String {
        format!(r#"{{"name":"{name}","metadata":{{"{FROM_KEY}":"{from}"}}{more}}}"#)
    }

    #[test]
    fn a_cycle_is_named_whatever_closes_it() {
        let three = [target("A", "X, C", ""), target("B", "A", ""), target("C", "B", "")];
        assert_eq!(cycle(&three).unwrap(), "A -> B -> C -> A");
        let sourcing = r#"{"name":"A","sources":[{"name":"B"}]}"#.to_owned();
        assert_eq!(cycle(&[sourcing, target("B", "A", "")]).unwrap(), "A -> B -> A");
        let republishing = target("B", "A", r#","republish":{"src":"*.x","dest":"a.{{wildcard(1)}}"}"#);
        assert_eq!(cycle(&[republishing, r#"{"name":"A","subjects":["a.b"]}"#.to_owned()]).unwrap(), "B -> A -> B");
    }

    #[test]
    fn chains_and_cycles_without_dead_letters_are_left_alone() {
        assert_eq!(cycle(&[target("C", "A,B", ""), target("B", "A", "")]), None);
        let mutual = ["AB", "BA"].map(|s| format!(r#"{{"name":"{}","sources":[{{"name":"{}"}}]}}"#, &s[..1], &s[1..]));
        assert_eq!(cycle(&[mutual[0].clone(), mutual[1].clone(), target("C", "A", "")]), None);
    }
}
