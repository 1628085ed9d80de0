//! Raises the cluster's format level once every node supports a newer one and has recovered.
//!
//! The format level says which disk and wire formats may be written. Raising it rules out a rollback, so the catalog's
//! leader first asks every node whether it is ready. Each node then *marks* its store: it saves the level in its
//! identity file, so that no older build opens the store. Only then does the catalog record the new level, and the
//! nodes start to write the new formats.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use headwater_core::catalog::{CatalogCommand, CatalogResponse};
use headwater_core::format_level::{FormatLevel, next_level};
use headwater_core::ids::{NodeId, StreamId};
use headwater_transport::NodeTransport;

use crate::meta::Meta;
use crate::meta::formats::{Formats, LevelError};
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::CallError;
use crate::peer::requests::{LevelRequest, LevelStep};
use crate::runtime::TimeSlice;
use crate::shard::LocalStreams;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Raises the level while this node leads the catalog, and serves the requests of the catalog's leader.
pub(crate) struct LevelRaiser {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) streams: Arc<LocalStreams>,
}

/// Why a node is not ready for a higher level.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotReady {
    #[error("the catalog has not recovered")]
    CatalogRecovering,
    #[error("the replica of stream {0} is not open")]
    NotOpen(StreamId),
    #[error("the replica of {0} has not recovered")]
    Recovering(String),
    #[error(transparent)]
    Level(#[from] LevelError),
    #[error("{0}: {1}")]
    Peer(NodeId, CallError),
}

impl LevelRaiser {
    /// Raises the level if every node is ready. Does nothing unless this node leads the catalog.
    pub(super) async fn raise_when_ready(&self) {
        if self.meta.leads() {
            self.raise(&[LevelStep::Ask, LevelStep::Allow]).await;
        }
    }

    /// A new cluster has no data to roll back to, so nothing waits for recovery. If this fails,
    /// [`LevelRaiser::raise_when_ready`] raises the level later.
    pub(super) async fn raise_at_bootstrap(&self) {
        // A seed that is not among the catalog's first voters has not joined yet. If its build is older, a higher level
        // would lock it out.
        if self.formats.all_support(self.formats.supported()) {
            self.raise(&[LevelStep::Allow]).await;
        }
    }

    pub(crate) async fn serve(&self, LevelRequest { level, step }: LevelRequest) -> Result<(), NotReady> {
        self.formats.check_supported(level)?;
        match step {
            LevelStep::Ask => self.check_recovered().await,
            LevelStep::Allow => Ok(self.formats.mark_store(level).await?),
        }
    }

    async fn raise(&self, steps: &[LevelStep]) {
        let Some(state) = self.meta.state() else { return };
        let mut members = self.meta.current_nodes();
        members.extend(state.members.nodes.iter().copied().map(NodeId::from_member_id));
        let mut supported: HashMap<NodeId, FormatLevel> =
            self.transport.peers().into_iter().map(|peer| (peer.node(), peer.format_level)).collect();
        supported.insert(self.nodes.own_id(), self.formats.supported());
        let current = self.meta.read(|c| c.format_level());
        let Some(level) = next_level(current, members.iter().map(|node| supported.get(node).copied())) else { return };
        for &step in steps {
            // If a node goes down between the steps, the other stores stay marked. The level does not rise until that
            // node is back.
            if let Err(why) =
                try_join_all(members.iter().map(|node| self.ask(*node, LevelRequest { level, step }))).await
            {
                return tracing::debug!(%why, %level, "the format level cannot be raised yet");
            }
        }
        let ready = members.into_iter().map(NodeId::untyped).collect();
        match self.meta.write(None, CatalogCommand::RaiseFormatLevel { to: level, ready }).await {
            Ok(CatalogResponse::Refused(why)) => tracing::info!(%why, "the format level cannot be raised yet"),
            Ok(_) => tracing::info!(%level, "every node is ready: raised the cluster's format level"),
            Err(error) => tracing::info!(%error, "the format level cannot be raised yet"),
        }
    }

    async fn ask(&self, node: NodeId, request: LevelRequest) -> Result<(), NotReady> {
        if node == self.nodes.own_id() {
            return self.serve(request).await;
        }
        peer::call(&self.transport, node, &request, CALL_TIMEOUT).await.map_err(|error| NotReady::Peer(node, error))
    }

    /// Checks that every replica here has recovered with this build. Until then, an administrator may need to roll
    /// back. An R1 stream whose files are gone is exempt, because it cannot be opened.
    async fn check_recovered(&self) -> Result<(), NotReady> {
        if !self.meta.replica().is_recovered() {
            return Err(NotReady::CatalogRecovering);
        }
        let replicas = self.streams.replicas();
        if let Some((stream, _)) = replicas.unopened().iter().find(|(id, _)| replicas.lost_since(*id).is_none()) {
            return Err(NotReady::NotOpen(*stream));
        }
        let mut slice = TimeSlice::start();
        for replica in replicas.all() {
            if !replica.is_recovered() {
                return Err(NotReady::Recovering(replica.spec().name.clone()));
            }
            slice.yield_if_spent().await;
        }
        Ok(())
    }
}
