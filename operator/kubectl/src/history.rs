//! `recovery --history`: the recoveries that the nodes remember of one stream. Status holds only the last of each.

use anyhow::{Context as _, anyhow, ensure};
use headwater_crds::Stream;
use headwater_plan::wire::replay::HistoryReport;
use serde_json::json;

use crate::cli::Output;
use crate::objects::{ClusterKey, Kubernetes, account};
use crate::reports::Connection;

pub(crate) async fn run(kubernetes: &Kubernetes, stream: &Stream, output: Output) -> anyhow::Result<String> {
    let object = stream.metadata.name.as_deref().unwrap_or_default();
    let name = stream.status.as_ref().and_then(|status| status.name.as_deref());
    let name = name.with_context(|| format!("{object} has no status yet; see `kubectl headwater why-blocked`"))?;
    let account = account(stream);
    let kubernetes = &kubernetes.within(&ClusterKey::of(&stream.metadata, &stream.spec.cluster_ref).namespace);
    let cluster = kubernetes.cluster(&stream.spec.cluster_ref.name).await?;
    let Connection { client, nodes } = Connection::open(kubernetes, &cluster).await?;
    let mut answers: Vec<(String, anyhow::Result<HistoryReport>)> = Vec::new();
    for node in &nodes {
        let report = match &node.url {
            Ok(url) => client.recovery_history(url, Some((account, name))).await.map_err(Into::into),
            Err(why) => Err(anyhow!("{why:#}")),
        };
        answers.push((node.name.clone(), report));
    }
    let (mut text, mut items) = (String::new(), Vec::new());
    for (node, answer) in &answers {
        match answer {
            Ok(HistoryReport { node, replicas }) => {
                let recoveries: Vec<_> = replicas.iter().flat_map(|replica| &replica.history.recoveries).collect();
                for recovery in &recoveries {
                    text.push_str(&format!("{object}: {node} {recovery}\n"));
                }
                items.push(json!({"node": node, "recoveries": recoveries}));
            }
            Err(why) => {
                text.push_str(&format!("{object}: {node} sent no history: {why}\n"));
                items.push(json!({"node": node, "error": why.to_string()}));
            }
        }
    }
    ensure!(answers.iter().any(|(_, answer)| answer.is_ok()), "no node sent its history\n{}", text.trim_end());
    if text.is_empty() {
        text = format!("{object}: no replica has had a recovery\n");
    }
    Ok(output.choose(text, &json!({"items": items})))
}
