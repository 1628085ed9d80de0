//! The `--cluster-tls-*` flags.

use headwater_host::watched_files::{Contents, Unusable, Watched, WatchedFile};
use headwater_transport::{PeerCertificates, PeerTls, ServerName};

use super::NodeArgs;

const DEFAULT_NAME: &str = "peer.headwater.internal";

/// Mutual TLS between nodes.
#[derive(Clone, Debug)]
pub(crate) struct PeerTlsSettings {
    pub(crate) files: Watched<PeerCertificates>,
    name: ServerName<'static>,
    is_optional: bool,
}

impl PeerTlsSettings {
    pub(super) fn parse(args: &NodeArgs, backup: &Contents, problems: &mut Vec<String>) -> Option<Self> {
        let given = [
            ("--cluster-tls-cert-file", &args.cluster_tls_cert_file),
            ("--cluster-tls-key-file", &args.cluster_tls_key_file),
            ("--cluster-tls-ca-file", &args.cluster_tls_ca_file),
        ];
        if given.iter().all(|(_, path)| path.is_none())
            && args.cluster_tls_mode.is_none()
            && args.cluster_tls_name.is_none()
        {
            return None;
        }
        let known = problems.len();
        let mut files = Vec::new();
        for (flag, path) in given {
            match path {
                Some(path) => files.push(WatchedFile { flag, path: path.into() }),
                None => problems.push(format!("{flag}: missing; the other --cluster-tls flags need it")),
            }
        }
        let mode = args.cluster_tls_mode.as_deref().unwrap_or("required");
        if !["required", "optional"].contains(&mode) {
            problems.push(format!("--cluster-tls-mode {mode:?}: use required or optional"));
        }
        let text = args.cluster_tls_name.as_deref().unwrap_or(DEFAULT_NAME);
        let name = ServerName::try_from(text.to_owned());
        let name = name.map_err(|_| problems.push(format!("--cluster-tls-name {text:?}: not a DNS name"))).ok()?;
        if problems.len() > known {
            return None;
        }
        let wanted = name.clone();
        let parse = move |texts: &[String]| {
            let parsed = PeerCertificates::parse(texts).map_err(|(file, why)| Unusable { file, why })?;
            if !parsed.has_name(&wanted) {
                let name = wanted.to_str();
                return Err(format!("lacks the DNS name {name}, which every node needs: see --cluster-tls-name").into());
            }
            Ok(parsed)
        };
        let files =
            Watched::open_or_restore(files, parse, backup).map_err(|why| problems.push(why.to_string())).ok()?;
        Some(Self { files, name, is_optional: mode == "optional" })
    }

    /// The settings for a new connection, with the current certificates.
    pub(crate) fn now(&self) -> PeerTls {
        PeerTls { certificates: self.files.now(), name: self.name.clone(), is_optional: self.is_optional }
    }
}
