//! Reads and writes Secrets. A refusal is reported in a status, while any other failure is retried.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube_client::api::PostParams;
use kube_client::{Api, ResourceExt as _};

use crate::kubernetes::writes::{FIELD_MANAGER, code, error_message};
use crate::ownership::gains_deleted_owner;
use crate::resources::MANAGED_BY;

#[derive(Debug)]
pub(super) enum Error {
    Refused(String),
    Failed(kube_client::Error),
}

impl From<kube_client::Error> for Error {
    fn from(error: kube_client::Error) -> Self {
        match code(&error) {
            Some(400 | 403 | 413 | 422) => Self::Refused(error_message(&error)),
            _ => Self::Failed(error),
        }
    }
}

impl Error {
    pub(super) fn foreign(name: &str, owner: &str) -> Self {
        Self::Refused(format!("name conflict: Secret {name} already exists and does not belong to {owner}"))
    }
}

/// The message of an [`Error::Refused`], for a status.
#[derive(Clone, Debug)]
pub(super) struct Refusal(pub(super) String);

/// Makes a refusal the inner error.
pub(super) fn split<T>(result: Result<T, Error>) -> kube_client::Result<Result<T, Refusal>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Refused(why)) => Ok(Err(Refusal(why))),
        Err(Error::Failed(error)) => Err(error),
    }
}

pub(super) fn value<'a>(secret: &'a Secret, key: &str) -> Option<&'a [u8]> {
    Some(&secret.data.as_ref()?.get(key)?.0)
}

/// A Secret, or `None` if it is missing or may not be read. The StreamCluster reports either for those that it names.
pub(super) async fn readable(api: &Api<Secret>, name: &str) -> kube_client::Result<Option<Secret>> {
    Ok(split(api.get_opt(name).await.map_err(Error::from))?.ok().flatten())
}

/// A change to a Secret. Keys and metadata that others have added are kept.
pub(super) struct Edit {
    found: Option<Secret>,
    pub(super) wanted: Secret,
}

impl Edit {
    pub(super) fn new(name: &str, found: Option<Secret>, owner: Option<OwnerReference>) -> Self {
        let mut wanted = found.clone().unwrap_or_default();
        wanted.metadata.name = Some(name.to_owned());
        wanted.labels_mut().insert(MANAGED_BY.0.to_owned(), MANAGED_BY.1.to_owned());
        wanted.owner_references_mut().retain(|other| other.controller != Some(true));
        // Blocking the owner's deletion would need more RBAC.
        wanted.owner_references_mut().extend(owner.map(|owner| OwnerReference { block_owner_deletion: None, ..owner }));
        Self { found, wanted }
    }

    pub(super) fn set(&mut self, key: &str, value: Option<&[u8]>) {
        let data = self.wanted.data.get_or_insert_default();
        match value {
            Some(value) => data.insert(key.to_owned(), ByteString(value.to_vec())),
            None => data.remove(key),
        };
    }

    /// Writes the Secret if it differs, and says whether it did. Fails if it has changed since it was read.
    pub(super) async fn save(mut self, api: &Api<Secret>) -> kube_client::Result<bool> {
        if let Some(found) = &self.found
            && Box::pin(gains_deleted_owner(&api.clone().into_client(), &found.metadata, &self.wanted.metadata)).await?
        {
            self.wanted.metadata.owner_references.clone_from(&found.metadata.owner_references);
        }
        let params = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
        match &self.found {
            Some(found) if *found == self.wanted => return Ok(false),
            Some(found) => api.replace(&found.name_any(), &params, &self.wanted).await?,
            None => api.create(&params, &self.wanted).await?,
        };
        Ok(true)
    }
}
