//! Polls the nodes of the clusters whose streams are changing, if the user can reach them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::{self, LocalBoxStream, SelectAll};

use headwater_plan::NodeAnswer;
use headwater_plan::wire::Durability;

use crate::objects::{ClusterKey, Kubernetes};
use crate::reports::Connection;

const POLL: Duration = Duration::from_secs(1);
/// The pause after no node has answered.
const RETRY: Duration = Duration::from_secs(30);
/// A restarted pod needs a new port-forward, so a connection that lacks a node is replaced at this age.
const RECONNECT: Duration = Duration::from_secs(10);

/// What one node reports: the durability in effect on each of its replicas, by account and stream.
pub(super) type Replicas = HashMap<(String, String), Durability>;
/// By cluster and node. A node that does not answer is absent.
pub(super) type Reports = BTreeMap<ClusterKey, BTreeMap<String, Replicas>>;

pub(super) struct Live {
    kubernetes: Kubernetes,
    polls: SelectAll<LocalBoxStream<'static, (ClusterKey, anyhow::Result<Vec<NodeAnswer>>)>>,
    reports: Reports,
    explained: BTreeSet<ClusterKey>,
}

impl Live {
    pub(super) fn new(kubernetes: &Kubernetes) -> Self {
        let (polls, reports, explained) = (SelectAll::new(), Reports::new(), BTreeSet::new());
        Self { kubernetes: kubernetes.clone(), polls, reports, explained }
    }

    pub(super) fn reports(&self) -> &Reports {
        &self.reports
    }

    /// Starts to poll those of these clusters that are not polled yet.
    pub(super) fn follow(&mut self, clusters: &BTreeSet<ClusterKey>) {
        for key in clusters {
            if self.reports.contains_key(key) {
                continue;
            }
            self.reports.insert(key.clone(), BTreeMap::new());
            let kubernetes = self.kubernetes.within(&key.namespace);
            let poller = Poller { kubernetes, key: key.clone(), connection: None, pause: Duration::ZERO };
            let polls = stream::unfold(poller, |mut poller| async move {
                let answers = Box::pin(poller.poll()).await;
                Some(((poller.key.clone(), answers), poller))
            });
            self.polls.push(polls.boxed_local());
        }
    }

    /// Takes in the next poll.
    pub(super) async fn advance(&mut self) {
        let Some((key, answers)) = self.polls.next().await else { return std::future::pending().await };
        let answers = answers.unwrap_or_else(|why| {
            if self.explained.insert(key.clone()) {
                let (name, why) = (&key.name, crate::error_text(&why));
                crate::print_stderr(&format!(
                    "note: the progress of the pods of {name} comes from statuses, and may lag: {why}\n"
                ));
            }
            Vec::new()
        });
        let reports = answers.into_iter().filter_map(|answer| answer.report.ok()).map(|report| {
            let replicas = report.groups.into_iter().map(|group| ((group.account, group.stream), group.effective));
            (report.node, replicas.collect())
        });
        self.reports.insert(key, reports.collect());
    }
}

struct Poller {
    kubernetes: Kubernetes,
    key: ClusterKey,
    connection: Option<(Instant, Connection)>,
    pause: Duration,
}

impl Poller {
    async fn poll(&mut self) -> anyhow::Result<Vec<NodeAnswer>> {
        tokio::time::sleep(std::mem::replace(&mut self.pause, RETRY)).await;
        let (opened, connection) = match self.connection.take() {
            Some(kept) => kept,
            None => {
                let cluster = self.kubernetes.cluster(&self.key.name).await?;
                (Instant::now(), Connection::open(&self.kubernetes, &cluster).await?)
            }
        };
        let answers = connection.answers().await?;
        if opened.elapsed() < RECONNECT || answers.iter().all(|answer| answer.report.is_ok()) {
            self.connection = Some((opened, connection));
        }
        self.pause = POLL;
        Ok(answers)
    }
}
