//! Where another cluster is, and how to log in to it.

use std::fmt;
use std::path::PathBuf;

use async_nats::ServerAddr;
use percent_encoding::percent_decode_str;

/// An endpoint as an administrator gives it. `docs/mirrors.md#other-clusters` describes the fields.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings {
    pub urls: Vec<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub token: Option<String>,
    pub nkey_file: Option<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub tls_first: bool,
}

/// Checked [`Settings`], whose URLs contain no credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint(Settings);

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Endpoint").field(&self.0.urls).finish()
    }
}

impl Endpoint {
    /// Checks the settings without reading a file.
    ///
    /// # Errors
    /// What is wrong, without quoting a value.
    pub fn new(mut settings: Settings) -> Result<Self, String> {
        let mut in_urls = Vec::new();
        for (index, url) in settings.urls.iter_mut().enumerate() {
            let (bare, login) = split_login(url)
                .ok_or_else(|| format!("URL {} is not of the form nats://HOST:PORT or tls://HOST:PORT", index + 1))?;
            *url = bare;
            in_urls.extend(login);
        }
        in_urls.dedup();
        let Settings { urls, user, password, token, nkey_file, credentials_file, cert_file, key_file, .. } = &settings;
        let logins = [user.is_some(), token.is_some(), nkey_file.is_some(), credentials_file.is_some()];
        let logins = in_urls.len() + logins.into_iter().filter(|is_given| *is_given).count();
        let problems = [
            (urls.is_empty(), "no URL is given"),
            (user.is_some() != password.is_some(), "a user and a password must be given together"),
            (cert_file.is_some() != key_file.is_some(), "a certificate and its key must be given together"),
            (
                logins > 1,
                "more than one login is given: use one of a password, a token, an nkey and a credentials file",
            ),
        ];
        if let Some((_, why)) = problems.into_iter().find(|(applies, _)| *applies) {
            return Err(why.to_owned());
        }
        match in_urls.pop() {
            Some((token, None)) => settings.token = Some(token),
            Some((user, password)) => (settings.user, settings.password) = (Some(user), password),
            None => {}
        }
        Ok(Self(settings))
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.0
    }
}

/// A user and a password, or a token alone.
type UserInfo = (String, Option<String>);

fn split_login(url: &str) -> Option<(String, Option<UserInfo>)> {
    let url = url.trim().parse::<ServerAddr>().ok()?.into_inner();
    // An unescaped `/`, `?` or `#` in a password would turn a part of it into the host, which errors show.
    let has_more = url.path().len() > 1 || url.query().is_some() || url.fragment().is_some();
    let lacks_user = url.username().is_empty() && url.password().is_some();
    if has_more || lacks_user || !["nats", "tls"].contains(&url.scheme()) {
        return None;
    }
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let login = (!url.username().is_empty()).then(|| (decode(url.username()), url.password().map(decode)));
    Some((format!("{}://{}:{}", url.scheme(), url.host_str()?, url.port().unwrap_or(4222)), login))
}
