//! Routes: the addresses of other nodes, without their names.

use std::collections::{BTreeMap, BTreeSet};

use headwater_transport::NodeTransport;
use parking_lot::Mutex;

/// The configured routes, and what has been learned through them.
#[derive(Debug)]
pub(crate) struct Routes {
    /// The node that last answered at each address, which may be this one.
    names: Mutex<BTreeMap<String, Option<String>>>,
    /// The addresses of the nodes that peers are linked to, by name.
    pub(crate) gossip: Mutex<BTreeMap<String, String>>,
}

impl Routes {
    pub(super) fn new<'a>(addresses: impl Iterator<Item = &'a str>) -> Self {
        let names = addresses.map(|address| (address.to_owned(), None)).collect();
        Self { names: Mutex::new(names), gossip: Mutex::default() }
    }

    /// Records which node has answered at each address.
    pub(crate) fn learn(&self, transport: &NodeTransport) {
        for (address, name) in self.names.lock().iter_mut() {
            *name = transport.name_at(address).or_else(|| name.take());
        }
    }

    /// The name and address of each route. Until it has answered, its address serves as its name.
    pub(crate) fn targets(&self) -> Vec<(String, String)> {
        let names = self.names.lock();
        names.iter().map(|(address, name)| (name.as_ref().unwrap_or(address).clone(), address.clone())).collect()
    }

    /// The nodes that the routes lead to, once all have answered.
    pub(crate) fn names(&self) -> Option<BTreeSet<String>> {
        self.names.lock().values().cloned().collect()
    }
}
