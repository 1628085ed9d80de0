//! `replace`: gives a pod that cannot run an empty volume on a live Kubernetes node.

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use headwater_plan::redundancy::ReplaceCheck;
use headwater_plan::replace::{Member, Trigger, decide};
use headwater_replace::survey;
use serde_json::json;

use crate::cli::Output;
use crate::nodes;
use crate::objects::Kubernetes;

#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    /// Pod name, such as headwater-2
    #[arg(value_name = "POD")]
    pod: String,
    /// Replace the pod even if a stream has no healthy quorum elsewhere, or if that cannot be checked
    #[arg(long)]
    accept_loss: bool,
    /// Run the checks, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
}

/// Returns what was done.
pub(crate) async fn run(kubernetes: &Kubernetes, args: &ReplaceArgs) -> anyhow::Result<String> {
    let (pod, namespace) = (&args.pod, &kubernetes.namespace);
    let (cluster, _) = pod.rsplit_once('-').with_context(|| format!("{pod} is not a pod name like headwater-2"))?;
    let spec = kubernetes.cluster(cluster).await?.spec;
    let scope = if spec.allowed_namespaces.is_empty() { format!("-n {namespace}") } else { "-A".to_owned() };
    ensure!(spec.external.is_none(), "StreamCluster {cluster} is external, so it has no pods");
    ensure!(!spec.is_stopped(), "StreamCluster {cluster} is stopped; set spec.stopped to false first");
    let found =
        Box::pin(survey(&kubernetes.client, namespace, cluster)).await.context("pods and volumes cannot be read")?;
    let member = found.members.iter().find(|member| member.name == *pod);
    let member = member.with_context(|| format!("StreamCluster {cluster} has no pod {pod}"))?;
    let target = found.targets.get(pod).with_context(|| format!("{pod} does not exist yet, or has no bound volume"))?;

    let check = check(kubernetes, cluster, pod, &found.members).await.map_err(|why| format!("{why:#}"));
    let decision = decide(member, &found.members, &check, Trigger::Command { accept_loss: args.accept_loss });
    if let Err(refusal) = &decision
        && !refusal.can_be_accepted()
    {
        bail!("{pod} is not replaced: {refusal}");
    }
    match &check {
        Ok(check) => check.at_risk.iter().for_each(|risk| crate::print_stderr(&format!("warning: {risk}\n"))),
        Err(why) => crate::print_stderr(&format!("warning: the catalog could not be checked: {why}\n")),
    }
    ensure!(
        decision.is_ok(),
        "{pod} is not replaced, because data could be lost. To replace it anyway, add --accept-loss"
    );
    let (volume, kept) = (target.volume(), target.kept());
    let at_risk = check.ok().map(|check| check.at_risk.iter().map(ToString::to_string).collect::<Vec<_>>());
    let result = json!({"pod": pod, "replaced": !args.dry_run, "keptVolume": volume, "atRisk": at_risk});
    if args.dry_run {
        return Ok(args.output.choose(format!("{pod} would be replaced, and {kept} kept\n"), &result));
    }
    target.replace(&kubernetes.client).await.context("the replacement did not finish, and can be repeated")?;
    Ok(args.output.choose(
        format!(
            "{pod} restarts with an empty volume; {kept} is kept\n\
         Follow its recovery with: kubectl headwater recovery --watch {scope}\n"
        ),
        &result,
    ))
}

/// Asks the other pods in turn. Those on dead Kubernetes nodes are skipped, because a port-forward to them hangs.
async fn check(kubernetes: &Kubernetes, cluster: &str, pod: &str, members: &[Member]) -> anyhow::Result<ReplaceCheck> {
    let (_, pods) = kubernetes.pods(cluster).await?;
    let client = nodes::reader(kubernetes, cluster, &pods).await?;
    let mut why = "no other pod is running".to_owned();
    for member in members.iter().filter(|member| member.name != pod && member.dead_since.is_none()) {
        let Some(other) = pods.iter().find(|pod| pod.metadata.name.as_ref() == Some(&member.name)) else { continue };
        let node = nodes::reach(kubernetes, other).await;
        let answer = match &node.url {
            Ok(url) => client.replace_check(url, pod).await.map_err(|error| error.to_string()),
            Err(error) => Err(format!("{error:#}")),
        };
        match answer {
            Ok(check) => return Ok(check),
            Err(error) => why = format!("{}: {error}", member.name),
        }
    }
    bail!(why)
}
