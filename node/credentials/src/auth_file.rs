//! The syntax of `--auth-file`. The operator validates a Secret with the same code that a node loads it with.

mod accounts;
mod errors;
mod permissions;
mod removals;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::Deserialize;
use toml::Spanned;

pub use self::accounts::{AccountLimits, GLOBAL_ACCOUNT, SYSTEM_ACCOUNT, is_account_name};
pub use self::errors::InvalidAuthFile;
use self::errors::Problem;
pub use self::permissions::{Lists, Permissions, Responses};
pub use self::removals::{Remainder, apply_removals, retain_listed};
pub use self::warnings::{CaseTwins, warnings};
use crate::client_certificate::Name;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    revision: Option<u64>,
    token: Option<Spanned<String>>,
    no_auth_user: Option<Spanned<String>>,
    #[serde(default)]
    map_certificates: bool,
    #[serde(default)]
    users: Vec<Spanned<UserEntry>>,
    #[serde(default)]
    accounts: BTreeMap<Spanned<String>, accounts::Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a [[users]] table")]
struct UserEntry {
    user: Option<Spanned<String>>,
    password: Option<Spanned<String>>,
    #[serde(default)]
    no_password: bool,
    nkey: Option<Spanned<String>>,
    account: Option<Spanned<String>>,
    permissions: Option<permissions::Entry>,
    connection_types: Option<Vec<ConnectionType>>,
}

/// A way to connect, to which a user can be restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ConnectionType {
    /// The client port.
    Standard,
    /// The WebSocket port.
    WebSocket,
}

/// The `connection_types` of the users that have them, by name.
pub type ConnectionTypes = HashMap<String, Vec<ConnectionType>>;

/// A password or token. It has no `Debug`, to keep it out of logs.
pub enum Password {
    /// Plain text.
    Plain(String),
    /// Text with the shape of a bcrypt hash.
    Bcrypt(String),
}

/// How a client proves that it is a user.
pub enum Proof {
    /// With the user's name and this password.
    Password(Password),
    /// By signing a nonce with the seed of the nkey that is the user's name.
    Nkey,
    /// With a client certificate that has this name.
    Certificate(Name),
    /// Without any proof: the user has `no_password`, or is the `no_auth_user`.
    None,
}

/// One entry of `[[users]]`.
pub struct User {
    /// A name, or a public nkey.
    pub name: String,
    /// What a client must present.
    pub proof: Proof,
    /// Its account.
    pub account: String,
    /// `None` allows everything.
    pub permissions: Option<Permissions>,
}

/// The credentials that clients may present, and what each may do.
pub struct AuthFile {
    /// A number that the node reports, so that the file's author can tell when it has been loaded.
    pub revision: Option<u64>,
    /// The token, for clients without a user name. They are in the global account, without restrictions.
    pub token: Option<Password>,
    /// Their names are distinct.
    pub users: Vec<User>,
    /// The name of the user that clients without credentials become.
    pub no_auth_user: Option<String>,
    /// Every account that has a user or a table, and the global one.
    pub accounts: BTreeMap<String, AccountLimits>,
}

/// Reads and validates an auth file.
///
/// # Errors
/// What is wrong, and in which line. No secret is quoted.
pub fn parse(text: &str) -> Result<AuthFile, InvalidAuthFile> {
    parse_with_connection_types(text).map(|(file, _)| file)
}

/// As [`parse`], and also returns how the users may connect.
///
/// # Errors
/// As [`parse`].
pub fn parse_with_connection_types(text: &str) -> Result<(AuthFile, ConnectionTypes), InvalidAuthFile> {
    let file = toml::from_str(text).map_err(|error| Problem::of_syntax(&error, text));
    file.and_then(validate).map_err(|problem| problem.locate(text))
}

fn validate(file: File) -> Result<(AuthFile, ConnectionTypes), Problem> {
    if file.token.is_none() && file.users.is_empty() {
        return Err(Problem::anywhere("no client could connect: add a token, or [[users]] with user and password"));
    }
    let token = file.token.map(|token| classify(token, "token")).transpose()?;
    let mut accounts = BTreeMap::from([(GLOBAL_ACCOUNT.to_owned(), AccountLimits::default())]);
    for (name, entry) in file.accounts {
        let limits = entry.validate(&name)?;
        accounts.insert(accounts::name(name)?, limits);
    }
    let anonymous = file.no_auth_user.as_ref().map(|name| name.get_ref().as_str());
    let (mut users, mut names, mut certificates) = (Vec::new(), HashSet::new(), HashSet::new());
    let mut connection_types = ConnectionTypes::new();
    for (number, mut entry) in (1..).zip(file.users) {
        let (at, types) = (entry.span(), entry.get_mut().connection_types.take());
        let user = validate_user(entry, number, anonymous, file.map_certificates)?;
        connection_types.extend(types.map(|types| (user.name.clone(), types)));
        let is_new_certificate = match &user.proof {
            Proof::Certificate(name) => certificates.insert(name.clone()),
            _ => true,
        };
        if !names.insert(user.name.clone()) || !is_new_certificate {
            return Err(Problem::at(at, format!("users: duplicate user {}", user.name.escape_debug())));
        }
        accounts.entry(user.account.clone()).or_insert_with(|| AccountLimits::of(&user.account));
        users.push(user);
    }
    if let Some(name) = file.no_auth_user.as_ref().filter(|name| !names.contains(name.get_ref())) {
        return Err(Problem::at(name.span(), "no_auth_user: no entry of [[users]] has this name"));
    }
    let no_auth_user = file.no_auth_user.map(Spanned::into_inner);
    Ok((AuthFile { revision: file.revision, token, users, no_auth_user, accounts }, connection_types))
}

fn validate_user(
    entry: Spanned<UserEntry>,
    number: usize,
    anonymous: Option<&str>,
    map_certificates: bool,
) -> Result<User, Problem> {
    let at = entry.span();
    let UserEntry { user, password, no_password, nkey, account, permissions, connection_types: _ } = entry.into_inner();
    if no_password && (password.is_some() || nkey.is_some()) {
        return Err(Problem::at(at, "users: an entry with no_password takes no password or nkey"));
    }
    let (name, proof) = match (user, password, nkey) {
        (None, None, Some(nkey)) => (public_nkey(nkey)?, Proof::Nkey),
        (_, _, Some(nkey)) => {
            return Err(Problem::at(nkey.span(), "users: an entry with nkey takes no user or password"));
        }
        (None, _, None) => return Err(Problem::at(at, format!("users: entry {number} needs `user` or `nkey`"))),
        (Some(user), _, None) if user.get_ref().is_empty() => {
            return Err(Problem::at(user.span(), format!("users: entry {number} has an empty name")));
        }
        (Some(user), password, None) => {
            let (name, what) = (user.get_ref(), format!("users: {}", user.get_ref().escape_debug()));
            let proof = match password {
                Some(password) => Proof::Password(classify(password, &format!("{what}: password"))?),
                None if no_password || anonymous == Some(name) => Proof::None,
                None if map_certificates => Proof::Certificate(Name::of_user(name)),
                None => {
                    let why = "missing field `password`; to let the name alone log in, set no_password = true";
                    return Err(Problem::at(at, format!("{what}: {why}")));
                }
            };
            (user.into_inner(), proof)
        }
    };
    let account = account.map_or_else(|| Ok(GLOBAL_ACCOUNT.to_owned()), accounts::name)?;
    Ok(User { name, proof, account, permissions: permissions.map(permissions::Entry::validate).transpose()? })
}

fn public_nkey(nkey: Spanned<String>) -> Result<String, Problem> {
    let text = nkey.get_ref();
    if text.starts_with('S') {
        return Err(Problem::at(nkey.span(), "nkey: this is a secret seed; give its public key, which starts with U"));
    }
    if !crate::nkey::is_user_key(text) {
        return Err(Problem::at(
            nkey.span(),
            "nkey: not a user's public key, which has 56 characters and starts with U",
        ));
    }
    Ok(nkey.into_inner())
}

fn classify(secret: Spanned<String>, what: &str) -> Result<Password, Problem> {
    let (at, text) = (secret.span(), secret.into_inner());
    if text.is_empty() {
        return Err(Problem::at(at, format!("{what}: is empty")));
    }
    if !["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|start| text.starts_with(start)) {
        return Ok(Password::Plain(text));
    }
    bcrypt_hash(&text).map(Password::Bcrypt).ok_or_else(|| Problem::at(at, format!("{what}: invalid bcrypt hash")))
}

/// The hash with the two-digit cost that the library needs. Only its shape is checked, so that one which no password
/// matches locks out its user, and not all users.
fn bcrypt_hash(text: &str) -> Option<String> {
    const SALT_AND_HASH_LEN: usize = 53;
    let parts: Vec<&str> = text.split('$').filter(|part| !part.is_empty()).collect();
    let [version, cost, rest] = parts[..] else { return None };
    let cost: u32 = cost.parse().ok()?;
    (rest.len() == SALT_AND_HASH_LEN).then(|| format!("${version}${cost:02}${rest}"))
}
