//! Who wants which subjects: the subscription index.

mod counted;
mod filter_map;
mod sorted_list;
mod sublist;

pub use counted::{CountedSublist, Transition};
pub use filter_map::{FilterMap, Matches};
pub use sorted_list::SortedList;
pub use sublist::{MatchResult, QueueGroup, Sublist};

#[cfg(test)]
mod tests;
