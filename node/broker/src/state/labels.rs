//! The names by which clients and monitoring know this node and its system account.
//!
//! The system account is `$SYS` in the store, between nodes and everywhere else in the code. A nats-server
//! configuration may give it another name, which is translated where a name enters or leaves.

use std::collections::BTreeMap;

use headwater_core::ids::Account;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;

use super::node::Node;

/// See [`crate::Broker::set_labels`].
#[derive(Debug)]
pub struct Labels {
    /// The server id that released builds give this node.
    pub former_id: String,
    /// The configured name of the system account, unless that is `$SYS`.
    pub system_account: Option<String>,
    pub metadata: BTreeMap<String, String>,
}

impl Node {
    /// A reload may have given the name to a tenant, which must not be taken for the system account.
    fn system_alias(&self) -> Option<&str> {
        let alias = self.labels.get()?.system_account.as_deref()?;
        let is_taken = self.standard.credentials.as_ref().is_some_and(|file| file.now().accounts().contains_key(alias));
        (!is_taken).then_some(alias)
    }

    pub(crate) fn account_name<'a>(&'a self, account: &'a str) -> &'a str {
        if account == SYSTEM_ACCOUNT { self.system_alias().unwrap_or(account) } else { account }
    }

    pub(crate) fn account_named(&self, name: &str) -> Account {
        Account::new(if self.system_alias() == Some(name) { SYSTEM_ACCOUNT } else { name })
    }
}
