//! The accounts that the auth file defines, their limits, and what they store.

use std::collections::BTreeSet;
use std::sync::Arc;

use headwater_broker::client::credentials::Credentials;
use headwater_core::account::storage::Ledger;
use headwater_core::ids::{GLOBAL_ACCOUNT, StreamId};
use headwater_credentials::auth_file::AccountLimits;
use headwater_host::watched_files::Watched;
use parking_lot::RwLock;

use super::Meta;
use crate::config::NodeConfig;

/// Follows this node's auth file. Without one there is only the global account, which has no limits.
pub(crate) struct Accounts {
    credentials: Option<Watched<Credentials>>,
    meta: Arc<Meta>,
    /// No other lock is taken while this one is held.
    pub(crate) ledger: RwLock<Ledger>,
}

impl Accounts {
    pub(crate) fn new(config: &NodeConfig, meta: &Arc<Meta>) -> Arc<Self> {
        Arc::new(Self { credentials: config.credentials.clone(), meta: Arc::clone(meta), ledger: RwLock::default() })
    }

    /// `None` if the auth file does not name the account.
    pub(crate) fn limits(&self, account: &str) -> Option<AccountLimits> {
        match &self.credentials {
            Some(credentials) => credentials.now().accounts().get(account).copied(),
            None => (account == GLOBAL_ACCOUNT).then(AccountLimits::default),
        }
    }

    /// The names of the accounts in the auth file whose limits satisfy `wanted`.
    pub(crate) fn with(&self, wanted: impl Fn(&AccountLimits) -> bool) -> BTreeSet<String> {
        let file = self.credentials.as_ref().map(Watched::now);
        let all = file.iter().flat_map(|file| file.accounts());
        all.filter(|(_, limits)| wanted(limits)).map(|(name, _)| name.clone()).collect()
    }

    /// Every account, including those that were removed from the auth file but still have streams.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let with_streams: Vec<String> = self.meta.read(|c| c.accounts().map(str::to_owned).collect());
        self.with(|_| true).into_iter().chain(with_streams).chain([GLOBAL_ACCOUNT.to_owned()]).collect()
    }

    /// The bytes that all replicas of a stream together may use under the account's limit. `None` if there is no limit.
    pub(crate) fn available_bytes(&self, account: &str, in_memory: bool, stream: StreamId) -> Option<u64> {
        let limit = self.limits(account)?.max_bytes(in_memory)?;
        Some(self.ledger.read().room(account, in_memory, stream, limit))
    }
}
