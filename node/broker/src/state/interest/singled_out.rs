//! Decides whether all subjects below one parent have the same subscribers, so that a route may be cached for them. A
//! subject's parent is its text up to and including the last dot.

use headwater_core::table::Map;
use headwater_protocol::subject;

use crate::reply_cache::parent;

/// With more wildcard filters that end in a literal token than this, no parent counts as uniform.
const ODD_FILTERS_MAX: usize = 256;

/// Filters or their parents, counted.
type Counts = Map<Box<[u8]>, u32>;

/// The filters whose last token is literal. They distinguish subjects with the same parent, such as two replies to one
/// inbox.
#[derive(Debug, Default)]
pub(super) struct SingledOut {
    /// Literal filters, counted by their parent.
    literal: Counts,
    /// Filters with a wildcard before their literal last token.
    odd: Counts,
}

impl SingledOut {
    fn table(&mut self, filter: &[u8]) -> Option<(&mut Counts, Box<[u8]>)> {
        let parent = parent(filter).unwrap_or_default();
        let last = &filter[parent.len()..];
        if last == b"*" || last == b">" {
            return None;
        }
        if subject::has_wildcards(filter) {
            return Some((&mut self.odd, filter.into()));
        }
        // A subject of one token has no parent, so it distinguishes no replies.
        (!parent.is_empty()).then(|| (&mut self.literal, parent.into()))
    }

    pub(super) fn add(&mut self, filter: &[u8]) {
        if let Some((table, key)) = self.table(filter) {
            *table.get_or_insert_with(key, || 0) += 1;
        }
    }

    pub(super) fn remove(&mut self, filter: &[u8]) {
        if let Some((table, key)) = self.table(filter)
            && let Some(count) = table.get_mut(&key)
        {
            *count -= 1;
            if *count == 0 {
                table.remove(&key);
            }
        }
    }

    pub(super) fn is_uniform_below(&self, parent: &[u8]) -> bool {
        if self.literal.contains_key(parent) || self.odd.len() > ODD_FILTERS_MAX {
            return false;
        }
        let mut all = parent.to_vec();
        all.push(b'*');
        !self.odd.keys().any(|odd| subject::overlaps(odd, &all))
    }
}
