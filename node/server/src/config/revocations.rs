//! What a rejected change of a watched file still revokes. Nothing of such a change grants access.

use headwater_broker::client::credentials::Credentials;
use headwater_credentials::auth_file::{self, Remainder};
use headwater_credentials::credential_file;
use headwater_host::watched_files::Watched;
use headwater_transport::ClusterSecret;

use super::AdminTokens;

type Salvaged<T> = Option<(Vec<String>, T)>;

/// Revokes the users and the token that the auth file no longer has.
pub(crate) fn logins(file: &Watched<Credentials>, loaded: &[String], new: &[Option<String>]) -> Salvaged<Credentials> {
    parsed(file, vec![valid_auth_file(auth_file::apply_removals(&loaded[0], new[0].as_ref()?)?)])
}

pub(crate) fn tokens(file: &Watched<AdminTokens>, loaded: &[String], new: &[Option<String>]) -> Salvaged<AdminTokens> {
    let left = credential_file::apply_removals(&loaded[0], new[0].as_ref()?)?;
    parsed(file, vec![if left.is_empty() { unguessable() } else { left }])
}

/// The last secret stays, because the node would lose its peers without it.
pub(crate) fn secrets(
    file: &Watched<ClusterSecret>,
    loaded: &[String],
    new: &[Option<String>],
) -> Salvaged<ClusterSecret> {
    parsed(file, vec![credential_file::apply_removals(&loaded[0], new[0].as_ref()?)?])
}

/// Applies a changed CA bundle beside a broken certificate or key, if it is valid with the loaded ones.
pub(crate) fn authorities<T: Send + Sync + 'static>(
    files: &Watched<T>,
    loaded: &[String],
    new: &[Option<String>],
) -> Salvaged<T> {
    let ([chain, key, old], [_, _, Some(bundle)]) = (loaded, new) else { return None };
    (bundle != old).then(|| parsed(files, vec![chain.clone(), key.clone(), bundle.clone()]))?
}

pub(super) fn valid_auth_file(left: Remainder) -> String {
    if left.has_logins { left.text } else { format!("token = \"{}\"\n{}", unguessable(), left.text) }
}

/// Takes the place of the last credential, so that the node can still restart from its secrets backup.
pub(super) fn unguessable() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn parsed<T: Send + Sync + 'static>(files: &Watched<T>, texts: Vec<String>) -> Salvaged<T> {
    files.try_parse(&texts).map(|value| (texts, value))
}
