//! The catalog, as replicas use it.

use std::sync::Arc;

use futures::future::BoxFuture;
use headwater_core::catalog::{Catalog, CatalogCommand, CatalogResponse, Replica, StreamEntry};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::StreamId;
use headwater_core::stream::Footprint;
use headwater_replica::ports::{CatalogAccess, PortError};

use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::placer::Placer;

/// Includes placement and the format level.
pub(crate) struct CatalogPort {
    pub(crate) meta: Arc<Meta>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) placer: Arc<Placer>,
}

impl CatalogAccess for CatalogPort {
    fn with(&self, read: &mut dyn FnMut(&Catalog)) {
        self.meta.read(read);
    }

    fn propose(&self, command: CatalogCommand) -> BoxFuture<'_, Result<CatalogResponse, PortError>> {
        Box::pin(async move { Ok(self.meta.write(None, command).await?) })
    }

    fn is_current(&self) -> bool {
        self.meta.replica().is_current()
    }

    fn failure(&self) -> Option<String> {
        self.meta.replica().failure()
    }

    fn reconcile_again(&self, stream: StreamId) {
        self.meta.replica().reconcile_again(stream);
    }

    fn next_replicas(&self, entry: &StreamEntry) -> Result<Option<Vec<Replica>>, PortError> {
        self.next_replicas_for(entry, Footprint::default())
    }

    fn next_replicas_for(&self, entry: &StreamEntry, footprint: Footprint) -> Result<Option<Vec<Replica>>, PortError> {
        self.placer.next_replicas(entry, footprint).map_err(|error| error.description.into())
    }

    fn format_level(&self) -> FormatLevel {
        self.formats.get()
    }

    fn follow_format_level(&self) -> BoxFuture<'_, Result<(), PortError>> {
        Box::pin(async { Ok(self.formats.follow().await?) })
    }
}
