//! Reads this node's replicas. It sends no Raft message, so sleeping groups stay asleep.

use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Broker;
use headwater_core::ids::StreamId;
use headwater_core::memory::Reading;
use headwater_replica::Replica;

use super::held::Held;
use super::lag::LagCache;
use super::recoveries;
use super::sample::{Details, ReplicaSample, Summary, Traffic, Usage};
use crate::admin::node::memory;
use crate::admin::node::memory_holders::holders;
use crate::admin::node::recovery::Reporter;
use crate::meta::nodes::Nodes;
use crate::runtime::{TimeSlice, blocking, shared};
use crate::shard::{Handles, LocalStreams};
use crate::store::memory::Memory;
use crate::store::space::Space;

/// Covers a heartbeat interval and a leadership transfer. A group that has had no leader for longer is unavailable.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(2);

fn is_recent(leader_heard: Option<Duration>) -> bool {
    leader_heard.is_some_and(|ago| ago < LEADER_SILENCE_MAX)
}

pub(crate) struct Sampler {
    space: Arc<Space>,
    memory: Arc<Memory>,
    broker: Broker,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    reporter: Arc<Reporter>,
    lag: Arc<LagCache>,
}

impl Sampler {
    pub(crate) fn new(handles: &Handles, reporter: &Arc<Reporter>) -> Arc<Self> {
        let Handles { space, memory, broker, nodes, streams, .. } = handles;
        shared!(Self { space, memory, broker, nodes, streams, reporter, lag: LagCache::new(streams) })
    }

    pub(super) async fn summary(&self) -> Summary {
        let leaders: Vec<Replica> = self.streams.replicas().all().into_iter().filter(Replica::leads).collect();
        self.lag.retain(&leaders);
        self.lag.refresh(leaders).await;
        let (mut replicas, mut records, mut bytes) = (Vec::new(), Vec::new(), 0);
        let summarize = |sample: ReplicaSample| {
            replicas.push(sample.brief());
            records.extend(sample.details.last_recovery);
            bytes += sample.details.contents.map_or(0, |contents| contents.bytes);
        };
        self.visit(&self.streams.replicas().known(), summarize).await;
        Summary { replicas, recoveries: blocking(|| recoveries::merge(records)).await, stored_bytes: Some(bytes) }
    }

    pub(super) async fn details(&self, streams: &[u64]) -> Details {
        let streams: Vec<StreamId> = streams.iter().copied().map(StreamId::new).collect();
        let leaders = streams.iter().filter_map(|id| self.streams.replicas().get(*id)).filter(Replica::leads).collect();
        self.lag.refresh(leaders).await;
        let mut replicas = Vec::new();
        self.visit(&streams, |sample| replicas.push(sample)).await;
        Details { usage: self.usage().await, replicas }
    }

    /// Samples the catalog and those of the streams that have a replica here.
    async fn visit(&self, streams: &[StreamId], mut visit: impl FnMut(ReplicaSample)) {
        let (details, heard_leader) = (self.reporter.meta_details(), is_recent(self.reporter.meta_leader_heard()));
        visit(ReplicaSample { details, heard_leader, ..self.reporter.meta_report().into() });
        let (unopened, mut slice) = (self.streams.replicas().unopened(), TimeSlice::start());
        for id in streams {
            if let Some(replica) = self.streams.replicas().get(*id) {
                visit(self.sample(&replica));
            } else if let Ok(at) = unopened.binary_search_by_key(id, |(id, _)| *id)
                && let Some(report) = self.reporter.unopened_report(*id, unopened[at].1.clone())
            {
                visit(report.into());
            }
            slice.yield_if_spent().await;
        }
    }

    fn sample(&self, replica: &Replica) -> ReplicaSample {
        ReplicaSample {
            report: replica.report(),
            details: self.reporter.replica_details(replica),
            is_asleep: replica.is_asleep(),
            heard_leader: is_recent(replica.raft().and_then(|raft| raft.leader_heard())),
            last_seq: Some(replica.read(|view| view.state.last_seq().get())),
            lag: self.lag.get(replica.spec().stream).filter(|_| replica.leads()),
            held: Held::of(&replica.dead_letter_status()),
        }
    }

    async fn usage(&self) -> Usage {
        let holders = holders(self.memory.budget(), &self.broker, &self.streams).await;
        let stats = self.broker.stats();
        Usage {
            space: self.space.status(),
            capacity_bytes: self.space.capacity(),
            memory: Some(memory::describe(Reading::of(self.memory.budget()))),
            memory_holders: holders.into_iter().map(|(holder, bytes)| (holder.to_owned(), bytes)).collect(),
            traffic: Some(Traffic {
                uptime_seconds: self.nodes.uptime().as_secs_f64(),
                connections: stats.connections,
                in_msgs: stats.in_msgs,
                in_bytes: stats.in_bytes,
                out_msgs: stats.out_msgs,
                out_bytes: stats.out_bytes,
            }),
        }
    }
}
