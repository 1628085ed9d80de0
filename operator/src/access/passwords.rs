//! Derives every password from one key per cluster, so that rendering the auth file reads no User's Secret.

use k8s_openapi::api::core::v1::Secret;
use kube_client::Api;
use kube_client::api::PostParams;
use ring::hmac;

use headwater_admin_client::auth_file;
use headwater_plan::access::Credentials;

use super::secrets::{Error, value};
use crate::observer::ClusterKey;
use crate::ownership::is_ours;
use crate::resources::GeneratedSecret;

const KEY_BYTES_MIN: usize = 32;

pub(super) struct Passwords(hmac::Key);

impl Passwords {
    /// Reads the cluster's key, or generates it.
    pub(super) async fn load(api: &Api<Secret>, cluster: &ClusterKey) -> Result<Self, Error> {
        let wanted = GeneratedSecret { name: format!("{}-password-key", cluster.name), key: "key" };
        let secret = match api.get_opt(&wanted.name).await? {
            Some(found) if is_ours(&found.metadata, &cluster.name) => found,
            Some(_) => return Err(Error::foreign(&wanted.name, "the StreamCluster")),
            None => api.create(&PostParams::default(), &wanted.generate(&cluster.namespace, &cluster.name)).await?,
        };
        match value(&secret, wanted.key) {
            Some(key) if key.len() >= KEY_BYTES_MIN => Ok(Self::new(key)),
            _ => Err(Error::Refused(format!("Secret {} needs a key of at least {KEY_BYTES_MIN} bytes", wanted.name))),
        }
    }

    fn new(key: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, key))
    }
}

impl Credentials for Passwords {
    fn password(&self, uid: &str, login: &str) -> String {
        let tag = hmac::sign(&self.0, format!("{uid}/{login}").as_bytes());
        tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn validate(&self, file: &str) -> Result<(), String> {
        auth_file::parse(file).map(drop).map_err(|why| why.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another derivation would lock out every application at an upgrade.
    #[test]
    fn the_derivation_is_fixed() {
        // printf uid/ann | openssl dgst -sha256 -hmac key
        let expected = "569a1005f45e75b87965b9e211a120007bf34a7b1cdafe24b083b0e1524fcff7";
        assert_eq!(Passwords::new(b"key").password("uid", "ann"), expected);
    }
}
