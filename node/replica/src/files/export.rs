//! Reads the live messages of pinned files, oldest first. Those that are retained for dead letters count as live.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use headwater_core::archive::ArchiveError;
use headwater_core::codec::u32_at;
use headwater_core::frame::{Frame, FrameKind, HEADER_LEN};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::StreamState;
use headwater_raft::transfer::Outgoing as _;
use headwater_storage::blocks::bulk::{FIRST_FRAME_AT, seek};
use headwater_storage::blocks::intact_frames;
use headwater_storage::checkpoint::{BlockExtent, Checkpoint};
use headwater_storage::disk::Disk;

use super::outgoing::PinnedFiles;

/// A read ends with the frame that reaches this size.
const READ_BYTES: usize = 1 << 20;

/// A corrupt block, which is in memory as a whole.
struct Corrupt {
    block: usize,
    intact: Vec<Frame>,
    why: String,
}

/// A stream at one checkpoint. It stays readable while the stream changes, unless a block for which no file descriptor
/// could be spared is deleted.
pub struct Export {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: PinnedFiles,
    blocks: Vec<BlockExtent>,
    image: Bytes,
    state: StreamState,
    /// The position of the next frame, and the bytes read ahead from there.
    block: usize,
    offset: u64,
    buffer: Bytes,
    /// The last block that was found to be corrupt. The position does not move within it.
    corrupt: Option<Corrupt>,
    /// Frames before the position hold only messages below this.
    passed: StreamSeq,
    /// The part of its range that the last read did not return, starting at a live message.
    rest: Option<(StreamSeq, StreamSeq)>,
    /// A range that was read ahead, and the result.
    prefetched: Option<((StreamSeq, StreamSeq), io::Result<Bytes>)>,
}

impl Export {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, files: PinnedFiles, with_consumers: bool) -> io::Result<Self> {
        // The checkpoint is the last of the files.
        let (last, entry) = files.files().into_iter().enumerate().next_back().ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = vec![0; entry.bytes as usize];
        files.read(last, 0, &mut bytes)?;
        let Checkpoint { state, blocks, .. } =
            Checkpoint::decode(&Checkpoint::path(&dir), bytes).map_err(io::Error::other)?;
        let image = match with_consumers {
            true => state.image,
            false => StreamState::image_without_consumers(&state.image).map_err(io::Error::other)?.into(),
        };
        let state = StreamState::from_shared_image(&image).map_err(io::Error::other)?;
        let (offset, buffer, passed) = (FIRST_FRAME_AT, Bytes::new(), StreamSeq::FIRST);
        Ok(Self {
            disk,
            dir,
            files,
            blocks,
            image,
            state,
            block: 0,
            offset,
            buffer,
            corrupt: None,
            passed,
            rest: None,
            prefetched: None,
        })
    }

    /// The stream's encoded state, without the messages.
    pub fn image(&self) -> &Bytes {
        &self.image
    }

    /// The state in the image, without its subject index.
    pub fn state(&self) -> &StreamState {
        &self.state
    }

    /// Verified frames with the first live messages of the range; empty if it has none. Every replica returns the
    /// same bytes. Ascending ranges are the fastest. Blocking.
    pub fn read(&mut self, from: StreamSeq, through: StreamSeq) -> io::Result<Bytes> {
        let through = through.min(self.state.last_seq());
        match self.prefetched.take() {
            Some((range, result)) if Some(range) == self.live_range(from, through) => result,
            _ => self.read_range(from, through),
        }
    }

    /// Prepares the read that continues the last one. Blocking.
    pub fn prefetch(&mut self) {
        if let (None, Some((from, through))) = (&self.prefetched, self.rest) {
            self.prefetched = Some(((from, through), self.read_range(from, through)));
        }
    }

    fn live_range(&self, from: StreamSeq, through: StreamSeq) -> Option<(StreamSeq, StreamSeq)> {
        self.state.next_kept(from).filter(|next| *next <= through).map(|next| (next, through))
    }

    fn read_range(&mut self, mut from: StreamSeq, through: StreamSeq) -> io::Result<Bytes> {
        let mut out = Vec::with_capacity(READ_BYTES + READ_BYTES / 2);
        while out.len() < READ_BYTES
            && let Some((next, _)) = self.live_range(from, through)
        {
            let frame = self.find(next)?;
            for part in frame.parts(|seq| (next..=through).contains(&seq) && self.state.is_kept(seq)) {
                out.extend_from_slice(&part);
            }
            from = end_of(&frame);
            if from <= through.next() && self.corrupt_block().is_none() {
                self.pass(&frame);
            }
        }
        self.rest = self.live_range(from, through);
        Ok(out.into())
    }

    /// Moves to the frame that holds a live message.
    fn find(&mut self, seq: StreamSeq) -> io::Result<Frame> {
        if seq < self.passed {
            (self.block, self.offset, self.buffer, self.passed) = (0, FIRST_FRAME_AT, Bytes::new(), StreamSeq::FIRST);
        }
        let skips = seq > self.passed;
        while let Some(&extent) = self.blocks.get(self.block) {
            if skips
                && self.offset == FIRST_FRAME_AT
                && let Some(offset) = seek(&*self.disk, &self.dir, self.state.id(), extent, seq)
            {
                (self.offset, self.buffer, self.passed) = (offset, Bytes::new(), seq);
            }
            while self.offset < extent.valid_bytes && self.corrupt_block().is_none() {
                match self.peek(extent) {
                    Ok(frame) if frame.header().kind == FrameKind::Messages && end_of(&frame) > seq => {
                        return self.holding(seq, Some(frame));
                    }
                    Ok(frame) => self.pass(&frame),
                    Err(error) => {
                        // The check names the file and the offset, and starts a repair.
                        let why = self.files.check(self.block).err().unwrap_or(error).to_string();
                        let intact = intact_frames(&*self.disk, &self.dir, self.state.id(), extent)?;
                        self.corrupt = Some(Corrupt { block: self.block, intact, why });
                    }
                }
            }
            if let Some(Corrupt { intact, .. }) = self.corrupt_block() {
                if let Some(frame) = intact.get(intact.partition_point(|frame| end_of(frame) <= seq)) {
                    return self.holding(seq, Some(frame.clone()));
                }
                self.passed = seq;
            }
            (self.block, self.offset, self.buffer) = (self.block + 1, FIRST_FRAME_AT, Bytes::new());
        }
        self.holding(seq, None)
    }

    /// The first frame that ends after `seq`, unless that message is missing.
    fn holding(&self, seq: StreamSeq, frame: Option<Frame>) -> io::Result<Frame> {
        frame.filter(|frame| frame.by_seq(seq).is_some()).ok_or_else(|| match &self.corrupt {
            Some(corrupt) => io::Error::other(corrupt.why.clone()),
            None => io::Error::other(ArchiveError::Missing(seq)),
        })
    }

    fn corrupt_block(&self) -> Option<&Corrupt> {
        self.corrupt.as_ref().filter(|corrupt| corrupt.block == self.block)
    }

    fn peek(&mut self, extent: BlockExtent) -> io::Result<Frame> {
        self.fill(extent, HEADER_LEN)?;
        let len = u32_at(&self.buffer, 0) as usize;
        self.fill(extent, len)?;
        Frame::parse(self.buffer.slice(..len)).map_err(io::Error::other)
    }

    fn fill(&mut self, extent: BlockExtent, len: usize) -> io::Result<()> {
        let left = (extent.valid_bytes - self.offset) as usize;
        if len > left {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if self.buffer.len() < len {
            let mut bytes = vec![0; len.max(READ_BYTES).min(left)];
            self.files.read(self.block, self.offset, &mut bytes)?;
            self.buffer = bytes.into();
        }
        Ok(())
    }

    fn pass(&mut self, frame: &Frame) {
        self.buffer.advance(frame.bytes().len());
        self.offset += u64::from(frame.header().len);
        if frame.header().kind == FrameKind::Messages {
            self.passed = end_of(frame);
        }
    }
}

fn end_of(frame: &Frame) -> StreamSeq {
    StreamSeq::new(frame.header().base_seq.get() + u64::from(frame.header().count))
}
