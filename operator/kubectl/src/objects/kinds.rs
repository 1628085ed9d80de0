//! Reads the kinds that an installation may lack. A bucket is shown as a stream named `keyvalue/NAME` or
//! `objectstore/NAME`.

use std::fmt::Debug;

use anyhow::Context as _;
use k8s_openapi::NamespaceResourceScope;
use kube_client::api::ListParams;
use kube_client::{Api, Error, Resource};
use serde::de::DeserializeOwned;

use headwater_crds::{Account, Bucket, Consumer, KeyValue, ObjectStore, Stream, User};

use super::Kubernetes;
use crate::cli::Wide;

pub(crate) fn as_stream<B: Bucket>(bucket: &B) -> Stream {
    let mut stream = bucket.to_stream();
    stream.metadata.name = stream.metadata.name.map(|name| format!("{}/{name}", B::SINGULAR));
    stream
}

impl Kubernetes {
    pub(crate) async fn consumers(&self, wide: Wide) -> anyhow::Result<Vec<Consumer>> {
        self.list_optional(wide).await
    }

    pub(crate) async fn access(&self, wide: Wide) -> anyhow::Result<(Vec<Account>, Vec<User>)> {
        Ok((self.list_optional(wide).await?, self.list_optional(wide).await?))
    }

    pub(super) async fn buckets(&self, wide: Wide) -> anyhow::Result<Vec<Stream>> {
        let key_values: Vec<KeyValue> = self.list_optional(wide).await?;
        let object_stores: Vec<ObjectStore> = self.list_optional(wide).await?;
        Ok(key_values.iter().map(as_stream).chain(object_stores.iter().map(as_stream)).collect())
    }

    pub(super) async fn bucket(&self, name: &str) -> anyhow::Result<Stream> {
        let buckets = self.buckets(Wide { all_namespaces: false }).await?;
        let found = buckets.into_iter().find(|bucket| bucket.metadata.name.as_deref() == Some(name));
        found.with_context(|| format!("there is no {name} in namespace {}", self.namespace))
    }

    /// Lists a kind whose CRD or RBAC an installation may lack.
    async fn list_optional<K>(&self, wide: Wide) -> anyhow::Result<Vec<K>>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        let client = self.client.clone();
        let api: Api<K> = if wide.all_namespaces { Api::all(client) } else { Api::namespaced(client, &self.namespace) };
        match api.list(&ListParams::default()).await {
            Ok(list) => Ok(list.items),
            Err(Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
            Err(Error::Api(status)) if status.code == 403 => {
                crate::print_stderr(&format!("warning: {}\n", status.message));
                Ok(Vec::new())
            }
            Err(error) => Err(anyhow::Error::from(error).context(format!("{} cannot be listed", K::plural(&())))),
        }
    }
}
