//! Translates a parsed configuration into the settings of a node.

mod auth;
mod cluster;
mod others;
mod permissions;
mod server;
mod tls;
mod values;
mod websocket;

use std::collections::{BTreeMap, BTreeSet, HashSet};

pub(crate) use self::auth::listed_logins;
pub(crate) use self::cluster::RouteUrl;
use self::values::each;
use crate::syntax::Entry;
use crate::{Origin, Report, Sources};

/// One setting.
#[derive(Clone)]
pub struct Given {
    /// Sizes are in bytes, times in milliseconds, and lists have commas.
    pub text: String,
    /// Its key or flag.
    pub origin: Origin,
}

/// What a configuration asks for, without defaults.
#[derive(Clone, Default)]
pub struct Settings {
    /// A setting that `headwater node` has too goes by the name of that flag.
    values: BTreeMap<&'static str, Given>,
    /// The users and accounts as a valid auth file, if clients must log in.
    pub auth_file: Option<String>,
    pub(crate) listed_logins: Option<HashSet<String>>,
    /// What the current layer has set, in order.
    assignments: Vec<(&'static str, Given)>,
}

impl Settings {
    /// A setting, if it is given.
    pub fn get(&self, name: &str) -> Option<&Given> {
        self.values.get(name)
    }

    /// Its value.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name).map(|given| given.text.as_str())
    }

    /// The value of a number or a switch.
    pub fn parsed<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.text(name)?.parse().ok()
    }

    /// The entries of a block of texts, such as `server_metadata`.
    pub fn pairs(&self, name: &str) -> BTreeMap<String, String> {
        self.text(name).and_then(|text| toml::from_str(text).ok()).unwrap_or_default()
    }

    /// Whether a switch is given, and on.
    pub fn is_on(&self, name: &str) -> bool {
        self.parsed(name) == Some(true)
    }

    #[doc(hidden)]
    pub fn changes_from<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Origin> {
        self.changes_except(before, &[])
    }

    /// The settings that differ, apart from users, accounts and the `ignored` ones.
    pub fn changes_except<'a>(&'a self, before: &'a Self, ignored: &'a [&str]) -> impl Iterator<Item = &'a Origin> {
        let names: BTreeSet<&'static str> = self.values.keys().chain(before.values.keys()).copied().collect();
        let changed = names.into_iter().filter(|name| !ignored.contains(name) && self.text(name) != before.text(name));
        changed.filter_map(|name| self.get(name).or_else(|| before.get(name))).map(|given| &given.origin)
    }

    /// Every text that may be a user's name, an nkey or the token, even in an invalid configuration. `None` if a part
    /// of it could not be read.
    pub fn listed_logins(&self) -> Option<&HashSet<String>> {
        self.listed_logins.as_ref()
    }

    /// Expands the paths that `headwater node` has no flag for. It expands the others itself.
    pub(crate) fn expand_homes(&mut self, sources: &dyn Sources, report: &mut Report) {
        for name in ["log-file", "pid-file", "ports-file-dir"] {
            if let Some(given) = self.values.get_mut(name)
                && let Some(path) = report.check(&given.origin, sources.expand_home(given.text.as_str().into()))
            {
                given.text = path.display().to_string();
            }
        }
    }

    /// An empty value stands for the default.
    fn set(&mut self, name: &'static str, value: impl ToString, entry: &Entry) {
        let given = Given { text: value.to_string(), origin: entry.origin.clone() };
        self.assignments.push((name, given.clone()));
        if given.text.is_empty() {
            self.values.remove(name);
        } else {
            self.values.insert(name, given);
        }
    }

    /// As [`Self::set`]; 0 also stands for the default.
    fn set_number(&mut self, name: &'static str, number: i64, entry: &Entry) {
        self.set(name, if number == 0 { String::new() } else { number.to_string() }, entry);
    }

    fn set_pairs(&mut self, name: &'static str, block: &Entry) -> values::Checked {
        let pairs = block.map()?.iter().map(|entry| Ok((entry.key.clone(), entry.text()?.into())));
        self.set(name, pairs.collect::<values::Checked<toml::Table>>()?, block);
        Ok(())
    }

    fn set_listen(&mut self, host_name: &'static str, port_name: &'static str, entry: &Entry) -> values::Checked {
        let (host, port) = entry.listen()?;
        if !host.is_empty() {
            self.set(host_name, host, entry);
        }
        self.set_number(port_name, port, entry);
        Ok(())
    }

    /// Reports each value that a later key of the layer has replaced. nats-server visits keys in random order, so
    /// either value may have been in effect there.
    fn finish_layer(&mut self, report: &mut Report) {
        let mut latest = BTreeMap::new();
        for (name, given) in std::mem::take(&mut self.assignments) {
            match latest.insert(name, given.clone()) {
                Some(earlier) if earlier.text == given.text || earlier.origin.place.is_none() => {}
                // The block turns it on before its own `enabled` is read.
                Some(_) if name == "jetstream" => {}
                Some(earlier) if name == "store-dir" => {
                    report.error(&given.origin, format_args!("conflicts with {}; remove one", earlier.origin));
                }
                Some(earlier) => report.warn(&earlier.origin, format_args!("replaced by {}", given.origin)),
                None => {}
            }
        }
    }

    fn require(&self, given: &str, needed: &[&str], why: &str, report: &mut Report) {
        if let Some(given) = self.get(given).filter(|_| needed.iter().any(|name| self.get(name).is_none())) {
            report.error(&given.origin, why);
        }
    }
}

/// A later layer overrides an earlier one.
pub(crate) fn translate(layers: &[&[Entry]], report: &mut Report) -> Settings {
    let (mut settings, mut auth, mut routes) = (Settings::default(), auth::Auth::default(), Vec::new());
    for layer in layers {
        each(layer, report, |key, entry, report| {
            match key {
                "authorization" => auth.read_authorization(entry, &mut settings, report)?,
                "accounts" => auth.read_accounts(entry, report)?,
                "no_auth_user" => auth.no_auth_user = Some((entry.text()?, entry)),
                "system_account" | "system" => {
                    auth.system_account = Some((entry.text()?, entry));
                    settings.set("system-account", entry.text()?, entry);
                }
                "cluster" => cluster::read(entry, &mut settings, &mut routes, report)?,
                "tls" => tls::read(entry, &mut settings, report)?,
                "jetstream" => server::read_jetstream(entry, &mut settings, report)?,
                "websocket" | "ws" => websocket::read(entry, &mut settings, report)?,
                _ => server::read(key, entry, &mut settings, report)?,
            }
            Ok(())
        });
        settings.finish_layer(report);
    }
    server::finish(&mut settings, report);
    tls::finish(&mut settings, report);
    cluster::finish(&mut settings, &routes, report);
    websocket::finish(&mut settings, auth.has_users(), report);
    let map_certificates = settings.get("map-certificates").filter(|it| it.text == "true");
    settings.auth_file = auth.finish(map_certificates, settings.get("websocket-no-auth-user"), report);
    settings
}
