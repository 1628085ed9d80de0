//! The one source of credentials that the command names.
//!
//! The library takes the first source that is fully configured, and otherwise asks the instance metadata service. So
//! it is given exactly one, and only after every setting of that one has been found.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};
use reqwest::Url;

use super::S3Options;
use super::client::http_url;
use super::failure::of_token_service;
use crate::{Error, Reason, Result};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const AGENT_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const AGENT_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const EVERY_HOST: &str = "*,0.0.0.0/0,::/0";
/// The agents of ECS and EKS, which run on the same host and have no TLS.
const AGENTS: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
];

/// Where the credentials for S3 come from. Each source reads AWS's usual environment variables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum S3Credentials {
    #[default]
    Static,
    /// STS exchanges a token for temporary keys.
    WebIdentity,
    /// The container credential service does.
    PodIdentity,
}

pub(super) enum Source {
    Static(AwsCredential),
    WebIdentity { role: String, session: String, token_file: String, sts: Option<Url> },
    PodIdentity { url: Url, token_file: String },
}

impl Source {
    /// `environment` returns an empty string for a variable that is not set.
    pub(super) fn new(options: &S3Options, environment: &dyn Fn(&str) -> String) -> Result<Self> {
        let optional = |name: &str| {
            let value = environment(name).trim().to_owned();
            if value.contains(char::is_control) {
                return Err(Reason::AccessDenied.error(format_args!("{name} contains a control character")));
            }
            Ok(Some(value).filter(|value| !value.is_empty()))
        };
        let advice = match options.credentials {
            S3Credentials::Static => "set it, or choose another source with --s3-credentials",
            S3Credentials::WebIdentity => "--s3-credentials web-identity needs it",
            S3Credentials::PodIdentity => "--s3-credentials pod-identity needs it",
        };
        let required = |name: &str| {
            optional(name)?.ok_or_else(|| Reason::AccessDenied.error(format_args!("{name} is not set; {advice}")))
        };
        if options.sts_endpoint.is_some() && options.credentials != S3Credentials::WebIdentity {
            return Err(Reason::Rejected.error("--s3-sts-endpoint needs --s3-credentials web-identity"));
        }
        if options.credentials != S3Credentials::Static && !environment(KEY_ID).is_empty() {
            tracing::warn!("{KEY_ID} is not used, because --s3-credentials names another source");
        }
        Ok(match options.credentials {
            S3Credentials::Static => Self::Static(AwsCredential {
                key_id: required(KEY_ID)?,
                secret_key: required("AWS_SECRET_ACCESS_KEY")?,
                token: optional("AWS_SESSION_TOKEN")?,
            }),
            S3Credentials::WebIdentity => Self::WebIdentity {
                role: required("AWS_ROLE_ARN")?,
                session: optional("AWS_ROLE_SESSION_NAME")?.unwrap_or_else(|| "headwater-backup".to_owned()),
                token_file: required(WEB_TOKEN_FILE)?,
                sts: options.sts_endpoint.as_deref().map(sts_url).transpose()?,
            },
            S3Credentials::PodIdentity => {
                Self::PodIdentity { url: agent_url(&required(AGENT_URL)?)?, token_file: required(AGENT_TOKEN_FILE)? }
            }
        })
    }

    /// `builder` configures a client for a token service, and is told whether that speaks plain HTTP.
    ///
    /// Temporary keys are renewed five minutes before they expire, and the token file is read again each time.
    pub(super) fn provider(
        self,
        builder: impl FnOnce(bool) -> Result<AmazonS3Builder>,
    ) -> Result<AwsCredentialProvider> {
        let (builder, service, settings) = match self {
            Self::Static(keys) => return Ok(Arc::new(StaticCredentialProvider::new(keys))),
            Self::WebIdentity { role, session, token_file, sts } => {
                read_token(WEB_TOKEN_FILE, &token_file)?;
                let builder = sts
                    .into_iter()
                    .fold(builder(false)?, |builder, url| builder.with_config(Key::StsEndpoint, url))
                    .with_config(Key::RoleArn, role)
                    .with_config(Key::RoleSessionName, session)
                    .with_config(Key::WebIdentityTokenFile, token_file);
                (builder, "STS", "AWS_ROLE_ARN, the role's trust policy, the token's audience and --s3-sts-endpoint")
            }
            Self::PodIdentity { url, token_file } => {
                if read_token(AGENT_TOKEN_FILE, &token_file)?.iter().any(u8::is_ascii_control) {
                    return Err(Reason::AccessDenied.error(format_args!(
                        "{AGENT_TOKEN_FILE} {token_file} contains a line break or another control character"
                    )));
                }
                let is_http = url.scheme() == "http";
                let mut builder = builder(is_http)?;
                if is_http {
                    // The library has no switch for `HTTP_PROXY`, but a proxy that applies to no host replaces it.
                    builder = builder.with_proxy_url(url.as_str()).with_proxy_excludes(EVERY_HOST);
                }
                let builder = builder
                    .with_config(Key::ContainerCredentialsFullUri, url)
                    .with_config(Key::ContainerAuthorizationTokenFile, token_file);
                let settings = "the service account's pod identity association, and AWS_CONTAINER_CREDENTIALS_FULL_URI";
                (builder, "the container credential service", settings)
            }
        };
        Ok(Arc::new(TokenService { inner: Arc::clone(builder.build()?.credentials()), service, settings }))
    }
}

fn sts_url(text: &str) -> Result<Url> {
    http_url(text)
        .filter(|url| url.scheme() == "https")
        .ok_or_else(|| Reason::Rejected.error("--s3-sts-endpoint must be an https:// URL without a login"))
}

/// The token must not cross a network in the clear.
fn agent_url(text: &str) -> Result<Url> {
    let is_local = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || AGENTS.contains(&address),
        Err(_) => host == "localhost",
    };
    http_url(text).filter(|url| url.scheme() == "https" || url.host_str().is_some_and(is_local)).ok_or_else(|| {
        Reason::Rejected.error(format_args!(
            "{AGENT_URL} must be an https:// URL, or an http:// URL of this host or of the EKS or ECS agent"
        ))
    })
}

fn read_token(variable: &str, file: &str) -> Result<Vec<u8>> {
    match headwater_admin_client::files::read(Path::new(file)) {
        Ok(token) if token.is_empty() => Err(Reason::AccessDenied.error(format_args!("{variable} {file} is empty"))),
        Ok(token) => Ok(token),
        Err(error) => Err(Reason::AccessDenied.error(format_args!("{variable} {file}: {error}"))),
    }
}

/// Replaces the library's errors, which do not say that the token service failed, and can quote its response.
#[derive(Debug)]
struct TokenService {
    inner: AwsCredentialProvider,
    service: &'static str,
    /// What to check if it rejects the token.
    settings: &'static str,
}

#[async_trait]
impl CredentialProvider for TokenService {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        // The library panics on a key that is not valid in a header.
        let is_valid = |text: &String| !text.contains(char::is_control);
        let error: Error = match self.inner.get_credential().await {
            Ok(keys) if is_valid(&keys.key_id) && keys.token.iter().all(is_valid) => return Ok(keys),
            Ok(_) => Reason::AccessDenied.error("they contain a control character"),
            Err(error) => of_token_service(&error, self.settings),
        };
        let error = error.about(format_args!("cannot get credentials from {}", self.service));
        Err(object_store::Error::Generic { store: "S3", source: Box::new(error) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only reads settings, and builds no client.
    fn source(credentials: S3Credentials, unset: &str) -> Result<Source> {
        let options = S3Options { credentials, ..S3Options::default() };
        Source::new(&options, &|name| if name == unset { String::new() } else { "http://127.0.0.1:1".to_owned() })
    }

    #[test]
    fn a_missing_variable_is_named_although_other_sources_are_set() {
        for (credentials, variables) in [
            (S3Credentials::Static, [KEY_ID, "AWS_SECRET_ACCESS_KEY"]),
            (S3Credentials::WebIdentity, ["AWS_ROLE_ARN", WEB_TOKEN_FILE]),
            (S3Credentials::PodIdentity, [AGENT_URL, AGENT_TOKEN_FILE]),
        ] {
            assert!(source(credentials, "").is_ok());
            for variable in variables {
                let error = source(credentials, variable).err().unwrap();
                assert_eq!(error.reason, Reason::AccessDenied);
                assert!(error.message.starts_with(&format!("{variable} is not set")), "{error}");
            }
        }
    }

    #[test]
    fn a_token_is_sent_in_the_clear_only_within_the_host() {
        for url in ["http://127.0.0.1:1/v1", "http://[::1]/v1", "http://localhost/v1", "https://agent.invalid/v1"] {
            assert!(agent_url(url).is_ok(), "{url}");
        }
        for url in ["http://agent.invalid/v1", "http://192.0.2.1/v1", "https://a:b@agent.invalid", "agent"] {
            assert!(agent_url(url).is_err(), "{url}");
        }
        assert!(sts_url("http://127.0.0.1:1").is_err());
    }
}
