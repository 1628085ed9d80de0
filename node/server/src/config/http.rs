//! The flags that protect the admin API's port.

use headwater_broker::client::tls::ClientTls;
use headwater_host::watched_files::{Contents, Watched, WatchedFile};

use super::NodeArgs;

/// TLS and the token for reads are off by default, so that scrapers keep working.
#[derive(Clone, Debug)]
pub(crate) struct HttpSettings {
    pub(crate) tls: Option<Watched<ClientTls>>,
    pub(crate) reads_need_token: bool,
    /// The console's message and key browser is on.
    pub(crate) shows_messages: bool,
}

impl HttpSettings {
    pub(super) fn parse(args: &NodeArgs, backup: &Contents, problems: &mut Vec<String>) -> Self {
        let mut switch_with_token = |flag: &str, given: Option<&str>| {
            let given = given.unwrap_or("false");
            let is_on = given.parse::<bool>().unwrap_or_else(|_| {
                problems.push(format!("{flag} {given:?}: use true or false"));
                false
            });
            if is_on && args.admin_token_file.is_none() {
                problems.push(format!("--admin-token-file: missing; {flag} needs it"));
            }
            is_on
        };
        let reads_need_token = switch_with_token("--admin-token-for-reads", args.admin_token_for_reads.as_deref());
        let shows_messages = switch_with_token("--console-messages", args.console_messages.as_deref());
        let tls = match (&args.http_tls_cert_file, &args.http_tls_key_file) {
            (None, None) => Ok(None),
            (None, _) => Err("--http-tls-cert-file: missing; --http-tls-key-file needs it".to_owned()),
            (_, None) => Err("--http-tls-key-file: missing; --http-tls-cert-file needs it".to_owned()),
            (Some(cert), Some(key)) => {
                let files = [("--http-tls-cert-file", cert), ("--http-tls-key-file", key)];
                let files = files.map(|(flag, path)| WatchedFile { flag, path: path.into() }).into();
                let needs_tls13 = args.needs_tls13.http;
                let parse = move |texts: &[String]| ClientTls::parse_with(texts, needs_tls13);
                Watched::open_or_restore(files, parse, backup).map(Some).map_err(|why| why.to_string())
            }
        };
        Self { tls: tls.map_err(|why| problems.push(why)).ok().flatten(), reads_need_token, shows_messages }
    }

    /// The scheme of admin URLs. All nodes are assumed to use the same one.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}
