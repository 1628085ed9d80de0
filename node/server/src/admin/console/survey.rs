//! The status and sort keys of all streams at one time. Pages are chosen from it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::gather::Surveyed;
use super::sample::{Brief, LeaderBrief};
use super::status::{Group, Status};

/// A survey's cost grows with the number of streams, so its lifetime does too.
const LIFETIME_PER_STREAM: Duration = Duration::from_millis(5);
const LIFETIME_MIN: Duration = Duration::from_millis(900);
const LIFETIME_MAX: Duration = Duration::from_secs(30);
/// A survey that expired longer ago than this is from an earlier visit, and too old to compute rates from.
const VISIT_GAP: Duration = Duration::from_secs(10);

pub(super) struct Survey {
    started: Instant,
    finished: Instant,
    pub(super) nodes: Vec<Surveyed>,
    /// Sorted by name.
    pub(super) streams: Vec<Entry>,
}

pub(super) struct Entry {
    pub(super) group: Group,
    pub(super) lowercase_name: String,
    pub(super) status: Status,
    pub(super) leader: Option<(usize, LeaderBrief)>,
    /// Messages stored per second since the previous survey.
    pub(super) rate: Option<f64>,
}

impl Survey {
    pub(super) fn new(started: Instant, nodes: Vec<Surveyed>, groups: Vec<Group>, previous: Option<&Self>) -> Self {
        let mut briefs: HashMap<(&str, u64), Brief> = HashMap::with_capacity(3 * groups.len());
        for Surveyed { node, summary, .. } in &nodes {
            let replicas = summary.iter().flat_map(|summary| &summary.replicas);
            briefs.extend(replicas.map(|brief| ((node.name.as_str(), brief.group), *brief)));
        }
        let previous = previous.filter(|previous| started < previous.expires() + VISIT_GAP);
        let seconds = previous.map(|previous| started.duration_since(previous.started).as_secs_f64());
        let earlier = previous.iter().flat_map(|previous| &previous.streams);
        let earlier: HashMap<u64, LeaderBrief> =
            earlier.filter_map(|entry| Some((entry.group.id, entry.leader?.1))).collect();
        let entry = |mut group: Group| {
            let before = earlier.get(&group.id);
            group.committed_before = before.map_or(0, |leader| leader.committed);
            let reported = group.members.iter().map(|member| briefs.get(&(member.node.as_str(), group.id)).copied());
            let (status, leader) = group.assess(&reported.collect::<Vec<_>>());
            let rate =
                leader.and_then(|(_, now)| Some(now.last_seq?.checked_sub(before?.last_seq?)? as f64 / seconds?));
            Entry { lowercase_name: group.name.to_lowercase(), group, status, leader, rate }
        };
        let mut streams: Vec<Entry> = groups.into_iter().map(entry).collect();
        streams.sort_by(|a, b| a.lowercase_name.cmp(&b.lowercase_name));
        Self { started, finished: Instant::now(), nodes, streams }
    }

    pub(super) fn lifetime(&self) -> Duration {
        (LIFETIME_PER_STREAM * u32::try_from(self.streams.len()).unwrap_or(u32::MAX)).clamp(LIFETIME_MIN, LIFETIME_MAX)
    }

    fn expires(&self) -> Instant {
        self.finished + self.lifetime()
    }

    /// A survey expires early when a node connects or disconnects.
    pub(super) fn is_current(&self, is_up: impl Fn(u64) -> bool) -> bool {
        let has_same_links = self.nodes.iter().all(|each| each.node.up == is_up(each.node.node_id));
        self.finished.elapsed() < if has_same_links { self.lifetime() } else { LIFETIME_MIN }
    }
}

impl Entry {
    pub(super) fn is_led_by(&self, node: &str) -> bool {
        self.leader.is_some_and(|(at, _)| self.group.members[at].node == node)
    }
}
