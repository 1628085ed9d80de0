//! Builds and caches the body of `GET /ui/api/view`. `ui/types.d.ts` describes the same JSON.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use headwater_admin::wire::NodeReport;
use headwater_core::ids::NodeId;
use headwater_host::clock;
use serde::Serialize;
use tokio::sync::Mutex;

use super::gather::{Gatherer, NoSample};
use super::recoveries::Recovery;
use super::row::{Planning, Row};
use super::sample::{Details, Usage};
use super::sampler::Sampler;
use super::selection::{Paging, Selection};
use super::status::{Group, Status};
use super::survey::Survey;
use crate::admin::cluster::nodes::NodeAdmin;
use crate::admin::http::relay::AdminRelay;
use crate::admin::streams::catalog::stream_report;
use crate::admin::streams::planner;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;
use crate::shard::Handles;

/// Viewers of the same page share one response for this long. A browser asks once a second.
const PAGE_LIFETIME: Duration = Duration::from_millis(900);
const PAGES_MAX: usize = 16;

pub(crate) struct Console {
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    node_admin: Arc<NodeAdmin>,
    gatherer: Gatherer,
    /// Locked for a whole request, so that any number of viewers cause one gathering at a time.
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    survey: Option<Survey>,
    pages: VecDeque<(Selection, Instant, Bytes)>,
}

#[derive(Serialize)]
struct View<'a> {
    served_by: &'a str,
    now_ms: u64,
    survey_seconds: f64,
    counts: BTreeMap<Status, usize>,
    nodes: Vec<NodeView<'a>>,
    catalog: Row<'a>,
    streams: Vec<Row<'a>>,
    paging: Paging,
}

#[derive(Serialize)]
struct NodeView<'a> {
    #[serde(flatten)]
    node: &'a NodeReport,
    #[serde(flatten)]
    usage: Usage,
    error: Option<String>,
    leaders: usize,
    stored_bytes: Option<u64>,
    recoveries: &'a [Recovery],
}

impl Console {
    pub(crate) fn new(
        handles: &Handles,
        node_admin: &Arc<NodeAdmin>,
        sampler: &Arc<Sampler>,
        relay: &Arc<AdminRelay>,
    ) -> Arc<Self> {
        let Handles { meta, nodes, .. } = handles.clone();
        Arc::new(Self {
            meta,
            nodes,
            node_admin: Arc::clone(node_admin),
            gatherer: Gatherer { own: handles.nodes.own_id(), sampler: Arc::clone(sampler), relay: Arc::clone(relay) },
            cache: Mutex::default(),
        })
    }

    pub(super) async fn view(self: Arc<Self>, selection: Selection) -> Bytes {
        let mut cache = self.cache.lock().await;
        cache.pages.retain(|(_, at, _)| at.elapsed() < PAGE_LIFETIME);
        if let Some((_, _, body)) = cache.pages.iter().find(|(cached, _, _)| *cached == selection) {
            return body.clone();
        }
        let survey = match cache.survey.take() {
            Some(survey) if survey.is_current(|node| self.nodes.is_up(NodeId::new(node))) => survey,
            previous => self.survey(previous).await,
        };
        let wanted = selection.clone();
        let ((page, paging), mut survey) = blocking(move || (wanted.apply(&survey.streams), survey)).await;
        let mut groups = vec![Group::of_catalog(survey.nodes.iter().map(|each| &each.node))];
        groups.extend(page.iter().map(|at| survey.streams[*at].group.clone()));
        let asked: Vec<_> = survey.nodes.iter().map(|node| self.gatherer.details(node, &groups)).collect();
        let (details, console) = (join_all(asked).await, Arc::clone(&self));
        let (body, survey) = blocking(move || (console.render(&mut survey, &page, paging, details), survey)).await;
        cache.survey = Some(survey);
        cache.pages.push_front((selection, Instant::now(), body.clone()));
        cache.pages.truncate(PAGES_MAX);
        body
    }

    async fn survey(&self, previous: Option<Survey>) -> Survey {
        let groups = self.meta.scan_streams(|_, entry| Some(Group::of_stream(entry))).await;
        let asked: Vec<_> =
            self.node_admin.reports().await.into_iter().map(|node| self.gatherer.summary(node)).collect();
        let (started, nodes) = (Instant::now(), join_all(asked).await);
        blocking(move || Survey::new(started, nodes, groups, previous.as_ref())).await
    }

    /// Also updates the survey's entries of this page, so that the totals agree with the rows.
    fn render(
        &self,
        survey: &mut Survey,
        page: &[usize],
        paging: Paging,
        details: Vec<Result<Details, NoSample>>,
    ) -> Bytes {
        let answers: Vec<_> = survey.nodes.iter().map(|each| &each.node).zip(details).collect();
        let groups: Vec<_> =
            page.iter().filter_map(|at| Some((*at, self.reread(&survey.streams[*at].group)?))).collect();
        let mut streams = Vec::new();
        for (at, group) in &groups {
            let (mut row, entry) = (Row::new(group, &answers, || self.planning(group)), &mut survey.streams[*at]);
            (entry.status, row.rate) = (row.status, entry.rate);
            streams.push(row);
        }
        let mut counts = BTreeMap::new();
        for entry in &survey.streams {
            *counts.entry(entry.status).or_default() += 1;
        }
        let nodes = survey.nodes.iter().zip(&answers).map(|(surveyed, (node, details))| NodeView {
            node,
            usage: details.as_ref().map(|details| details.usage.clone()).unwrap_or_default(),
            error: details.as_ref().err().map(NoSample::to_string),
            leaders: survey.streams.iter().filter(|entry| entry.is_led_by(&node.name)).count(),
            stored_bytes: surveyed.summary.as_ref().ok().and_then(|summary| summary.stored_bytes),
            recoveries: surveyed.summary.as_ref().map(|summary| summary.recoveries.as_slice()).unwrap_or_default(),
        });
        let catalog = Group::of_catalog(survey.nodes.iter().map(|each| &each.node));
        let view = View {
            served_by: self.nodes.own_name(),
            now_ms: clock::now().get() / 1_000_000,
            survey_seconds: survey.lifetime().as_secs_f64(),
            counts,
            nodes: nodes.collect(),
            catalog: Row::new(&catalog, &answers, || None),
            streams,
            paging,
        };
        serde_json::to_vec(&view).expect("plain data").into()
    }

    /// The stream may have been changed or deleted since the survey.
    fn reread(&self, surveyed: &Group) -> Option<Group> {
        let mut group = self.meta.read(|catalog| catalog.stream(surveyed.stream?).map(Group::of_stream))?;
        if group.id == surveyed.id {
            group.committed_before = surveyed.committed_before;
        }
        Some(group)
    }

    fn planning(&self, group: &Group) -> Option<Planning> {
        self.meta.read(|catalog| {
            let fence = catalog.fence();
            Some(Planning {
                stream: stream_report(catalog.stream(group.stream?)?).into(),
                fence_holder: fence.holder.clone().filter(|_| fence.is_live(clock::now())),
                now: planner::now(),
            })
        })
    }
}
