//! A backup's steps, on the stream's leader.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::consumer::NatsStarts;
use headwater_core::ids::StreamSeq;
use headwater_core::memory::Growth;
use headwater_core::stream::{NatsExport, NatsOutput};
use headwater_protocol::api::backup::{PinnedStream, SnapshotResponse, Transfer, rejected, unavailable};
use headwater_protocol::api::error::{ApiError, CLUSTER_NOT_AVAILABLE};
use headwater_protocol::api::stream::StreamState;
use headwater_protocol::rfc3339::ApiTime;
use headwater_replica::Export;

use super::transfers::Work;
use super::{Backups, Caller, copies};
use crate::jetstream::streams::leader_of;
use crate::runtime::spawn;

const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
const IMAGE_READ_BYTES: usize = 1 << 20;
/// The caveats that one warning names.
const CAVEATS_MAX: usize = 20;

/// A pinned stream.
pub(super) struct Backup {
    export: Export,
    /// The state that the caller was told.
    shown: StreamState,
    starts: NatsStarts,
    /// Set once the stream is read as nats-server's archive.
    nats: Option<NatsExport>,
    has_warned: bool,
    /// The next piece of that archive, if it was made ahead.
    prefetched: Option<Result<Bytes, ApiError>>,
}

impl Backup {
    /// Blocking.
    fn next_piece(&mut self) -> Result<Bytes, ApiError> {
        if let Some(piece) = self.prefetched.take() {
            return piece;
        }
        let Self { export, shown, starts, nats, has_warned, .. } = self;
        if nats.is_none() && !NatsExport::can_hold(export.state()) {
            return Ok(Bytes::new());
        }
        let nats = nats.get_or_insert_with(|| {
            NatsExport::new(export.state(), shown, headwater_host::clock::now()).with_starts(std::mem::take(starts))
        });
        let last = export.state().last_seq();
        loop {
            match nats.advance(export.state()).map_err(failed)? {
                NatsOutput::Piece(piece) => {
                    if piece.is_empty() && !std::mem::replace(has_warned, true) {
                        warn_of_caveats(export, nats);
                    }
                    return Ok(piece);
                }
                NatsOutput::NeedsFrames(from) => {
                    nats.supply(export.read(from, last).map_err(failed)?).map_err(failed)?
                }
            }
        }
    }

    fn prefetch_piece(&mut self) {
        if self.prefetched.is_none() {
            self.prefetched = Some(self.next_piece());
        }
    }
}

impl Backups {
    pub(super) async fn pin(
        &self,
        caller: &Caller,
        stream: &str,
        with_consumers: bool,
    ) -> Result<PinnedStream, ApiError> {
        let replica = leader_of(&self.meta, &self.streams, &caller.account(), stream)?;
        let live =
            self.stream_infos.serve_info(&caller.account(), stream).await.ok_or(CLUSTER_NOT_AVAILABLE)?.info.state;
        if !self.budget.admit(Growth::Reader) {
            return Err(unavailable("the stream's leader is near its memory limit"));
        }
        let copy_bytes = replica.read(|view| copies::bytes_of(view.state));
        let id = self.transfers.open(self.nodes.own_id(), caller, copy_bytes, &self.budget)?;
        // Only a client can ask for nats-server's archive.
        let may_be_nats = with_consumers && !caller.is_admin;
        let export = self.streams.at_home(&replica, move |replica| async move {
            let mut starts = NatsStarts::default();
            if may_be_nats {
                let search = replica.read_in_slices(|view, budget| starts.advance(view.state, budget).then_some(()));
                search.await.ok_or_else(|| replica.read_failure())?;
            }
            if !replica.leads() || !replica.has_leader_lease() {
                return Err(CLUSTER_NOT_AVAILABLE);
            }
            let pinned = tokio::time::timeout(CHECKPOINT_TIMEOUT, replica.export(with_consumers)).await;
            Ok((pinned.map_err(|_| failed("the checkpoint timed out"))?.map_err(failed)?, starts))
        });
        let (export, transfer) = (export.await, Transfer { id: id.clone(), url: None });
        if export.is_ok() {
            self.transfers.record_copy(&id, &self.budget);
        }
        let start = move |work: &mut Work| {
            let (export, starts) = export?;
            let pinned = PinnedStream { transfer, stream: describe(&export, live)?, image_bytes: export.image().len() };
            let shown = pinned.stream.state.clone();
            let backup = Backup { export, shown, starts, nats: None, has_warned: false, prefetched: None };
            *work = Work::Backup(Box::new(backup));
            Ok(pinned)
        };
        self.transfers.with(&id, start).await
    }

    pub(super) async fn read_image(&self, id: &str, offset: usize) -> Result<Bytes, ApiError> {
        let read = move |work: &mut Work| {
            let image = export_of(work)?.image();
            let start = offset.min(image.len());
            Ok(image.slice(start..image.len().min(start + IMAGE_READ_BYTES)))
        };
        self.transfers.with(id, read).await
    }

    pub(super) async fn read_messages(
        self: &Arc<Self>,
        id: &str,
        from: StreamSeq,
        through: StreamSeq,
    ) -> Result<Bytes, ApiError> {
        let frames = self.transfers.with(id, move |work| export_of(work)?.read(from, through).map_err(failed)).await?;
        // Prefetch the next messages while the response is being sent.
        let (this, id) = (Arc::clone(self), id.to_owned());
        spawn(async move { this.transfers.with(&id, |work| export_of(work).map(Export::prefetch)).await });
        Ok(frames)
    }

    pub(super) async fn read_nats_archive(self: &Arc<Self>, id: &str) -> Result<Bytes, ApiError> {
        let piece = self.transfers.with(id, |work| backup_of(work)?.next_piece()).await?;
        let (this, id) = (Arc::clone(self), id.to_owned());
        spawn(async move { this.transfers.with(&id, |work| backup_of(work).map(Backup::prefetch_piece)).await });
        Ok(piece)
    }
}

/// The protocol has no place for a warning, and the node cannot know where the archive will be restored.
fn warn_of_caveats(export: &Export, nats: &NatsExport) {
    let mut caveats = nats.caveats(export.state());
    let named: Vec<_> = caveats.by_ref().take(CAVEATS_MAX).collect();
    if !named.is_empty() {
        let (stream, more) = (&export.state().settings().name, caveats.count());
        tracing::warn!(%stream, more, "if this backup is restored into nats-server, {}", named.join("; "));
    }
}

fn failed(why: impl Display) -> ApiError {
    ApiError { code: 503, err_code: 10_064, description: format!("snapshot failed: {why}").into() }
}

fn export_of(work: &mut Work) -> Result<&mut Export, ApiError> {
    Ok(&mut backup_of(work)?.export)
}

fn backup_of(work: &mut Work) -> Result<&mut Backup, ApiError> {
    match work {
        Work::Backup(backup) => Ok(backup),
        _ => Err(rejected("the transfer is not a backup in progress")),
    }
}

/// An image lacks the first message's time and the number of subjects, so those come from the `live` state.
fn describe(export: &Export, live: StreamState) -> Result<SnapshotResponse, ApiError> {
    let (state, counts) = (export.state(), export.state().counts());
    Ok(SnapshotResponse {
        config: serde_json::from_str(state.config_json()).map_err(failed)?,
        state: StreamState {
            messages: counts.messages,
            bytes: counts.bytes,
            first_seq: counts.first_seq,
            last_seq: counts.last_seq,
            last_ts: if counts.last_seq == live.last_seq {
                live.last_ts
            } else {
                ApiTime::from_ns(counts.last_ts.get())
            },
            num_deleted: counts.num_deleted,
            consumer_count: state.consumer_count() as u64,
            ..live
        },
    })
}
