//! The Secret through which an application gets a User's credentials.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube_client::{Api, Client, Resource as _, ResourceExt as _};
use tokio::time::Instant;
use tracing::info;

use headwater_crds::{StreamCluster, User};
use headwater_plan::access::Credentials as _;
use headwater_plan::cluster::names::client_url;

use super::passwords::Passwords;
use super::secrets::{Edit, Error, Refusal, readable, split, value};
use crate::observer::ClusterKey;
use crate::reconciler::backoff;
use crate::reconciler::context::Context;

/// Names the User of a Secret that has lost its owner reference, as in a restored backup.
const USER_ANNOTATION: &str = "headwater.dev/user";
const CA_KEY: &str = "ca.crt";
/// Secrets cannot be watched, so they are polled: about five a second for each cluster at most.
const POLL_PER_USER: Duration = Duration::from_millis(200);

/// The last check of each User's Secret, by the User's UID.
pub(super) type Checks = HashMap<String, Check>;

#[derive(Clone)]
pub(super) struct Check {
    content: u64,
    until: Instant,
    pub(super) outcome: Result<(), Refusal>,
}

/// Writes the Secrets of one cluster's Users.
pub(super) struct UserSecrets {
    client: Client,
    passwords: Passwords,
    url: String,
    ca: Option<Vec<u8>>,
    /// The TLS Secret cannot be read. The nodes keep their current certificate, so the Users' Secrets keep their CA.
    is_ca_unknown: bool,
    poll: Duration,
}

impl UserSecrets {
    pub(super) async fn new(
        context: &Context,
        cluster: &StreamCluster,
        passwords: Passwords,
        users: usize,
    ) -> kube_client::Result<Self> {
        let key = ClusterKey::of(cluster);
        let api = Api::namespaced(context.client.clone(), &key.namespace);
        let tls = match &cluster.spec.tls {
            Some(tls) => readable(&api, &tls.secret_name).await?,
            None => None,
        };
        Ok(Self {
            client: context.client.clone(),
            passwords,
            url: client_url(&key.namespace, &key.name, &cluster.spec),
            ca: tls.as_ref().and_then(|tls| value(tls, CA_KEY)).map(<[u8]>::to_vec),
            is_ca_unknown: cluster.spec.tls.is_some() && tls.is_none(),
            poll: (POLL_PER_USER * u32::try_from(users).unwrap_or(u32::MAX)).max(context.resync / 2),
        })
    }

    /// Brings the Secret up to date, unless `last` is recent and for the same content.
    pub(super) async fn check(&self, user: &User, last: Option<&Check>) -> kube_client::Result<Check> {
        let (uid, login) = (user.uid().unwrap_or_default(), user.login());
        let (password, inbox) = (self.passwords.password(&uid, &login), user.inbox_prefix());
        let data = [("url", &self.url), ("user", &login), ("password", &password), ("inboxPrefix", &inbox)];
        let mut hasher = DefaultHasher::new();
        (data, &self.ca).hash(&mut hasher);
        let content = hasher.finish();
        if let Some(last) = last.filter(|last| last.content == content && Instant::now() < last.until) {
            return Ok(last.clone());
        }
        let outcome = split(Box::pin(self.write(user, &data)).await)?;
        Ok(Check { content, until: Instant::now() + backoff::spread(self.poll, &uid), outcome })
    }

    async fn write(&self, user: &User, data: &[(&str, &String)]) -> Result<(), Error> {
        let name = user.secret_name();
        // Beside the User, so that no `secretName` reaches a Secret of the cluster or of another namespace.
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &user.namespace().unwrap_or_default());
        let found = api.get_opt(&name).await?;
        if found.as_ref().is_some_and(|found| !belongs_to(found, &user.name_any())) {
            return Err(Error::foreign(&name, "this User; remove it, or recreate the User with another secretName"));
        }
        let mut edit = Edit::new(&name, found, user.controller_owner_ref(&()));
        edit.wanted.annotations_mut().insert(USER_ANNOTATION.to_owned(), user.name_any());
        data.iter().for_each(|(key, value)| edit.set(key, Some(value.as_bytes())));
        if !self.is_ca_unknown {
            edit.set(CA_KEY, self.ca.as_deref());
        }
        if edit.save(&api).await? {
            info!(namespace = user.namespace(), secret = name, "credentials written");
        }
        Ok(())
    }
}

/// UIDs are not compared: a recreated User takes over the Secret of its predecessor.
fn belongs_to(secret: &Secret, user: &str) -> bool {
    match secret.owner_references().iter().find(|owner| owner.controller == Some(true)) {
        Some(owner) => {
            owner.api_version == User::api_version(&()) && owner.kind == User::kind(&()) && owner.name == user
        }
        None => secret.annotations().get(USER_ANNOTATION).is_some_and(|named| named == user),
    }
}
