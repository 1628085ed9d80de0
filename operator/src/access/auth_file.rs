//! Keeps the Secret with the auth file that a cluster's nodes mount.

use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube_client::{Api, Resource as _, ResourceExt as _};
use tokio::time::{Instant, sleep};
use tracing::info;

use headwater_admin_client::{auth_file, credential_file};
use headwater_crds::{Account, ClusterReason, Condition, StreamCluster, User, UserSettings};
use headwater_plan::access::{
    ADMIN_LOGIN, Credentials as _, Sources, Verdict, auth_file_secret, render_shared, withheld_logins,
    withheld_warning, withholds_logins,
};
use headwater_plan::cluster::Problem;

use super::passwords::Passwords;
use super::secrets::{Edit, Error, Refusal, readable, split, value};
use crate::clock::now;
use crate::observer::ClusterKey;
use crate::ownership::is_ours;
use crate::reconciler::context::Context;
use crate::resources::CLUSTER_LABEL;

const LISTING_TIMEOUT: Duration = Duration::from_secs(5);
const LISTING_POLL: Duration = Duration::from_millis(100);
const FILE_KEY: &str = "auth.toml";
/// The last valid file of `auth.secretName`, so that a broken one neither loses logins nor holds up a revocation.
const BASE_KEY: &str = "base.toml";

/// The stored file, and the objects that it was rendered from.
pub(super) struct Stored {
    pub(super) revision: i64,
    pub(super) passwords: Passwords,
    pub(super) accounts: Vec<(Account, Verdict)>,
    pub(super) users: Vec<(User, Verdict)>,
}

/// Makes sure that the file exists before a pod mounts it.
///
/// # Errors
/// The API server's; why it cannot be created is the inner error.
pub(crate) async fn ensure(context: &Context, cluster: &StreamCluster) -> kube_client::Result<Result<(), Problem>> {
    let Some(settings) = cluster.spec.enabled_users() else { return Ok(Ok(())) };
    let key = ClusterKey::of(cluster);
    let api: Api<Secret> = Api::namespaced(context.client.clone(), &key.namespace);
    let ensured = match api.get_metadata_opt(&auth_file_secret(&key.name)).await {
        Ok(Some(found)) if is_ours(&found.metadata, &key.name) => Ok(()),
        Ok(_) => {
            // An operator that has just started must not report a new cluster as stalled.
            let until = Instant::now() + LISTING_TIMEOUT;
            while context.access.of(&key).is_err() && Instant::now() < until {
                sleep(LISTING_POLL).await;
            }
            Box::pin(store(context, cluster, settings)).await.map(drop)
        }
        Err(error) => Err(error.into()),
    };
    Ok(split(ensured)?.map_err(|Refusal(why)| Problem::new(ClusterReason::Refused, format!("users.enabled: {why}"))))
}

/// Names the logins of the cluster's own file that the generated one lacks. This must not hold up a rollout, because an
/// upgrade is the remedy.
///
/// # Errors
/// The API server's.
pub(crate) async fn withheld(context: &Context, cluster: &StreamCluster) -> kube_client::Result<Option<Condition>> {
    let auth = cluster.spec.enabled_users().and(cluster.spec.auth.as_ref());
    let level = format_level(cluster).filter(|level| withholds_logins(*level));
    let Some((auth, level)) = auth.zip(level) else { return Ok(None) };
    let api: Api<Secret> = Api::namespaced(context.client.clone(), &cluster.namespace().unwrap_or_default());
    let own = readable(&api, &auth.secret_name).await?;
    let message = text(own.as_ref(), FILE_KEY).and_then(|file| withheld_logins(&file, level));
    Ok(message.map(|message| withheld_warning(cluster, message, now())))
}

fn format_level(cluster: &StreamCluster) -> Option<i32> {
    cluster.status.as_ref()?.format_level
}

/// Renders the file, and writes it if it has changed.
pub(super) async fn store(
    context: &Context,
    cluster: &StreamCluster,
    settings: &UserSettings,
) -> Result<Stored, Error> {
    let key = ClusterKey::of(cluster);
    let api: Api<Secret> = Api::namespaced(context.client.clone(), &key.namespace);
    let name = auth_file_secret(&key.name);
    // Read before the inputs, so that its resource version keeps an older rendering from replacing a newer one.
    let found = api.get_opt(&name).await?;
    if found.as_ref().is_some_and(|found| !is_ours(&found.metadata, &key.name)) {
        return Err(Error::foreign(&name, "the StreamCluster"));
    }
    let passwords = Passwords::load(&api, &key).await?;
    let base = base(&api, cluster, found.as_ref(), &passwords).await?;

    let objects = context.access.of(&key).map_err(|why| Error::Refused(why.to_string()))?;
    let (accounts, users) = (objects.all(), objects.all());
    let rendered = render_shared(
        &Sources {
            settings,
            base: &base,
            accounts: &accounts,
            users: &users,
            targets: &objects,
            credentials: &passwords,
        },
        &cluster.spec.allowed_namespaces,
        format_level(cluster),
    )
    .map_err(Error::Refused)?;
    let before = text(found.as_ref(), FILE_KEY).unwrap_or_default();
    let (revision, file) = rendered.succeed(&before, now().unix_ms());
    if file != before {
        passwords.validate(&file).map_err(|why| Error::Refused(format!("the merged auth file is invalid: {why}")))?;
    }

    let mut edit = Edit::new(&name, found, cluster.controller_owner_ref(&()));
    edit.wanted.labels_mut().insert(CLUSTER_LABEL.to_owned(), key.name.clone());
    edit.set(FILE_KEY, Some(file.as_bytes()));
    edit.set(BASE_KEY, (!base.is_empty()).then_some(base.as_bytes()));
    edit.set("user", Some(ADMIN_LOGIN.as_bytes()));
    edit.set("password", Some(passwords.password("", ADMIN_LOGIN).as_bytes()));
    if !context.tenure.holds() {
        return Err(Error::Refused("this operator is no longer the leader".to_owned()));
    }
    if edit.save(&api).await? {
        info!(namespace = key.namespace, secret = name, revision, bytes = file.len(), "auth file written");
    }
    let accounts = accounts.into_iter().zip(rendered.accounts).collect();
    Ok(Stored { revision, passwords, accounts, users: users.into_iter().zip(rendered.users).collect() })
}

fn text(secret: Option<&Secret>, key: &str) -> Option<String> {
    credential_file::decode(value(secret?, key)?).ok()
}

/// The cluster's own auth file, or else its last valid version without the logins that were removed since.
async fn base(
    api: &Api<Secret>,
    cluster: &StreamCluster,
    stored: Option<&Secret>,
    parser: &Passwords,
) -> Result<String, Error> {
    let Some(auth) = &cluster.spec.auth else { return Ok(String::new()) };
    let own = readable(api, &auth.secret_name).await?;
    let own = text(own.as_ref(), FILE_KEY);
    let last_valid = |_| {
        let last = text(stored, BASE_KEY).unwrap_or_default();
        own.as_ref().and_then(|own| auth_file::apply_removals(&last, own)).map_or(last, |left| left.text)
    };
    own.clone()
        .filter(|file| parser.validate(file).is_ok())
        .or_else(|| stored.map(last_valid))
        .ok_or_else(|| Error::Refused(format!("auth.secretName: Secret {} has no valid {FILE_KEY}", auth.secret_name)))
}
