//! `--secrets-backup-file`: the last valid content of the certificate, auth and admin token files.
//!
//! A running node keeps what it has loaded when one of these files becomes invalid. With the backup, so does a node
//! that restarts. It is encrypted with the cluster secret, so that a copy of the volume alone reveals no credential.
//! `docs/formats/secrets-backup.md` has the layout.

use std::path::Path;
use std::time::Duration;

use headwater_credentials::credential_file;
use headwater_storage::disk::{publish, read_file, real_disk};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf;

use crate::config::NodeConfig;
use headwater_host::watched_files::Contents;
use headwater_host::watched_files::Watched;
use headwater_transport::ClusterSecret;

const MAGIC: &[u8] = b"HWSECRT1";
const POLL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(30);

/// Reads the backup. One that is missing, corrupt or encrypted with another secret is empty.
pub(crate) fn load(path: &Path, secret: &Watched<ClusterSecret>) -> Contents {
    let bytes = read_file(&*real_disk(), path).unwrap_or_default();
    open(&bytes, &text_of(secret)).unwrap_or_default()
}

/// Rewrites the backup whenever the node has loaded something else.
pub(crate) async fn keep(config: NodeConfig) {
    let (Some(path), Some(secret)) = (&config.secrets_backup, &config.cluster_secret) else { return };
    let mut saved = None;
    loop {
        let loaded = [
            config.admin_tokens.as_ref().map(Watched::contents),
            config.credentials.as_ref().map(Watched::contents),
            config.tls.as_ref().map(Watched::contents),
            config.websocket_tls.as_ref().map(Watched::contents),
            config.admin_port.tls.as_ref().map(Watched::contents),
            config.peer_tls.as_ref().map(|tls| tls.files.contents()),
            config.remotes.as_ref().map(Watched::contents),
        ];
        let current: (Contents, String) = (loaded.into_iter().flatten().flatten().collect(), text_of(secret));
        if saved.as_ref() != Some(&current) {
            let (target, sealed) = (path.clone(), seal(&current.0, &current.1));
            match tokio::task::spawn_blocking(move || save(&target, sealed)).await {
                Ok(Ok(())) => saved = Some(current),
                Ok(Err(error)) => {
                    tracing::error!(%error, file = %path.display(), "cannot write --secrets-backup-file");
                    tokio::time::sleep(RETRY).await;
                }
                Err(_) => return,
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

fn save(path: &Path, sealed: Option<Vec<u8>>) -> std::io::Result<()> {
    let disk = real_disk();
    let sealed = sealed.ok_or_else(|| std::io::Error::other("encryption failed"));
    sealed.and_then(|bytes| publish(&*disk, path, &bytes)).inspect_err(|_| {
        // An outdated backup could bring back a revoked credential. The first error is the one to report.
        let _ = disk.remove(path);
    })
}

fn text_of(secret: &Watched<ClusterSecret>) -> String {
    secret.contents().into_values().collect()
}

fn key(secret: &str) -> Option<LessSafeKey> {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, MAGIC).extract(secret.as_bytes());
    Some(LessSafeKey::new(UnboundKey::from(extracted.expand(&[], &CHACHA20_POLY1305).ok()?)))
}

/// Uses the last secret, which during a rotation is the one that stays.
fn seal(contents: &Contents, secrets: &str) -> Option<Vec<u8>> {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut body = serde_json::to_vec(contents).ok()?;
    let (_, secret) = credential_file::credentials(secrets).ok()?.pop()?;
    key(secret)?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body).ok()?;
    Some([MAGIC, nonce.as_slice(), body.as_slice()].concat())
}

fn open(bytes: &[u8], secrets: &str) -> Option<Contents> {
    let (nonce, sealed) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<NONCE_LEN>()?;
    // An earlier release may have sealed it with a line that is now skipped as stray text.
    credential_file::uncommented_lines(secrets).filter_map(key).find_map(|key| {
        let mut body = sealed.to_vec();
        let plain = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut body).ok()?;
        serde_json::from_slice(plain).ok()
    })
}
