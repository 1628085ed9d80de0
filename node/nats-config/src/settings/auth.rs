//! Renders `authorization` and `accounts` as an auth file, whose parser then validates each user and account.

use std::collections::{BTreeMap, HashSet};

use headwater_credentials::auth_file::{self, CaseTwins, GLOBAL_ACCOUNT, SYSTEM_ACCOUNT};
use toml::{Table, Value};

use super::others::Block;
use super::permissions::{self, put};
use super::values::{Checked, each, is_bcrypt};
use super::{Given, Settings};
use crate::syntax::{self, Entry};
use crate::{Origin, Report};

/// Stands for clients without credentials when only the system account has users.
const ANONYMOUS: &str = "$anonymous";

struct User<'a> {
    table: Table,
    account: &'a str,
    origin: &'a Origin,
}

type Text<'a> = Option<(&'a str, &'a Entry)>;

#[derive(Default)]
pub(super) struct Auth<'a> {
    pub(super) no_auth_user: Text<'a>,
    pub(super) system_account: Text<'a>,
    user: Text<'a>,
    password: Text<'a>,
    token: Text<'a>,
    has_authorization: bool,
    users: Vec<User<'a>>,
    accounts: BTreeMap<&'a str, (Table, &'a Origin)>,
}

impl<'a> Auth<'a> {
    pub(super) fn read_authorization(&mut self, block: &'a Entry, to: &mut Settings, report: &mut Report) -> Checked {
        self.has_authorization = true;
        reject_respellings(block.map()?, report);
        let (first, mut defaults) = (self.users.len(), None);
        each(block.map()?, report, |key, entry, report| {
            match key {
                "user" | "username" => self.user = Some((entry.text()?, entry)),
                "pass" | "password" => self.password = Some((entry.text()?, entry)),
                "token" => self.token = Some((entry.text()?, entry)),
                "timeout" if entry.is_zero() => {}
                "timeout" => to.set("auth-timeout", entry.milliseconds()?, entry),
                "users" => self.read_users(entry, GLOBAL_ACCOUNT, report)?,
                "default_permission" | "default_permissions" | "permissions" => defaults = Some(entry),
                _ => entry.not_honored(Block::Authorization, report)?,
            }
            Ok(())
        });
        self.apply_defaults(first, defaults, report);
        Ok(())
    }

    pub(super) fn read_accounts(&mut self, block: &'a Entry, report: &mut Report) -> Checked {
        match block.list() {
            Ok(names) => each(names, report, |_, item, report| self.read_account(item.text()?, item, &[], report)),
            Err(_) => each(block.map()?, report, |_, entry, report| {
                if entry.is_variable { Ok(()) } else { self.read_account(&entry.key, entry, entry.map()?, report) }
            }),
        }
        Ok(())
    }

    fn read_account(&mut self, name: &'a str, at: &'a Entry, entries: &'a [Entry], report: &mut Report) -> Checked {
        if name == GLOBAL_ACCOUNT {
            return Err("this account is reserved; list its users under authorization");
        }
        reject_respellings(entries, report);
        let (first, mut defaults, mut table) = (self.users.len(), None, Table::new());
        each(entries, report, |key, entry, report| {
            match key {
                "users" => self.read_users(entry, name, report)?,
                "default_permissions" => defaults = Some(entry),
                "jetstream" => {
                    put(&mut table, "jetstream", entry.map().is_ok() || entry.is_enabled()?)?;
                    each(entry.map().unwrap_or_default(), report, |key, entry, report| {
                        stream_limit(key, entry, &mut table, report)
                    });
                }
                "limits" => each(entry.map()?, report, |key, entry, report| match key {
                    "max_connections" | "max_conn" if entry.integer()? == -1 => Ok(()),
                    "max_connections" | "max_conn" => put(&mut table, "max_connections", entry.integer()?),
                    _ => entry.not_honored(Block::AccountLimits, report),
                }),
                _ => entry.not_honored(Block::Account, report)?,
            }
            Ok(())
        });
        self.apply_defaults(first, defaults, report);
        table.entry("jetstream").or_insert(false.into());
        self.accounts.insert(name, (table, &at.origin)).map_or(Ok(()), |_| Err("this account is defined twice"))
    }

    fn read_users(&mut self, list: &'a Entry, account: &'a str, report: &mut Report) -> Checked {
        each(list.list()?, report, |_, item, report| {
            let mut table = Table::new();
            each(item.map()?, report, |key, entry, report| match key {
                "user" | "username" => put(&mut table, "user", entry.text()?),
                "pass" | "password" if entry.text()?.is_empty() => Ok(()),
                "pass" | "password" => put(&mut table, "password", entry.text()?),
                "nkey" => put(&mut table, "nkey", entry.text()?),
                "permission" | "permissions" | "authorization" => {
                    put(&mut table, "permissions", permissions::read(entry, report)?)
                }
                "allowed_connection_types" | "connection_types" | "clients" if entry.texts()?.is_empty() => Ok(()),
                "allowed_connection_types" | "connection_types" | "clients" => {
                    put(&mut table, "connection_types", connection_types(entry)?)
                }
                _ => entry.not_honored(Block::User, report),
            });
            self.users.push(User { table, account, origin: &item.origin });
            Ok(())
        });
        Ok(())
    }

    fn apply_defaults(&mut self, first: usize, block: Option<&Entry>, report: &mut Report) {
        let Some(block) = block else { return };
        if first == self.users.len() {
            report.warn(
                &block.origin,
                "these permissions have no effect: they apply only to the list of users in their block",
            );
        }
        let defaults = permissions::read(block, report);
        let Some(defaults) = report.check(&block.origin, defaults) else { return };
        for user in &mut self.users[first..] {
            user.table.entry("permissions").or_insert_with(|| defaults.clone().into());
        }
    }

    pub(super) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// `None` if clients need not log in. `websocket_guest` is the `no_auth_user` of the `websocket` block.
    pub(super) fn finish(
        mut self,
        map_certificates: Option<&Given>,
        websocket_guest: Option<&Given>,
        report: &mut Report,
    ) -> Option<String> {
        if let Some(given) = map_certificates.filter(|_| self.users.is_empty()) {
            report.error(&given.origin, "needs a list of users");
        }
        self.add_single_user(report);
        let mut file = table([("map_certificates", map_certificates.is_some().into())]);
        if let Some(guest) = websocket_guest {
            report.check(&guest.origin, self.check_no_auth_user(&guest.text, false));
        }
        let guests = [self.no_auth_user.map(|(name, _)| name), websocket_guest.map(|guest| guest.text.as_str())];
        let mut users = self.checked_users(map_certificates.is_some(), guests, report);
        let mut accounts = self.checked_accounts(report);
        if let Some((token, entry)) = self.token {
            if !users.is_empty() {
                report.error(&entry.origin, "cannot be combined with users");
            }
            file.insert("token".into(), token.into());
            check(&file, &entry.origin, report);
        }
        let has_tenants = accounts.keys().any(|name| name != SYSTEM_ACCOUNT);
        if let Some((name, entry)) = self.no_auth_user {
            report.check(&entry.origin, self.check_no_auth_user(name, map_certificates.is_some()));
            file.insert("no_auth_user".into(), name.into());
        } else if let Some(user) = self.users.first()
            && !(has_tenants || self.has_authorization || map_certificates.is_some())
        {
            let why = "only the system account has users, so other clients need no credentials, as in nats-server";
            report.warn(user.origin, why);
            users.push(table([("user", ANONYMOUS.into())]));
            file.insert("no_auth_user".into(), ANONYMOUS.into());
        }
        if self.users.is_empty() && self.token.is_none() {
            for (_, (_, origin)) in self.accounts.iter().filter(|(name, _)| self.account_name(name) != SYSTEM_ACCOUNT) {
                report.error(origin, "no client can use this account, because there are no users; add one");
            }
        }
        if has_tenants {
            // nats-server gives the global account JetStream only while there is no other.
            accounts.insert(GLOBAL_ACCOUNT.into(), table([("jetstream", false.into())]).into());
        }
        let origin = self.users.first().map(|user| user.origin).or(self.token.map(|(_, entry)| &entry.origin))?;
        file.extend(table([("users", users.into()), ("accounts", accounts.into())]));
        (report.errors.is_empty() && check(&file, origin, report)).then(|| file.to_string())
    }

    /// In each of these cases, nats-server admits no client without credentials.
    fn check_no_auth_user(&self, name: &str, map_certificates: bool) -> Checked {
        let user = self.users.iter().find(|user| user.name() == Some(name)).ok_or("no user has this name")?;
        if map_certificates {
            Err("cannot be combined with verify_and_map; remove it")
        } else if self.user.is_some() {
            Err("needs a list of users; move the user into one")
        } else if user.table.get("password").and_then(Value::as_str).is_some_and(is_bcrypt) {
            Err("this user's password is hashed; remove the password, or this setting")
        } else {
            Ok(())
        }
    }

    fn add_single_user(&mut self, report: &mut Report) {
        match (self.user, self.password) {
            (Some((_, entry)), _) if !self.users.is_empty() => {
                report.error(&entry.origin, "cannot be combined with lists of users; move it into a list");
            }
            (Some((name, entry)), password) => {
                let mut table = table([("user", name.into())]);
                table.extend(password.map(|(password, _)| ("password".into(), password.into())));
                self.users.push(User { table, account: GLOBAL_ACCOUNT, origin: &entry.origin });
            }
            // `PASS` is a common name for a variable beside a list of users.
            (None, Some((_, entry))) if !entry.is_variable => report.error(&entry.origin, "needs a user"),
            (None, _) => {}
        }
    }

    /// A node knows the system account only as `$SYS`.
    fn account_name(&self, name: &'a str) -> &'a str {
        if self.system_account.is_some_and(|(system, _)| system == name) { SYSTEM_ACCOUNT } else { name }
    }

    fn checked_users(&self, map_certificates: bool, guests: [Option<&str>; 2], report: &mut Report) -> Vec<Table> {
        let (mut names, mut users, mut twins) = (HashSet::new(), Vec::new(), CaseTwins::default());
        for user in &self.users {
            if let Some(why) = user.name().and_then(|name| twins.add("user", name)) {
                report.warn(user.origin, why);
            }
            let mut entry = user.table.clone();
            match user.name() {
                None => {
                    report.error(user.origin, "an entry needs user or nkey");
                    continue;
                }
                Some(name) if !names.insert(name) => report.error(user.origin, "another user has this name"),
                Some(_) => {}
            }
            if map_certificates && entry.contains_key("password") {
                // The password would admit the holder of any other user's certificate.
                report.error(user.origin, "with verify_and_map the certificate is the login; remove the password");
            }
            let has_proof = map_certificates || entry.contains_key("password") || entry.contains_key("nkey");
            if !has_proof && !guests.contains(&user.name()) {
                report.warn(user.origin, "this user has no password, so its name alone logs in");
            }
            entry.insert("no_password".into(), (!has_proof).into());
            let alone = table([("map_certificates", map_certificates.into()), ("users", vec![entry.clone()].into())]);
            check(&alone, user.origin, report);
            entry.insert("account".into(), self.account_name(user.account).into());
            users.push(entry);
        }
        users
    }

    fn checked_accounts(&self, report: &mut Report) -> Table {
        if let Some((name, entry)) = self.system_account.filter(|(name, _)| *name != SYSTEM_ACCOUNT) {
            if !self.accounts.contains_key(name) {
                report.error(&entry.origin, "no account has this name");
            } else if self.accounts.contains_key(SYSTEM_ACCOUNT) {
                report.error(&entry.origin, "another account is named $SYS; rename that one");
            }
        }
        let (mut accounts, mut twins) = (Table::new(), CaseTwins::default());
        let used: HashSet<&str> = self.users.iter().map(|user| user.account).collect();
        for (name, (limits, origin)) in &self.accounts {
            if let Some(why) = twins.add("account", name) {
                report.warn(origin, why);
            }
            // Configurations often declare a system account that nobody logs in to.
            if !used.contains(name) && self.account_name(name) != SYSTEM_ACCOUNT {
                report.warn(origin, "this account has no users");
            }
            let account = table([(self.account_name(name), limits.clone().into())]);
            check(&table([("token", "unused".into()), ("accounts", account.clone().into())]), origin, report);
            accounts.extend(account);
        }
        accounts
    }
}

impl User<'_> {
    fn name(&self) -> Option<&str> {
        self.table.get("user").or_else(|| self.table.get("nkey"))?.as_str()
    }
}

/// See [`Settings::listed_logins`]. It knows no block or key by name, except some that hold no login, so that a
/// misspelling removes no user.
pub(crate) fn listed_logins(layers: &[&[Entry]]) -> HashSet<String> {
    const OTHER_KEYS: [&str; 5] = ["server_name", "no_auth_user", "system_account", "pass", "password"];
    let mut listed = HashSet::from([ANONYMOUS.to_owned()]);
    let is_of_clients = |entry: &&Entry| !["cluster", "websocket", "ws"].contains(&entry.key.as_str());
    let mut pending: Vec<&Entry> = layers.iter().copied().flatten().filter(is_of_clients).collect();
    while let Some(entry) = pending.pop() {
        match &entry.value {
            _ if matches!(entry.key.as_str(), "permissions" | "default_permissions" | "allowed_connection_types") => {}
            syntax::Value::Text(text) if !OTHER_KEYS.contains(&entry.key.as_str()) => listed.extend([text.clone()]),
            syntax::Value::List(entries) | syntax::Value::Map(entries) => pending.extend(entries),
            _ => {}
        }
    }
    listed
}

/// A variable, such as `PASS` beside `password: $PASS`, is not a second spelling.
fn reject_respellings(entries: &[Entry], report: &mut Report) {
    let mut seen = HashSet::new();
    each(entries, report, |key, entry, _| {
        let key = match key {
            "username" => "user",
            "pass" => "password",
            "default_permission" | "permissions" => "default_permissions",
            other => other,
        };
        if entry.is_variable || seen.insert(key.to_owned()) { Ok(()) } else { Err(permissions::RESPELLED) }
    });
}

fn stream_limit(key: &str, entry: &Entry, to: &mut Table, report: &mut Report) -> Checked {
    match key {
        "max_memory" | "max_mem" | "mem" | "memory" => put_limit(to, "max_memory", entry.store_size()?, 0),
        "max_store" | "max_file" | "max_disk" | "store" | "disk" => {
            put_limit(to, "max_storage", entry.store_size()?, 0)
        }
        "max_streams" | "streams" => put_limit(to, "max_streams", entry.integer()?, 1),
        "max_consumers" | "consumers" => put_limit(to, "max_consumers", entry.integer()?, 1),
        _ => entry.not_honored(Block::AccountJetStream, report),
    }
}

/// Leaves out the types by which nothing can connect to a node.
fn connection_types(entry: &Entry) -> Checked<Vec<String>> {
    let mut types = Vec::new();
    for name in entry.texts()?.into_iter().map(str::to_ascii_lowercase) {
        match name.as_str() {
            "standard" | "websocket" => types.push(name),
            "leafnode" | "leafnode_ws" | "mqtt" | "mqtt_ws" | "in_process" => {}
            _ => return Err("use STANDARD or WEBSOCKET"),
        }
    }
    Ok(types)
}

/// A number below `lowest` means no limit.
fn put_limit(table: &mut Table, key: &str, limit: i64, lowest: i64) -> Checked {
    if limit < lowest { Ok(()) } else { put(table, key, limit) }
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

fn check(file: &Table, origin: &Origin, report: &mut Report) -> bool {
    let Err(error) = auth_file::parse(&file.to_string()) else { return true };
    let repeated_key = format!("{}: ", origin.name);
    report.error(origin, error.reason().trim_start_matches(&repeated_key));
    false
}
