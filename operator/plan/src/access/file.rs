//! Decides which Accounts and Users get into the auth file. An invalid one is left out, and affects no other.

use std::collections::{BTreeMap, BTreeSet};

use headwater_crds::account::{GLOBAL, SYSTEM};
use headwater_crds::cluster::AllowedNamespace;
use headwater_crds::conditions::AccessReason;
use headwater_crds::{AccessStatus, Account, User, UserSettings};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sha2::{Digest as _, Sha256};
use toml::{Table, Value};

use super::entries::{self, table};
use super::shares::Shares;
use super::{Obstacle, Targets, connection_types, grants};
use crate::tenancy::Member as _;

/// The unrestricted login to `$G` that `helm test` and the toolbox use. It also keeps a file without Users valid.
pub const ADMIN_LOGIN: &str = "_admin";
const ANONYMOUS_LOGIN: &str = "_anonymous";
/// Keeps the file valid while the cluster's own [`ADMIN_LOGIN`] is left out.
const PLACEHOLDER_LOGIN: &str = "_placeholder";
/// A Secret holds 1 MiB, shared by the rendered file and a copy of the cluster's own.
const SECRET_BYTES_MAX: usize = 1020 << 10;
const ENTRY_BYTES_MAX: usize = 64 << 10;
const UNRESOLVED_NAMED_MAX: usize = 8;

/// The operations that need the cluster's password key or the node's parser.
pub trait Credentials {
    /// The password of a login of the object with this UID. It is the same at every call.
    fn password(&self, uid: &str, login: &str) -> String;

    /// Parses an auth file as a node does.
    ///
    /// # Errors
    /// Why a node would reject it, without any secret.
    fn validate(&self, file: &str) -> Result<(), String>;
}

/// Everything that one cluster's auth file is rendered from.
pub struct Sources<'a> {
    /// The StreamCluster's `users`.
    pub settings: &'a UserSettings,
    /// The cluster's own auth file; empty without one.
    pub base: &'a str,
    /// All its Accounts.
    pub accounts: &'a [Account],
    /// All its Users.
    pub users: &'a [User],
    /// What grants refer to.
    pub targets: &'a dyn Targets,
    /// Passwords and validation.
    pub credentials: &'a dyn Credentials,
}

/// An object that is in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// Fingerprint of its entry.
    pub hash: String,
    /// Why some of its grants are missing from the entry.
    pub unresolved: Option<Obstacle>,
}

/// Whether an object is in the file.
pub type Verdict = Result<Admitted, Obstacle>;

/// An auth file without its revision.
pub struct Rendered {
    body: String,
    /// In the order of [`Sources::accounts`].
    pub accounts: Vec<Verdict>,
    /// In the order of [`Sources::users`].
    pub users: Vec<Verdict>,
}

impl Rendered {
    /// The revision and text of the file that succeeds `stored`, which it equals if nothing has changed.
    ///
    /// Revisions follow the clock, so that they keep rising if the stored file is lost.
    pub fn succeed(&self, stored: &str, unix_ms: i64) -> (i64, String) {
        let (first, body) = stored.split_once('\n').unwrap_or_default();
        let revision = match first.strip_prefix("revision = ").and_then(|number| number.parse::<i64>().ok()) {
            Some(last @ 1..) if body == self.body => last,
            last => last.unwrap_or(0).saturating_add(1).max(unix_ms),
        };
        (revision, format!("revision = {revision}\n{}", self.body))
    }
}

/// Renders the auth file of a cluster that allows no other namespace, and whose format level is not known.
///
/// # Errors
/// If the cluster's own file is invalid.
pub fn render(sources: &Sources<'_>) -> Result<Rendered, String> {
    render_shared(sources, &[], None)
}

/// Renders the auth file of a cluster with these `allowedNamespaces` and this `status.formatLevel`.
///
/// # Errors
/// If the cluster's own file is invalid.
pub fn render_shared(
    sources: &Sources<'_>,
    allowed: &[AllowedNamespace],
    format_level: Option<i32>,
) -> Result<Rendered, String> {
    let mut file = File::new(sources, allowed, format_level)?;
    let entries = sources.accounts.iter().map(|account| {
        let text = entries::account(account);
        Ok(Entry::new(&account.metadata, account.status.as_ref(), text, Some(account.account_name())))
    });
    let accounts = file.add(entries.collect());
    let holders = secret_holders(sources.users);
    let entries = sources.users.iter().map(|user| {
        let account = user.tenant().map_or(Ok(user.spec.account()), |tenant| tenant.bind(allowed))?;
        let secret = user.secret_name();
        match holders[&(user.metadata.namespace.as_deref(), secret.clone())] {
            holder if Some(holder) == user.metadata.name.as_deref() => file.user_entry(user, account),
            holder => Err(Obstacle::new(AccessReason::NameTaken, format!("Secret {secret} belongs to User {holder}"))),
        }
    });
    let entries = entries.collect();
    let users = file.add(entries);
    Ok(Rendered { body: file.body, accounts, users })
}

/// The User that gets each Secret, by namespace and name: the one that has written it, or else the oldest.
fn secret_holders(users: &[User]) -> BTreeMap<(Option<&str>, String), &str> {
    let mut queue: Vec<&User> = users.iter().collect();
    queue.sort_by_key(|&user| {
        let has_written = user.status.as_ref().is_some_and(|status| status.secret_name.is_some());
        (!has_written, &user.metadata.creation_timestamp, user.spec.secret_name.is_some(), &user.metadata.name)
    });
    let mut holders = BTreeMap::new();
    for user in queue {
        let secret = (user.metadata.namespace.as_deref(), user.secret_name());
        holders.entry(secret).or_insert(user.metadata.name.as_deref().unwrap_or_default());
    }
    holders
}

/// An object's text, before it competes with the others for names and space.
struct Entry<'a> {
    object: &'a ObjectMeta,
    text: String,
    admitted: Admitted,
    /// The account that it defines.
    account: Option<&'a str>,
    /// 0 if it is in the file already, 1 if an earlier version is, else 2.
    rank: u8,
    /// Its namespace, unless that is the cluster's.
    tenant: Option<&'a str>,
}

impl<'a> Entry<'a> {
    fn new(object: &'a ObjectMeta, status: Option<&AccessStatus>, text: String, account: Option<&'a str>) -> Self {
        let hash = Sha256::digest(&text).iter().take(8).map(|byte| format!("{byte:02x}")).collect::<String>();
        let rank = status.and_then(|status| status.entry.as_ref()).map_or(2, |entry| u8::from(entry.hash != hash));
        Self { object, text, admitted: Admitted { hash, unresolved: None }, account, rank, tenant: None }
    }
}

struct File<'a> {
    sources: &'a Sources<'a>,
    /// The number of allowed namespaces.
    namespaces: usize,
    format_level: Option<i32>,
    body: String,
    /// The owner of each `[accounts.NAME]` table, for error messages.
    tables: BTreeMap<String, String>,
    /// The logins of the cluster's own file, and their accounts.
    own_logins: BTreeSet<String>,
    own_accounts: BTreeSet<String>,
}

const OWN_FILE: &str = "the file of the StreamCluster's auth.secretName";

impl<'a> File<'a> {
    /// Starts with the cluster's own file, reformatted so that tables can be appended even if it has them inline.
    fn new(sources: &'a Sources<'a>, allowed: &[AllowedNamespace], format_level: Option<i32>) -> Result<Self, String> {
        let mut base: Table = sources.base.parse().map_err(|_| {
            // The TOML parser's message would quote the line, which may hold a secret. The node's does not.
            let why = sources.credentials.validate(sources.base).err().unwrap_or_default();
            format!("{OWN_FILE} is not TOML: {why}")
        })?;
        base.remove("revision");
        let mut users = base.get("users").and_then(Value::as_array).cloned().unwrap_or_default();
        let values = |key: &str| -> BTreeSet<String> {
            users.iter().filter_map(|user| Some(user.get(key)?.as_str()?.to_owned())).collect()
        };
        let (own_logins, own_accounts) = (values("user"), values("account"));
        let tables = base.get("accounts").and_then(Value::as_table).into_iter().flat_map(Table::keys);
        let tables = tables.map(|name| (name.clone(), OWN_FILE.to_owned())).collect();
        if format_level.is_none_or(connection_types::withholds_logins) {
            connection_types::withhold(&mut base, &mut users);
        }
        let generated = |login: &str| {
            let password = sources.credentials.password("", login);
            Value::from(table([("user", Some(login.into())), ("password", Some(password.into()))]))
        };
        if !own_logins.contains(ADMIN_LOGIN) {
            // `headwater check` takes the first login.
            users.insert(0, generated(ADMIN_LOGIN));
        } else if users.is_empty() {
            users.push(generated(PLACEHOLDER_LOGIN));
        }
        if sources.settings.allow_anonymous == Some(true) {
            base.insert("no_auth_user".to_owned(), ANONYMOUS_LOGIN.into());
            users.push(table([("user", Some(ANONYMOUS_LOGIN.into()))]).into());
        }
        base.insert("users".to_owned(), users.into());
        let (namespaces, body) = (allowed.len(), base.to_string());
        Ok(Self { sources, namespaces, format_level, body, tables, own_logins, own_accounts })
    }

    fn user_entry(&self, user: &'a User, account: &str) -> Result<Entry<'a>, Obstacle> {
        self.check_account(user, account)?;
        if connection_types::restriction(user).is_some() {
            connection_types::check(self.format_level)?;
        }
        let granted = grants::resolve(user, account, self.sources.targets);
        let mut text = String::new();
        for login in std::iter::once(user.login()).chain(user.previous_login()) {
            if self.own_logins.contains(&login) {
                return Err(Obstacle::new(AccessReason::NameTaken, format!("user {login} is defined by {OWN_FILE}")));
            }
            let password = self.sources.credentials.password(user.metadata.uid.as_deref().unwrap_or_default(), &login);
            text.push_str(&entries::login(user, &granted, &login, &password));
        }
        let mut entry = Entry::new(&user.metadata, user.status.as_ref(), text, None);
        entry.tenant = user.tenant().map(|tenant| tenant.namespace());
        entry.admitted.unresolved = (granted.unresolved.chunks(UNRESOLVED_NAMED_MAX).next())
            .map(|first| Obstacle::new(AccessReason::GrantUnresolved, first.join("; ")));
        Ok(entry)
    }

    /// A node would create a missing account, without limits.
    fn check_account(&self, user: &User, account: &str) -> Result<(), Obstacle> {
        match account {
            SYSTEM if self.sources.settings.allow_system_account != Some(true) => Err(Obstacle::new(
                AccessReason::NotAllowed,
                "spec.account: $SYS needs users.allowSystemAccount in the StreamCluster",
            )),
            GLOBAL | SYSTEM => Ok(()),
            _ if self.tables.contains_key(account) || self.own_accounts.contains(account) => Ok(()),
            _ => {
                let why = match user.tenant() {
                    Some(tenant) => format!(
                        "StreamCluster {} has no account {account}; ask its administrator to create that Account",
                        tenant.cluster_name()
                    ),
                    None => {
                        format!("spec.account: the cluster has no account {account}; create an Account with that name")
                    }
                };
                Err(Obstacle::new(AccessReason::AccountNotFound, why))
            }
        }
    }

    /// Admits the entries that are already in the file first, then the oldest, and last those beyond their
    /// namespace's share. The text is sorted by name, so that it does not change when their statuses do.
    fn add(&mut self, mut entries: Vec<Result<Entry<'a>, Obstacle>>) -> Vec<Verdict> {
        let mut free = SECRET_BYTES_MAX.saturating_sub(self.body.len() + self.sources.base.len());
        let own = entries.iter().flatten().filter(|entry| entry.tenant.is_none()).map(|entry| entry.text.len());
        let own: usize = own.filter(|bytes| *bytes <= ENTRY_BYTES_MAX).sum();
        let mut shares = Shares::new(free.saturating_sub(own), self.namespaces);
        let mut queue: Vec<_> = entries.iter_mut().collect();
        queue.sort_by_key(|slot| {
            let Entry { rank, object, .. } = **slot.as_ref().as_ref().ok()?;
            Some((rank, &object.creation_timestamp, &object.name, &object.namespace))
        });
        let (within, beyond): (Vec<_>, Vec<_>) = queue.into_iter().partition(|slot| match &**slot {
            Ok(Entry { tenant: Some(namespace), text, .. }) => shares.take(namespace, text.len()),
            _ => true,
        });
        for slot in within.into_iter().chain(beyond) {
            if let Ok(entry) = slot
                && let Err(obstacle) = self.admit(entry, &mut free)
            {
                *slot = Err(obstacle);
            }
        }
        let mut admitted: Vec<_> = entries.iter().flatten().collect();
        admitted.sort_by_key(|entry| (&entry.object.name, &entry.object.namespace));
        self.body.extend(admitted.iter().map(|entry| entry.text.as_str()));
        entries.into_iter().map(|entry| Ok(entry?.admitted)).collect()
    }

    fn admit(&mut self, entry: &Entry<'_>, free: &mut usize) -> Result<(), Obstacle> {
        let bytes = entry.text.len();
        if bytes > ENTRY_BYTES_MAX {
            let why = format!("spec: grants and permissions take {bytes} bytes; the limit is {ENTRY_BYTES_MAX}");
            return Err(Obstacle::new(AccessReason::InvalidSpec, why));
        }
        // A file needs some login to be valid.
        self.sources.credentials.validate(&format!("token = 'x'\n{}", entry.text)).map_err(|why| {
            let without_line = why.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
            Obstacle::new(AccessReason::InvalidSpec, without_line.map_or(why.as_str(), |(_, rest)| rest))
        })?;
        if let Some((account, owner)) = entry.account.and_then(|account| self.tables.get_key_value(account)) {
            return Err(Obstacle::new(AccessReason::NameTaken, format!("account {account} is defined by {owner}")));
        }
        *free = free.checked_sub(bytes).ok_or_else(|| {
            Obstacle::new(AccessReason::AuthFileFull, "the auth file has reached the 1 MiB that a Secret can hold")
        })?;
        if let Some(account) = entry.account {
            let owner = format!("Account {}", entry.object.name.as_deref().unwrap_or_default());
            self.tables.insert(account.to_owned(), owner);
        }
        Ok(())
    }
}
