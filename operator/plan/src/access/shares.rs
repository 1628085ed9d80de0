//! Divides the auth file between namespaces, so that none can crowd another out.
//!
//! The cluster's own namespace takes what it needs, and each allowed namespace is guaranteed an equal share of the
//! rest. Entries beyond a share get whatever space the others leave.

use std::collections::BTreeMap;

pub(super) struct Shares<'a> {
    share: usize,
    used: BTreeMap<&'a str, usize>,
}

impl<'a> Shares<'a> {
    pub(super) fn new(bytes: usize, namespaces: usize) -> Self {
        Self { share: bytes / namespaces.max(1), used: BTreeMap::new() }
    }

    /// Counts an entry, if it fits into what is left of its namespace's share.
    pub(super) fn take(&mut self, namespace: &'a str, bytes: usize) -> bool {
        let used = self.used.entry(namespace).or_default();
        let fits = *used + bytes <= self.share;
        if fits {
            *used += bytes;
        }
        fits
    }
}
