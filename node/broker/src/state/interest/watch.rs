//! The callbacks that wait for a filter's subscribers to change.

use std::sync::Arc;

use headwater_core::table::Map;

/// Called under the interest lock, so it must not call the broker.
pub(crate) type OnChange = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
pub(crate) struct Watches(Map<Box<[u8]>, Vec<OnChange>>);

impl Watches {
    pub(crate) fn add(&mut self, filter: &[u8], on_change: OnChange) {
        self.0.get_or_insert_with(filter.into(), Vec::new).push(on_change);
    }

    pub(crate) fn remove(&mut self, filter: &[u8], on_change: &OnChange) {
        let Some(watching) = self.0.get_mut(filter) else { return };
        watching.retain(|other| !Arc::ptr_eq(other, on_change));
        if watching.is_empty() {
            self.0.remove(filter);
        }
    }

    pub(crate) fn changed(&self, filter: &[u8]) {
        for on_change in self.0.get(filter).into_iter().flatten() {
            on_change();
        }
    }
}
