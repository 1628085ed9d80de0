//! The flags that protect the admin API's port.

use headwater_broker::client::tls::ClientTls;
use headwater_host::watched_files::{Contents, Watched, WatchedFile};

use super::NodeArgs;

/// Both are off by default, so that scrapers keep working.
#[derive(Clone, Debug)]
pub(crate) struct HttpSettings {
    pub(crate) tls: Option<Watched<ClientTls>>,
    pub(crate) reads_need_token: bool,
}

impl HttpSettings {
    pub(super) fn parse(args: &NodeArgs, backup: &Contents, problems: &mut Vec<String>) -> Self {
        let switch = args.admin_token_for_reads.as_deref().unwrap_or("false");
        let reads_need_token = switch.parse().unwrap_or_else(|_| {
            problems.push(format!("--admin-token-for-reads {switch:?}: use true or false"));
            false
        });
        if reads_need_token && args.admin_token_file.is_none() {
            problems.push("--admin-token-file: missing; --admin-token-for-reads needs it".to_owned());
        }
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
        Self { tls: tls.map_err(|why| problems.push(why)).ok().flatten(), reads_need_token }
    }

    /// The scheme of admin URLs. All nodes are assumed to use the same one.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}
