//! The file of `--remotes-file`. It is parsed without serde, whose errors quote values, which may be secrets.

use std::collections::BTreeMap;
use std::path::Path;

use headwater_credentials::auth_file::is_account_name;
use headwater_credentials::toml_errors::likely_cause;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::{Endpoint, Settings};

const DEFAULT_ACCOUNT: &str = "$G";
const NAME_BYTES_MAX: usize = 64;
const KEYS: &str =
    "name, account, urls, user, password, token, nkey_file, credentials_file, ca_file, cert_file, key_file, tls_first";

const EXPECTED_TABLES: &str = "begin each remote with [[remotes]]";

/// An offset in the file, and what is wrong there.
type Problem = (usize, String);

/// What is wrong with one `key = value` of a remote.
#[derive(Debug, thiserror::Error)]
enum BadSetting {
    #[error("unknown key; expected one of {KEYS}")]
    UnknownKey,
    #[error("must be text in quotes")]
    NotText,
    #[error(r#"must be a list such as ["nats://HOST:4222"]"#)]
    NotList,
    #[error("must be true or false, without quotes")]
    NotBool,
    #[error("not a valid account name")]
    InvalidAccount,
    #[error("must be 1 to {NAME_BYTES_MAX} letters, digits, `_` or `-`")]
    InvalidName,
    #[error("`import` is reserved for headwater migrate")]
    ReservedName,
}

/// The clusters that each local account may copy from.
#[derive(Debug, Default)]
pub struct RemotesFile(BTreeMap<(String, String), Endpoint>);

impl RemotesFile {
    /// Relative paths start at `directory`.
    ///
    /// # Errors
    /// What is wrong and where, without quoting a secret.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        Self::read(text, directory).map_err(|(offset, why)| {
            format!("line {}: {why}", 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count())
        })
    }

    fn read(text: &str, directory: &Path) -> Result<Self, Problem> {
        let file = DeTable::parse(text).map_err(|why| {
            let offset = why.span().map_or(0, |span| span.start);
            (offset, likely_cause(text, offset).unwrap_or(why.message()).to_owned())
        })?;
        let mut remotes = BTreeMap::new();
        for (key, value) in file.get_ref() {
            let entries = value.get_ref().as_array().filter(|_| key.get_ref() == "remotes");
            for entry in entries.ok_or_else(|| (key.span().start, EXPECTED_TABLES.to_owned()))? {
                let Remote { account, name, settings } = Remote::read(entry, directory)?;
                let at = |why: String| (entry.span().start, format!("remote {name}: {why}"));
                if remotes.insert((account.clone(), name.clone()), Endpoint::new(settings).map_err(at)?).is_some() {
                    return Err(at(format!("account {account} already has a remote of this name")));
                }
            }
        }
        Ok(Self(remotes))
    }

    /// The remote that an account knows by this name.
    pub fn get(&self, account: &str, name: &str) -> Option<&Endpoint> {
        self.0.get(&(account.to_owned(), name.to_owned()))
    }
}

struct Remote {
    account: String,
    name: String,
    settings: Settings,
}

impl Remote {
    fn read(entry: &Spanned<DeValue<'_>>, directory: &Path) -> Result<Self, Problem> {
        let at_start = |why: &str| (entry.span().start, why.to_owned());
        let mut remote =
            Self { account: DEFAULT_ACCOUNT.to_owned(), name: String::new(), settings: Settings::default() };
        for (key, value) in entry.get_ref().as_table().ok_or_else(|| at_start(EXPECTED_TABLES))? {
            let at_key = |why| (key.span().start, format!("{}: {why}", key.get_ref()));
            remote.set(key.get_ref(), value.get_ref(), directory).map_err(at_key)?;
        }
        if remote.name.is_empty() { Err(at_start("this remote has no name")) } else { Ok(remote) }
    }

    fn set(&mut self, key: &str, value: &DeValue<'_>, directory: &Path) -> Result<(), BadSetting> {
        let text = || value.as_str().map(str::to_owned).ok_or(BadSetting::NotText);
        let path = || text().map(|path| Some(directory.join(path)));
        let list =
            || value.as_array()?.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect::<Option<_>>();
        let is_account = |name: &String| name == DEFAULT_ACCOUNT || is_account_name(name);
        let settings = &mut self.settings;
        match key {
            "name" => self.name = checked_name(text()?)?,
            "account" => self.account = Some(text()?).filter(is_account).ok_or(BadSetting::InvalidAccount)?,
            "urls" => settings.urls = list().ok_or(BadSetting::NotList)?,
            "user" => settings.user = Some(text()?),
            "password" => settings.password = Some(text()?),
            "token" => settings.token = Some(text()?),
            "nkey_file" => settings.nkey_file = path()?,
            "credentials_file" => settings.credentials_file = path()?,
            "ca_file" => settings.ca_file = path()?,
            "cert_file" => settings.cert_file = path()?,
            "key_file" => settings.key_file = path()?,
            "tls_first" => settings.tls_first = value.as_bool().ok_or(BadSetting::NotBool)?,
            _ => return Err(BadSetting::UnknownKey),
        }
        Ok(())
    }
}

fn checked_name(name: String) -> Result<String, BadSetting> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        Err(BadSetting::InvalidName)
    } else if name == "import" {
        Err(BadSetting::ReservedName)
    } else {
        Ok(name)
    }
}
