//! Reads and caches a cluster's admin token.

use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube_client::Api;
use tokio::time::Instant;

use headwater_admin_client::AdminToken;
use headwater_crds::SecretKeyRef;
use headwater_plan::cluster::TokenProblem;

use super::{ClusterCache, Observer};

/// How long a token is used before the Secret is read again.
const TOKEN_MAX_AGE: Duration = Duration::from_secs(10);

impl Observer {
    pub(super) async fn token(
        &self,
        namespace: &str,
        reference: Option<&SecretKeyRef>,
        memory: &mut ClusterCache,
    ) -> Result<Option<AdminToken>, TokenProblem> {
        let Some(reference) = reference else {
            return Ok(None);
        };
        if let Some((since, token)) = &memory.token
            && since.elapsed() < TOKEN_MAX_AGE
            && token.is_ok()
        {
            return token.clone();
        }
        let token = self.read_token(namespace, reference).await.map(Some);
        if memory.token.as_ref().map(|(_, old)| old) != Some(&token) {
            // Another token may be accepted.
            memory.token_refused = None;
        }
        memory.token = Some((Instant::now(), token.clone()));
        token
    }

    async fn read_token(&self, namespace: &str, reference: &SecretKeyRef) -> Result<AdminToken, TokenProblem> {
        let name = &reference.name;
        let problem = |why: String| TokenProblem::NotFound(format!("Secret {namespace}/{name}: {why}"));
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        let secret = match secrets.get_opt(name).await {
            Ok(Some(secret)) => secret,
            Ok(None) => return Err(problem("does not exist".to_owned())),
            Err(error) => return Err(problem(error.to_string())),
        };
        let key = reference.key();
        let bytes = secret.data.and_then(|mut data| data.remove(key));
        let bytes = bytes.ok_or_else(|| problem(format!("has no key {key:?}")))?;
        // The nodes log the warnings about the same file.
        AdminToken::with_warnings(&bytes.0)
            .map(|(token, _)| token)
            .map_err(|why| problem(format!("key {key:?} does not hold a token: {why}")))
    }
}
