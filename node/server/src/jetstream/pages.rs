//! Bounds the bytes of a page of descriptions, whose configurations can take megabytes each.

use headwater_core::memory::{MemoryBudget, details};
use headwater_protocol::api::page::Page;

/// A description without its configuration.
const DESCRIPTION_BYTES: usize = 1024;

/// About the size of a page of these names.
pub(super) fn bytes_of_names(names: &[String]) -> usize {
    names.iter().map(|name| name.len() + 3).sum()
}

/// Ends a page with the last name whose configuration fits, and returns about its size. It keeps at least one name.
pub(super) fn end_early(
    page: &mut Page,
    names: &mut Vec<String>,
    budget: &MemoryBudget,
    bytes_of: impl Fn(&str) -> usize,
) -> usize {
    let (bytes_max, mut bytes) = (details::subjects_bytes_max(budget.limit()), 0);
    let is_beyond = |name: &String| {
        bytes += bytes_of(name);
        bytes > bytes_max
    };
    if let Some(fitting) = names.iter().position(is_beyond) {
        // Some clients advance by the limit, others by the items they got.
        page.limit = fitting.max(1);
        names.truncate(page.limit);
    }
    bytes + names.len() * DESCRIPTION_BYTES
}

#[cfg(test)]
mod tests {
    use headwater_core::memory::Limits;

    use super::*;

    #[test]
    fn a_page_of_large_configurations_ends_early_but_is_never_empty() {
        let budget = MemoryBudget::new(256 << 20, Limits::default());
        for (bytes, count, limit) in [(1 << 10, 20, 256), (1 << 20, 8, 8), (1 << 30, 1, 1)] {
            let (mut page, mut names) = (Page::new(20, 0, 256), vec![String::new(); 20]);
            end_early(&mut page, &mut names, &budget, |_| bytes);
            assert_eq!((names.len(), page.limit, page.total), (count, limit, 20));
        }
    }
}
