//! What a node was started with, and the reload that compares against it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use headwater_admin::lists::capped;
use headwater_credentials::auth_file::{self, Proof};
use headwater_nats_config::{Flags, Report, Settings, Sources as _};
use headwater_protocol::rfc3339::ApiTime;
use headwater_protocol::size;
use parking_lot::Mutex;

use crate::config::NodeConfig;
use crate::config::revocations::valid_auth_file;

const STORE_LIMITS: [&str; 2] = ["max-store-size", "max-memory-store"];
/// The most errors or warnings that one reload logs.
const LISTED_MAX: usize = 50;
/// The settings that decide which clients reach authentication.
const GATES: [&str; 12] = [
    "host",
    "tls",
    "verify",
    "tls-ca-file",
    "websocket-host",
    "websocket-port",
    "websocket-verify",
    "websocket-map-certificates",
    "websocket-tls-ca-file",
    "websocket-logins",
    "websocket-same-origin",
    "websocket-allowed-origins",
];

#[derive(derive_more::Debug)]
// Shows no fields, because they hold secrets.
#[debug("Launch {{ .. }}")]
pub(crate) struct Launch {
    flags: Flags,
    pub(crate) settings: Settings,
    /// A temporary store with a random name, to delete at the end.
    pub(crate) disposable_store: Option<PathBuf>,
    loaded_ns: AtomicU64,
    /// The logins in effect, as an auth file.
    auth_file: Mutex<Option<String>>,
}

impl Launch {
    pub(super) fn new(flags: Flags, settings: Settings, disposable_store: Option<PathBuf>) -> Self {
        let auth_file = Mutex::new(settings.auth_file.clone());
        Self { flags, settings, disposable_store, auth_file, loaded_ns: headwater_host::clock::now().get().into() }
    }

    pub(crate) fn loaded_at(&self) -> ApiTime {
        ApiTime::from_ns(self.loaded_ns.load(Ordering::Relaxed))
    }

    /// Reads the file again, and applies the logins and the store limits. Of an invalid file, it applies only the
    /// removal of users. It blocks.
    pub(crate) fn reload(&self, config: &NodeConfig) {
        // Of two reloads at once, the one that read the older file must not apply last.
        let mut in_force = self.auth_file.lock();
        let (new, mut report) = headwater_nats_config::load(&self.flags, &super::Host);
        let is_valid = report.errors.is_empty();
        if is_valid {
            capped(&report.warnings, LISTED_MAX).iter().for_each(|warning| tracing::warn!("{warning}"));
            set_store_limits(config, &new);
            self.report_restarts(&new, &mut report);
        }
        let whole = new.auth_file.clone().filter(|text| is_valid && self.can_enforce(&new, text));
        let is_whole = whole.is_some();
        let logins = whole.or_else(|| {
            let left = auth_file::retain_listed(in_force.as_ref()?, new.listed_logins()?)?;
            (left.has_logins || new.auth_file.is_some()).then(|| valid_auth_file(left))
        });
        let logins = logins.filter(|_| in_force.is_some()).and_then(|text| {
            Some((super::credentials(&text).map_err(|why| report.errors.push(why.to_string())).ok()?, text))
        });
        let applied = match (logins.is_some(), is_valid) {
            (true, true) if is_whole => "logins and store limits",
            (true, true) => "removals of users, and store limits",
            (true, false) => "removals of users",
            (false, true) => "store limits",
            (false, false) => "nothing",
        };
        let why = capped(&report.errors, LISTED_MAX).join("; ");
        if let Some(watched) = config.credentials.as_ref().filter(|_| in_force.is_some()) {
            match logins {
                Some((credentials, text)) => {
                    *in_force = Some(text);
                    if why.is_empty() {
                        watched.replace(Ok(credentials));
                    } else {
                        watched.replace_in_part(credentials, why.clone());
                    }
                }
                None => watched.replace(Err(why.clone())),
            }
        }
        if why.is_empty() {
            self.loaded_ns.store(headwater_host::clock::now().get(), Ordering::Relaxed);
            tracing::info!("Reloaded server configuration");
        } else {
            tracing::error!(%why, applied, "Failed to reload server configuration: what is not applied stays as it was");
        }
    }

    fn report_restarts(&self, new: &Settings, report: &mut Report) {
        for origin in new.changes_except(&self.settings, &STORE_LIMITS) {
            report.error(origin, "changing it needs a restart");
        }
        if new.auth_file.is_some() != self.settings.auth_file.is_some() {
            report.errors.push("turning authentication on or off needs a restart".to_owned());
        }
    }

    /// Whether the new logins mean under the running settings what they mean under the new ones. A user without a
    /// password may rely on a `verify`, a CA or a `host` that takes effect only after a restart.
    fn can_enforce(&self, new: &Settings, logins: &str) -> bool {
        let is_open = || {
            auth_file::parse(logins).is_ok_and(|file| {
                file.no_auth_user.is_some()
                    || new.get("websocket-no-auth-user").is_some()
                    || file.users.iter().any(|user| matches!(user.proof, Proof::None | Proof::Certificate(_)))
            })
        };
        new.is_on("map-certificates") == self.settings.is_on("map-certificates")
            && new.text("websocket-no-auth-user") == self.settings.text("websocket-no-auth-user")
            && (GATES.iter().all(|name| new.text(name) == self.settings.text(name)) || !is_open())
    }
}

fn set_store_limits(config: &NodeConfig, new: &Settings) {
    config.nats.max_memory_store.set(new.parsed("max-memory-store"));
    let variable = || size::parse(&super::Host.variable(&super::variable_of("max-store-size"))?);
    config.max_store_size.set(new.parsed("max-store-size").or_else(|| variable().filter(|bytes| *bytes > 0)));
}
