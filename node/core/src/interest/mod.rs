//! The subscription index, which finds the subscribers of a subject.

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
