//! Reads a stream in order, and leaves its messages and its consumers as they are.
//!
//! A batch covers a sequence only if a response showed what is there, so a lost response never skips a message.

mod gets;
mod identity;
mod pulls;

use std::sync::Arc;

use headwater_protocol::copy::{Batch, Message};
use headwater_protocol::subject;

use self::gets::Gets;
pub use self::identity::Landmark;
pub use self::pulls::CONSUMER_PREFIX;
use self::pulls::Pulls;
pub(crate) use self::pulls::SharedPulls;
use crate::{Connection, Error, StreamInfo};

/// The size at which a batch ends.
pub const READ_BYTES: usize = 2 << 20;

/// The messages to read.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    pub stream: String,
    /// Empty selects every subject.
    pub filters: Vec<String>,
    /// Leaves out messages that were stored before this time, in ns since the epoch.
    pub start_time_ns: Option<u64>,
}

impl Selection {
    fn contains(&self, message: &Message) -> bool {
        let matches = |filter: &String| subject::matches(filter.as_bytes(), &message.subject);
        self.start_time_ns.is_none_or(|start| message.time_ns >= start)
            && (self.filters.is_empty() || self.filters.iter().any(matches))
    }

    /// One filter that includes all of them, since `STREAM.MSG.GET` takes only one.
    fn covering_filter(&self) -> String {
        let Some(first) = self.filters.first() else { return ">".to_owned() };
        let wider = first.rmatch_indices('.').map(|(dot, _)| format!("{}.>", &first[..dot]));
        let covers =
            |outer: &String| self.filters.iter().all(|own| subject::is_subset(own.as_bytes(), outer.as_bytes()));
        std::iter::once(first.clone()).chain(wider).find(covers).unwrap_or_else(|| ">".to_owned())
    }
}

/// The stream, and the filter that its server applies.
struct Origin {
    connection: Arc<Connection>,
    stream: String,
    filter: String,
}

/// Reads one stream. It may be used again after an error.
pub struct Reader {
    origin: Origin,
    selection: Selection,
    gets: Gets,
    pulls: Pulls,
    /// The stream after the last read, if that succeeded.
    info: Option<StreamInfo>,
}

impl Reader {
    pub fn new(connection: &Arc<Connection>, selection: Selection) -> Self {
        let (stream, filter) = (selection.stream.clone(), selection.covering_filter());
        Self {
            origin: Origin { connection: Arc::clone(connection), stream, filter },
            selection,
            gets: Gets::default(),
            pulls: Pulls::default(),
            info: None,
        }
    }

    /// The batch that follows sequence `after`. It does not wait: `through` equals `after` if nothing is new.
    ///
    /// `pending` is an upper bound, and zero only at the end of the stream.
    pub async fn next(&mut self, after: u64) -> Result<Batch, Error> {
        Box::pin(self.read(after)).await
    }

    /// An empty batch, whose `pending` shows whether anything follows sequence `after`.
    pub async fn peek(&mut self, after: u64) -> Result<Batch, Error> {
        let info = self.origin.connection.stream_info(&self.origin.stream).await?;
        Ok(self.batch(info, after, after, Vec::new()))
    }

    pub fn uses(&self, connection: &Arc<Connection>) -> bool {
        Arc::ptr_eq(&self.origin.connection, connection)
    }

    /// The stream's last sequence as of the last batch.
    pub fn last_seq(&self) -> Option<u64> {
        self.info.as_ref().map(|info| info.state.last_seq)
    }

    /// Deletes the temporary consumer, if there is one. Otherwise it expires.
    pub async fn close(&mut self) {
        self.pulls.close(&self.origin).await;
    }

    async fn read(&mut self, after: u64) -> Result<Batch, Error> {
        let mut info = match self.info.take().filter(|info| info.state.last_seq > after) {
            Some(info) => info,
            None => self.origin.connection.stream_info(&self.origin.stream).await?,
        };
        let last = info.state.last_seq;
        let mut through = after.max(info.state.first_seq.saturating_sub(1).min(last));
        let mut messages = Vec::new();
        if let Some(start) = self.selection.start_time_ns {
            through = self.origin.last_before(start, through, last).await?;
        }
        if through < last {
            messages = self.fetch(&info, through).await?;
            if messages.is_empty() {
                messages.extend(self.verify_gap(&info, through).await?);
            }
            info = self.unchanged(&info, messages.is_empty()).await?;
            through = messages.last().map_or(last, |message| message.seq);
            messages.retain(|message| self.selection.contains(message));
        }
        if through >= info.state.last_seq {
            self.close().await;
        }
        Ok(self.batch(info, after, through, messages))
    }

    fn batch(&mut self, info: StreamInfo, after: u64, through: u64, messages: Vec<Message>) -> Batch {
        let pending = info.state.last_seq.saturating_sub(through).min(info.state.messages.max(1));
        Batch { incarnation: self.info.insert(info).incarnation(), after, through, pending, messages }
    }

    /// The next messages, with none left out in between. Empty if the server found none.
    async fn fetch(&mut self, info: &StreamInfo, after: u64) -> Result<Vec<Message>, Error> {
        let _reading = self.origin.connection.reads.acquire().await;
        match self.pulls.read(&self.origin, info, after).await {
            Some(messages) => Ok(messages),
            None => self.gets.read(&self.origin, after, info.state.last_seq).await,
        }
    }

    /// nats-server answers "no message found" for any error of its store, so a gap at the end needs more evidence.
    /// Returns the next message if there is one after all.
    async fn verify_gap(&self, info: &StreamInfo, after: u64) -> Result<Option<Message>, Error> {
        let newest = self.origin.newest().await?;
        if let Some(message) = self.origin.first_from(after + 1).await? {
            return Ok(Some(message));
        }
        let now = self.unchanged(info, true).await?.state;
        let outside_gap = (after + 1).saturating_sub(now.first_seq.max(1)) + (now.last_seq - info.state.last_seq);
        if newest.is_some_and(|newest| newest.seq > after) || (self.origin.filter == ">" && now.messages > outside_gap)
        {
            let stream = &self.origin.stream;
            return Err(Error::Unavailable(format!("stream {stream} does not return its messages after {after}")));
        }
        Ok(None)
    }

    /// Checks that what was read since `before` came from the same stream and, for a gap, from the same leader.
    async fn unchanged(&self, before: &StreamInfo, is_gap: bool) -> Result<StreamInfo, Error> {
        let Origin { connection, stream, .. } = &self.origin;
        let now = connection.stream_info(stream).await?;
        let has_moved = now.leader() != before.leader() || now.state.last_seq < before.state.last_seq;
        if now.incarnation() != before.incarnation() || (is_gap && has_moved) {
            return Err(Error::Unavailable(format!("stream {stream} or its leader changed during a read")));
        }
        Ok(now)
    }
}
