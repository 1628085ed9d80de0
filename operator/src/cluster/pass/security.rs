//! Reads what the security plan needs, and keeps the certificates' Secret current.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use kube_client::api::PostParams;
use kube_client::{Api, ResourceExt as _};
use tracing::info;

use headwater_crds::ClusterReason;
use headwater_crds::cluster::{CertificateStatus, SecurityStatus};
use headwater_plan::cluster::Problem;
use headwater_plan::cluster::rotation::{Nodes, Port, RotationStep};
use headwater_plan::cluster::security::{self, Origin, SecurityPlan};

use super::Pass;
use crate::certificates::{self, BUNDLE, CHAIN, Data, Files, Source, Subject, key, secret_name, text};
use crate::clock::now;
use crate::cluster::apply::{apply, named_secret};
use crate::kubernetes::writes::{code, error_message};
use crate::ownership::{conflict, find, is_ours};
use crate::resources::retained_metadata;

/// The names in the status of the certificates for clients, which the operator does not maintain.
const FOR_CLIENTS: [&str; 2] = ["client", "websocket"];

/// The state of the certificates that the operator maintains.
#[derive(Clone, Default)]
pub(super) struct Certificates {
    status: Vec<CertificateStatus>,
    /// Why they do not match the spec.
    pub(super) problem: Option<Problem>,
}

impl Pass<'_> {
    fn secrets(&self) -> Api<Secret> {
        Api::namespaced(self.context.client.clone(), &self.namespace)
    }

    pub(super) async fn plan_security(
        &self,
        set: Option<&StatefulSet>,
        pods: &[Pod],
    ) -> kube_client::Result<SecurityPlan> {
        let origin = match set {
            Some(set) => Origin::Running(set),
            None if self.has_volumes().await? => {
                let data = named_secret(&self.secrets(), "security", &secret_name(&self.name)).await?;
                Origin::Retained { had_peer_tls: data.is_ok_and(|data| data.contains_key(&key(Port::Peer, CHAIN))) }
            }
            None => Origin::New,
        };
        Ok(security::plan(self.cluster, origin, pods))
    }

    /// By name, because PVCs that were restored from a backup may have no labels.
    async fn has_volumes(&self) -> kube_client::Result<bool> {
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.context.client.clone(), &self.namespace);
        for ordinal in 0..self.cluster.spec.replicas() {
            let found = find(&api, &format!("data-{}-{ordinal}", self.name)).await?;
            if found.is_some_and(|pvc| pvc.metadata.deletion_timestamp.is_none()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes the next step for each port. Without `nodes`, only steps that do not wait for them.
    pub(super) async fn maintain_certificates(&self, nodes: Option<Nodes<'_>>) -> kube_client::Result<Certificates> {
        let published = self.cluster.status.iter().flat_map(|status| &status.security);
        let published = published.flat_map(|status| &status.certificates);
        let status: Vec<_> = published.filter(|each| !FOR_CLIENTS.contains(&each.name.as_str())).cloned().collect();
        let is_needed = self.security.needs_peer_certificate || self.security.needs_admin_certificate;
        if !is_needed && status.is_empty() {
            // A cluster without TLS needs no RBAC for the Secret.
            return Ok(Certificates::default());
        }
        match Box::pin(self.update_certificates(nodes)).await {
            Err(error) if matches!(code(&error), Some(400 | 403 | 422)) => {
                let why = format!(
                    "security: the operator must get, create and update Secret {}; see rbac.secretNames in its chart: {}",
                    secret_name(&self.name),
                    error_message(&error)
                );
                Ok(Certificates { status, problem: is_needed.then(|| Problem::new(ClusterReason::Refused, why)) })
            }
            otherwise => otherwise,
        }
    }

    async fn update_certificates(&self, nodes: Option<Nodes<'_>>) -> kube_client::Result<Certificates> {
        let (api, name) = (self.secrets(), secret_name(&self.name));
        let mut secret = api.get_opt(&name).await?.unwrap_or_else(|| Secret {
            metadata: retained_metadata(&self.namespace, &self.name, &name),
            ..Secret::default()
        });
        if !is_ours(&secret.metadata, &self.name) {
            return Ok(Certificates { status: Vec::new(), problem: Some(conflict("Secret", &name)) });
        }
        let stored = secret.data.take().unwrap_or_default();
        let (mut data, mut outcome, mut steps) = (stored.clone(), Certificates::default(), Vec::new());
        let SecurityPlan { needs_peer_certificate, needs_admin_certificate, .. } = self.security;
        for (port, is_needed) in [(Port::Peer, needs_peer_certificate), (Port::Admin, needs_admin_certificate)] {
            if !is_needed {
                certificates::remove(&mut data, port);
                continue;
            }
            let step = self.advance(&mut data, port, nodes).await?.unwrap_or_else(|problem| {
                outcome.problem.get_or_insert(problem);
                RotationStep::Keep
            });
            outcome.status.extend(certificates::status(&data, port, &step));
            steps.push((port, step));
        }
        if !self.context.tenure.holds() {
            return Ok(outcome);
        }
        let bundle = text(&data, &key(Port::Admin, BUNDLE));
        if data != stored {
            secret.data = Some(data);
            // Either fails if another process has written since the read.
            match secret.metadata.resource_version {
                Some(_) => api.replace(&name, &PostParams::default(), &secret).await?,
                None => api.create(&PostParams::default(), &secret).await?,
            };
            info!(namespace = self.namespace, secret = name, ?steps, "certificates updated");
        }
        if !bundle.is_empty() {
            outcome.problem = outcome.problem.or(self.publish_admin_ca(&bundle).await?);
        }
        Ok(outcome)
    }

    async fn advance(
        &self,
        data: &mut Data,
        port: Port,
        nodes: Option<Nodes<'_>>,
    ) -> kube_client::Result<Result<RotationStep, Problem>> {
        let settings = self.cluster.spec.security();
        let (field, tls) = match port {
            Port::Peer => ("security.peerTLS", &settings.peer_tls),
            Port::Admin => ("security.adminTLS", &settings.admin_tls),
        };
        let subject = Subject { namespace: &self.namespace, cluster: &self.name, port };
        let invalid = |why: String| Problem::new(ClusterReason::SecretInvalid, why);
        let source = match tls.as_ref().and_then(|tls| tls.secret_name.as_deref()) {
            None => Ok(Source::Issued { duration_ms: settings.certificate_duration_ms() }),
            Some(name) => named_secret(&self.secrets(), field, name).await?.and_then(|given| {
                Files::provided(&given, subject, now()).map(Source::Provided).map_err(|why| {
                    invalid(format!("{field}.secretName: Secret {}/{name} is invalid: {why}", self.namespace))
                })
            }),
        };
        Ok(source.and_then(|source| {
            certificates::advance(data, subject, &source, nodes, now())
                .map_err(|why| invalid(format!("{field}: no certificate can be issued: {why}")))
        }))
    }

    async fn publish_admin_ca(&self, bundle: &str) -> kube_client::Result<Option<Problem>> {
        let manifest = self.current_blueprint(None).admin_ca(bundle);
        let api: Api<ConfigMap> = Api::namespaced(self.context.client.clone(), &self.namespace);
        // An orphan is applied again, to adopt it.
        let is_owned = |found: &ConfigMap| found.owner_references().iter().any(|owner| owner.uid == self.uid);
        let published = find(&api, &manifest.name).await?.filter(is_owned);
        let published = published.and_then(|found| found.data?.remove("ca.crt"));
        if published.as_deref() == Some(bundle) {
            return Ok(None);
        }
        Ok(apply(&self.context.client, &self.namespace, &manifest).await?.err())
    }

    /// Continues a rotation that waits for the nodes, now that they have answered.
    pub(super) async fn resume_rotation(&self, nodes: Nodes<'_>) -> kube_client::Result<Certificates> {
        // No pods may also mean that they could not be listed.
        if nodes.pods.is_empty() || self.certificates.status.iter().all(|each| each.rotation.is_none()) {
            return Ok(self.certificates.clone());
        }
        self.maintain_certificates(Some(nodes)).await
    }

    pub(super) async fn security_status(
        &self,
        nodes: Nodes<'_>,
        own: Certificates,
    ) -> kube_client::Result<SecurityStatus> {
        let mut certificates = own.status;
        let spec = &self.cluster.spec;
        let websocket = spec.enabled_websocket().and_then(|websocket| websocket.tls.as_ref()?.secret_name.as_ref());
        for (name, secret) in FOR_CLIENTS.into_iter().zip([spec.tls.as_ref().map(|tls| &tls.secret_name), websocket]) {
            if let Some(secret) = secret
                && let Ok(data) = named_secret(&self.secrets(), "tls", secret).await?
            {
                certificates.extend(certificates::chain_status(name, &text(&data, "tls.crt")));
            }
        }
        let peer_tls = nodes.pods.iter().map(|pod| security::peer_mode(&pod.metadata)).min();
        Ok(SecurityStatus { peer_tls, certificates })
    }
}
