//! Filters, sorts and pages the streams of a survey.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::kind::Kind;
use super::status::Status;
use super::survey::Entry;

pub(super) const PAGE_SIZE: usize = 20;

/// The query of `GET /ui/api/view`.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Selection {
    /// Part of `ACCOUNT/NAME`, in any case.
    filter: String,
    status: Option<Status>,
    show: Option<Show>,
    sort: Sort,
    /// From 1. A number out of range selects the nearest page, because the list changes under the viewer.
    page: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Sort {
    #[default]
    Status,
    Name,
    Lag,
    Rate,
    Size,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Show {
    Streams,
    Kv,
    Objects,
    /// Streams that take dead letters, or hold some that their targets reject.
    DeadLetters,
}

impl Show {
    fn includes(self, entry: &Entry) -> bool {
        match self {
            Self::Streams => entry.group.kind == Kind::Stream,
            Self::Kv => entry.group.kind == Kind::Kv,
            Self::Objects => entry.group.kind == Kind::Objects,
            Self::DeadLetters => {
                entry.group.takes_dead_letters || entry.leader.is_some_and(|(_, leader)| leader.has_blocked_letters)
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Paging {
    page: usize,
    pages: usize,
    matches: usize,
}

impl Paging {
    /// The page that is nearest to `wanted`.
    pub(super) fn new(wanted: usize, matches: usize) -> Self {
        let pages = matches.div_ceil(PAGE_SIZE).max(1);
        Self { page: wanted.clamp(1, pages), pages, matches }
    }

    /// How many matches precede the page.
    pub(super) fn offset(&self) -> usize {
        (self.page - 1) * PAGE_SIZE
    }
}

impl Selection {
    /// The page, as positions in `streams`. Ties keep their order.
    pub(super) fn apply(&self, streams: &[Entry]) -> (Vec<usize>, Paging) {
        let filter = self.filter.trim().to_lowercase();
        let is_match = |entry: &Entry| {
            self.status.is_none_or(|status| status == entry.status)
                && self.show.is_none_or(|show| show.includes(entry))
                && entry.lowercase_name.contains(&filter)
        };
        let mut found: Vec<usize> = (0..streams.len()).filter(|at| is_match(&streams[*at])).collect();
        let rate = |at: &usize| streams[*at].rate.unwrap_or(0.0);
        match self.sort {
            Sort::Name => {}
            Sort::Status => found.sort_by_key(|at| streams[*at].status),
            Sort::Lag => found.sort_by_key(|at| Reverse(streams[*at].leader.map(|(_, leader)| leader.lag))),
            Sort::Size => found.sort_by_key(|at| Reverse(streams[*at].leader.map(|(_, leader)| leader.bytes))),
            Sort::Rate => found.sort_by(|a, b| rate(b).total_cmp(&rate(a))),
        }
        let paging = Paging::new(self.page, found.len());
        (found.into_iter().skip(paging.offset()).take(PAGE_SIZE).collect(), paging)
    }
}
