//! Reads from the nodes for `plan`, `rollout status` and `recovery --history`.

use anyhow::{Context as _, bail};
use futures::future::join_all;
use kube_client::ResourceExt as _;

use headwater_admin_client::{AdminClient, FailureClass};
use headwater_crds::StreamCluster;
use headwater_plan::{NodeAnswer, StreamView};

use crate::nodes::{self, Node};
use crate::objects::Kubernetes;
use crate::roll::now;

/// The way to each node of one cluster.
pub(crate) struct Connection {
    pub(crate) client: AdminClient,
    pub(crate) nodes: Vec<Node>,
}

impl Connection {
    /// # Errors
    /// If the user may not find the nodes, or lacks what they demand for reads.
    pub(crate) async fn open(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<Self> {
        let kubernetes = &kubernetes.within(&cluster.namespace().unwrap_or_default());
        let client = if cluster.spec.external.is_some() {
            // Most nodes answer reads without the token.
            nodes::admin(kubernetes, cluster).await.or_else(|_| AdminClient::new(None))?
        } else {
            let name = cluster.name_any();
            nodes::reader(kubernetes, &name, &kubernetes.pods(&name).await?.1).await?
        };
        Ok(Self { client, nodes: nodes::all(kubernetes, cluster).await? })
    }

    /// Every node's report, or why it has none.
    ///
    /// # Errors
    /// If no node answers.
    pub(crate) async fn answers(&self) -> anyhow::Result<Vec<NodeAnswer>> {
        let answers = join_all(self.nodes.iter().map(|node| self.ask(node))).await;
        let first = answers.first().context("the cluster has no pods")?;
        if let Err(why) = &first.report
            && answers.iter().all(|answer| answer.report.is_err())
        {
            bail!("{why}");
        }
        Ok(answers)
    }

    async fn ask(&self, node: &Node) -> NodeAnswer {
        let (url, report) = match &node.url {
            Ok(url) => (url.clone(), self.client.recovery(url).await.map_err(|error| error.to_string())),
            Err(why) => (String::new(), Err(format!("{why:#}"))),
        };
        NodeAnswer { name: node.name.clone(), url, pod: None, at: now(), report }
    }

    /// A stream's catalog entry, from the first node that can answer.
    pub(crate) async fn entry(&self, answers: &[NodeAnswer], account: &str, name: &str) -> StreamView {
        let mut why = String::new();
        for answer in answers.iter().filter(|answer| answer.report.is_ok()) {
            match self.client.stream(&answer.url, account, name).await {
                Ok(report) => return StreamView::Present(report.into()),
                Err(error) if error.class() == FailureClass::NotFound => return StreamView::Absent,
                Err(error) => why = error.to_string(),
            }
        }
        StreamView::Unknown { why }
    }
}
