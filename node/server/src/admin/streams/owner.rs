//! How the catalog stores a stream's owner. Its flags are prefixes of the UID, so every release can read them.

use headwater_admin::wire;
use headwater_core::catalog::{Owner, StreamEntry};

/// The owner has adopted an existing stream. It comes first, where a release without pauses looks for it.
const ADOPTED: &str = "adopted:";
/// The owner has paused the stream's changes.
const PAUSED: &str = "paused:";

/// Returns whether the owner has adopted the stream, whether it has paused it, and the UID.
fn split(owner: &Owner) -> (bool, bool, &str) {
    fn strip<'a>(uid: &'a str, flag: &str) -> (bool, &'a str) {
        uid.strip_prefix(flag).map_or((false, uid), |rest| (true, rest))
    }
    let (adopted, rest) = strip(owner.uid.as_deref().unwrap_or_default(), ADOPTED);
    let (paused, uid) = strip(rest, PAUSED);
    (adopted, paused, uid)
}

pub(super) fn is_paused(entry: &StreamEntry) -> bool {
    entry.owner.as_ref().is_some_and(|owner| split(owner).1)
}

pub(super) fn report(owner: &Owner) -> wire::Owner {
    let (adopted, _, uid) = split(owner);
    wire::Owner { namespace: owner.namespace.clone(), name: owner.name.clone(), uid: uid.to_owned(), adopted }
}

pub(super) fn record(owner: &wire::Owner, paused: bool) -> Owner {
    let uid = [if owner.adopted { ADOPTED } else { "" }, if paused { PAUSED } else { "" }, &owner.uid].concat();
    Owner { namespace: owner.namespace.clone(), name: owner.name.clone(), uid: Some(uid).filter(|u| !u.is_empty()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_round_trips_through_the_catalog() {
        for (adopted, paused) in [(false, false), (false, true), (true, false), (true, true)] {
            for uid in ["", "0b3c"] {
                let owner = wire::Owner { namespace: "shop".into(), name: "orders".into(), uid: uid.into(), adopted };
                let stored = record(&owner, paused);
                assert_eq!((report(&stored), split(&stored).1), (owner, paused));
                assert_eq!(stored.uid.is_some_and(|uid| uid.starts_with("adopted:")), adopted, "as 0.2.0 reads it");
            }
        }
    }
}
