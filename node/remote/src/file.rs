//! The file of `--remotes-file`. It is taken apart by hand, because serde's errors quote values.

use std::collections::BTreeMap;
use std::path::Path;

use headwater_credentials::auth_file::is_account_name;
use toml::{Table, Value};

use crate::{Endpoint, Settings};

const DEFAULT_ACCOUNT: &str = "$G";
const NAME_BYTES_MAX: usize = 64;
const KEYS: &str =
    "name, account, urls, user, password, token, nkey_file, credentials_file, ca_file, cert_file, key_file, tls_first";

/// The clusters that each local account may copy from.
#[derive(Debug, Default)]
pub struct RemotesFile(BTreeMap<(String, String), Endpoint>);

impl RemotesFile {
    /// Relative paths start at `directory`.
    ///
    /// # Errors
    /// What is wrong and where, without quoting a secret.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        let mut file: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            format!("line {}: {}", 1 + before.filter(|byte| *byte == b'\n').count(), error.message())
        })?;
        let entries = file.remove("remotes").map_or(Ok(Vec::new()), Value::try_into::<Vec<Table>>);
        let entries = entries.map_err(|_| "remotes: begin each remote with [[remotes]]")?;
        if let Some(key) = file.keys().next() {
            return Err(format!("{key}: unknown key; begin each remote with [[remotes]]"));
        }
        let mut remotes = BTreeMap::new();
        for (index, entry) in entries.into_iter().enumerate() {
            let at = |why: String| format!("remote {}: {why}", index + 1);
            let (account, name, endpoint) = remote(entry, directory).map_err(at)?;
            if remotes.insert((account.clone(), name.clone()), endpoint).is_some() {
                return Err(at(format!("account {account} already has a remote named {name}")));
            }
        }
        Ok(Self(remotes))
    }

    /// The remote that an account knows by this name.
    pub fn get(&self, account: &str, name: &str) -> Option<&Endpoint> {
        self.0.get(&(account.to_owned(), name.to_owned()))
    }
}

fn remote(entry: Table, directory: &Path) -> Result<(String, String, Endpoint), String> {
    let (mut account, mut name, mut settings) = (DEFAULT_ACCOUNT.to_owned(), String::new(), Settings::default());
    for (key, value) in entry {
        let text = || value.as_str().map(str::to_owned).ok_or_else(|| format!("{key}: must be text in quotes"));
        let path = || text().map(|path| Some(directory.join(path)));
        match key.as_str() {
            "name" => name = text()?,
            "account" => account = text()?,
            "urls" => settings.urls = value.try_into().map_err(|_| "urls: must be a list of URLs in quotes")?,
            "user" => settings.user = Some(text()?),
            "password" => settings.password = Some(text()?),
            "token" => settings.token = Some(text()?),
            "nkey_file" => settings.nkey_file = path()?,
            "credentials_file" => settings.credentials_file = path()?,
            "ca_file" => settings.ca_file = path()?,
            "cert_file" => settings.cert_file = path()?,
            "key_file" => settings.key_file = path()?,
            "tls_first" => settings.tls_first = value.as_bool().ok_or("tls_first: must be true or false")?,
            _ => return Err(format!("{key}: unknown key; there are {KEYS}")),
        }
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(format!("name: must be 1 to {NAME_BYTES_MAX} letters, digits, `_` or `-`"));
    }
    if name == "import" {
        return Err("name: `import` is reserved for headwater migrate".to_owned());
    }
    if account != DEFAULT_ACCOUNT && !is_account_name(&account) {
        return Err("account: not a valid account name".to_owned());
    }
    Ok((account, name, Endpoint::new(settings)?))
}
