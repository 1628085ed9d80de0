//! Why a cluster permanently rejects a node's store.
//!
//! A ban crosses the peer handshake, and the banned node saves it in its hard state (its identity file), so that it
//! also applies to later starts. Both carry it as text, so [`Ban::encode`] and [`Ban::decode`] are a wire and disk
//! format. Its `Display` text decides nothing and may be reworded.

use std::fmt;

use crate::catalog::CatalogRefusal;

/// The code of [`Ban::Forgotten`]. Release 0.1.0 (format level 2) sends, stores and compares exactly these bytes: never
/// change them.
const FORGOTTEN: &str = "it has left the cluster and was forgotten";

/// A permanent rejection of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ban {
    /// The node left the cluster, and the catalog lists it as removed. This is the only ban that lets a node wipe its
    /// store, and only if its own copy of the catalog agrees that it has left.
    Forgotten,
    /// The store stays untouched until an administrator acts. The text explains why.
    Quarantined(String),
}

impl Ban {
    /// The form that is sent and stored. No explanation can encode as [`Ban::Forgotten`] and so cause a wipe.
    pub fn encode(&self) -> String {
        match self {
            Self::Forgotten => FORGOTTEN.to_owned(),
            Self::Quarantined(why) if why == FORGOTTEN => format!("{why}."),
            Self::Quarantined(why) => why.clone(),
        }
    }

    /// Reads what [`Ban::encode`] wrote, in this or any other release.
    pub fn decode(text: &str) -> Self {
        if text == FORGOTTEN { Self::Forgotten } else { Self::Quarantined(text.to_owned()) }
    }
}

impl From<CatalogRefusal> for Ban {
    fn from(refusal: CatalogRefusal) -> Self {
        match refusal {
            CatalogRefusal::NodeForgotten => Self::Forgotten,
            other => Self::Quarantined(other.to_string()),
        }
    }
}

impl fmt::Display for Ban {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forgotten => CatalogRefusal::NodeForgotten.fmt(f),
            Self::Quarantined(why) => f.write_str(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_node_has_the_code_of_the_first_release() {
        let released = "it has left the cluster and was forgotten";
        assert_eq!(Ban::from(CatalogRefusal::NodeForgotten).encode(), released);
        assert_eq!(Ban::decode(released), Ban::Forgotten);
    }

    #[test]
    fn no_explanation_makes_a_node_wipe_its_store() {
        let worded_alike = [FORGOTTEN.to_owned(), format!("{FORGOTTEN}, unconfirmed"), String::new()];
        let refusals = [CatalogRefusal::NodeLost, CatalogRefusal::RolledBack { given: 1, known: 2 }];
        for ban in worded_alike.map(Ban::Quarantined).into_iter().chain(refusals.map(Ban::from)) {
            assert_ne!(Ban::decode(&ban.encode()), Ban::Forgotten, "{ban:?}");
        }
    }
}
