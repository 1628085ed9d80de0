//! Connects to the nodes' admin API, for commands that need more than the objects' status.
//!
//! A pod's admin port is reached with `kubectl port-forward`, which needs no route to it and passes its NetworkPolicy.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube_client::{Api, ResourceExt as _};

use headwater_admin_client::{AdminClient, FailureClass, ServerIdentity};
use headwater_crds::StreamCluster;
use headwater_plan::cluster::names;
use headwater_plan::cluster::security::AdminAccess;
use headwater_plan::wire::FenceRequest;

use crate::objects::Kubernetes;

/// Admin port of the pods of a managed cluster.
const ADMIN_PORT: u16 = 8222;
/// The fence holder's name. Every command uses the same one, so it need not wait for the previous command's fence to
/// expire.
const HOLDER: &str = "kubectl-headwater";
/// The TTL of the fence (ms). One change takes less.
const FENCE_TTL_MS: u64 = 10_000;
/// How long to wait for another holder's fence. The operator keeps its own for 15 s after a change.
const FENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `kubectl port-forward` may take to start. It hangs on a dead Kubernetes node.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);

/// One node, and how to reach it.
pub(crate) struct Node {
    /// Its name, or its URL in an external cluster.
    pub(crate) name: String,
    /// The URL of its admin API, or why it cannot be reached.
    pub(crate) url: anyhow::Result<String>,
    _forward: Option<Forward>,
}

/// A `kubectl port-forward` process, which is killed on drop.
struct Forward(Child);

impl Drop for Forward {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Every node of a cluster.
pub(crate) async fn all(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<Vec<Node>> {
    if let Some(external) = &cluster.spec.external {
        let node = |url: &String| Node { name: url.clone(), url: Ok(url.clone()), _forward: None };
        return Ok(external.admin_urls.iter().map(node).collect());
    }
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    let (_, pods) = kubernetes.pods(name).await?;
    Ok(join_all(pods.iter().map(|pod| reach(kubernetes, pod))).await)
}

pub(crate) async fn reach(kubernetes: &Kubernetes, pod: &Pod) -> Node {
    let (name, scheme) = (pod.name_any(), AdminAccess::of(&pod.metadata).scheme());
    let mut command = Command::new("kubectl");
    command.args(&kubernetes.kubectl_flags);
    command.args(["--namespace", &kubernetes.namespace, "port-forward", "--address", "127.0.0.1"]);
    command.args([format!("pod/{name}"), format!(":{ADMIN_PORT}")]);
    let opened = tokio::time::timeout(FORWARD_TIMEOUT, open(command)).await;
    match opened
        .unwrap_or_else(|_| Err(anyhow!("kubectl port-forward does not answer; check the pod's Kubernetes node")))
    {
        Ok((forward, port)) => Node { name, url: Ok(format!("{scheme}://127.0.0.1:{port}")), _forward: Some(forward) },
        Err(why) => Node { name, url: Err(why), _forward: None },
    }
}

/// Dropping the future kills the process, which also ends the thread that waits for its output.
async fn open(mut command: Command) -> anyhow::Result<(Forward, u16)> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut forward = Forward(child.context("kubectl cannot be started")?);
    let (mut out, mut errors) = forward.0.stdout.take().zip(forward.0.stderr.take()).context("kubectl has no pipes")?;
    let read = tokio::task::spawn_blocking(move || {
        let (mut line, mut why) = (String::new(), String::new());
        BufReader::new(&mut out).read_line(&mut line)?;
        if forwarded(&line).is_none() {
            errors.read_to_string(&mut why)?;
        }
        std::io::Result::Ok((line, why, out, errors))
    });
    let (line, why, out, errors) = read.await??;
    // Keep the pipes open, because kubectl exits when it cannot write.
    (forward.0.stdout, forward.0.stderr) = (Some(out), Some(errors));
    if let Some(port) = forwarded(&line) {
        return Ok((forward, port));
    }
    bail!("kubectl port-forward: {}; check that the pod runs and that you may create pods/portforward", why.trim())
}

/// The local port in `Forwarding from 127.0.0.1:40123 -> 8222`.
fn forwarded(line: &str) -> Option<u16> {
    line.strip_prefix("Forwarding from 127.0.0.1:")?.split(' ').next()?.parse().ok()
}

/// The client for changes, with the cluster's token.
pub(crate) async fn admin(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<AdminClient> {
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    let token = match &cluster.spec.external {
        None => return client(kubernetes, name, &kubernetes.pods(name).await?.1, true).await,
        Some(external) => match &external.admin_token_secret_ref {
            Some(reference) => Some(kubernetes.admin_token(&reference.name, reference.key()).await?),
            None => None,
        },
    };
    Ok(AdminClient::new(token)?)
}

/// The client for reads from a managed cluster. It needs access to the token's Secret only if a pod demands the token.
pub(crate) async fn reader(kubernetes: &Kubernetes, cluster: &str, pods: &[Pod]) -> anyhow::Result<AdminClient> {
    client(kubernetes, cluster, pods, pods.iter().any(|pod| AdminAccess::of(&pod.metadata).reads_need_token)).await
}

async fn client(
    kubernetes: &Kubernetes,
    cluster: &str,
    pods: &[Pod],
    needs_token: bool,
) -> anyhow::Result<AdminClient> {
    let token = match needs_token {
        true => Some(kubernetes.admin_token(&format!("{cluster}-admin"), "token").await?),
        false => None,
    };
    if !pods.iter().any(|pod| AdminAccess::of(&pod.metadata).is_https) {
        return Ok(AdminClient::new(token)?);
    }
    let name = names::admin_ca(cluster);
    let api: Api<ConfigMap> = Api::namespaced(kubernetes.client.clone(), &kubernetes.namespace);
    let found = api.get(&name).await.with_context(|| format!("ConfigMap {name} with the nodes' CA cannot be read"))?;
    let bundle = found.data.unwrap_or_default().remove("ca.crt").unwrap_or_default();
    let identity = ServerIdentity::new(&bundle, &names::admin_tls_name(&kubernetes.namespace, cluster))
        .map_err(|why| anyhow!("ca.crt of ConfigMap {name}: {why}"))?;
    Ok(AdminClient::verifying(identity)?.with_token(token))
}

/// Makes one change under the cluster's fence, with the fencing token that the change must carry. The fence is released
/// whatever the outcome, so that the operator need not wait for it to expire.
pub(crate) async fn fenced<T>(
    client: &AdminClient,
    url: &str,
    change: impl AsyncFnOnce(u64) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let result = change(fence(client, url).await?).await;
    let _expires_anyway = client.fence(url, &FenceRequest { holder: HOLDER.to_owned(), ttl_ms: 0 }).await;
    result
}

async fn fence(client: &AdminClient, url: &str) -> anyhow::Result<u64> {
    let ask = FenceRequest { holder: HOLDER.to_owned(), ttl_ms: FENCE_TTL_MS };
    let give_up = Instant::now() + FENCE_TIMEOUT;
    loop {
        match client.fence(url, &ask).await {
            Ok(fence) => return Ok(fence.number),
            Err(why) if why.class() == FailureClass::Transient && Instant::now() < give_up => {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Err(why) => return Err(why).context("cannot acquire the fence for this change"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_read_from_what_kubectl_says() {
        assert_eq!(forwarded("Forwarding from 127.0.0.1:40123 -> 8222\n"), Some(40_123));
        assert_eq!(forwarded("error: pod not found"), None);
    }

    #[tokio::test]
    async fn a_failed_port_forward_says_why() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo 'no such pod' >&2; exit 1"]);
        let error = open(command).await.err().unwrap().to_string();
        assert_eq!(
            error,
            "kubectl port-forward: no such pod; check that the pod runs and that you may create pods/portforward"
        );
    }
}
