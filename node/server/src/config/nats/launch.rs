//! What a node was started with, and the reload that compares against it.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use headwater_broker::client::credentials::Credentials;
use headwater_host::watched_files::Watched;
use headwater_nats_config::{Flags, Settings};
use headwater_protocol::rfc3339::ApiTime;

pub(crate) struct Launch {
    flags: Flags,
    pub(crate) settings: Settings,
    /// A temporary store with a random name, to delete at the end.
    pub(crate) disposable_store: Option<PathBuf>,
    loaded_ns: AtomicU64,
}

/// It holds secrets.
impl fmt::Debug for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Launch").finish_non_exhaustive()
    }
}

impl Launch {
    pub(super) fn new(flags: Flags, settings: Settings, disposable_store: Option<PathBuf>) -> Self {
        Self { flags, settings, disposable_store, loaded_ns: headwater_host::clock::now().get().into() }
    }

    pub(crate) fn loaded_at(&self) -> ApiTime {
        ApiTime::from_ns(self.loaded_ns.load(Ordering::Relaxed))
    }

    /// Reads the file again, and applies all of it or nothing. It blocks.
    pub(crate) fn reload(&self, credentials: Option<&Watched<Credentials>>) {
        let outcome = self.read_credentials();
        let failure = outcome.as_ref().err().cloned();
        if let Some((watched, new)) = credentials.filter(|_| self.settings.auth_file.is_some()).zip(outcome.transpose())
        {
            watched.replace(new);
        }
        if let Some(why) = failure {
            tracing::error!(%why, "Failed to reload server configuration: the previous one stays in force");
        } else {
            self.loaded_ns.store(headwater_host::clock::now().get(), Ordering::Relaxed);
            tracing::info!("Reloaded server configuration");
        }
    }

    fn read_credentials(&self) -> Result<Option<Credentials>, String> {
        let (new, mut report) = headwater_nats_config::load(&self.flags, &super::Host);
        if report.errors.is_empty() {
            for origin in new.changes_from(&self.settings) {
                report.error(origin, "changing it needs a restart");
            }
            if new.auth_file.is_some() != self.settings.auth_file.is_some() {
                report.errors.push("turning authentication on or off needs a restart".to_owned());
            }
        }
        if !report.errors.is_empty() {
            return Err(report.errors.join("; "));
        }
        for warning in report.warnings {
            tracing::warn!("{warning}");
        }
        new.auth_file.map(|text| Credentials::parse(&text).map_err(|unusable| unusable.why)).transpose()
    }
}
