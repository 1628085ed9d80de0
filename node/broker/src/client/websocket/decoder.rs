//! Turns a client's frames into the byte stream that they carry.
//!
//! A payload is passed on as it arrives, so neither a long frame nor one that inflates a thousandfold is ever held whole.

use std::io::Cursor;

use flate2::{Decompress, FlushDecompress, Status};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use super::Close;

/// A client may put all that it has queued into one frame, so this only catches a length that cannot be meant.
const FRAME_BYTES_MAX: u64 = 1 << 30;
const CONTROL_BYTES_MAX: u64 = 125;
/// The window and the tables of an inflater.
const INFLATER_BYTES: usize = 48 << 10;
/// What the sender removed from the end of a compressed message (RFC 7692), and then an empty final block.
const DEFLATE_END: [u8; 9] = [0, 0, 0xff, 0xff, 1, 0, 0, 0xff, 0xff];

/// Why no more bytes follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The client sent a close frame.
    Closed(CloseCode),
    /// The client broke the protocol.
    Fault(Close),
}

const fn violation(reason: &'static str) -> End {
    End::Fault(Close { code: CloseCode::Protocol, reason })
}

const CORRUPT: End = End::Fault(Close { code: CloseCode::Invalid, reason: "a compressed message does not inflate" });

/// The message that the next data frame continues.
#[derive(Clone, Copy, PartialEq)]
enum Message {
    Plain,
    Deflated,
    /// The final block has been inflated, and only padding may follow.
    Inflated,
}

/// The rest of a data frame.
struct Frame {
    /// Rotated, so that it starts at the next masked byte.
    mask: [u8; 4],
    /// Unmasked bytes at the front of the input.
    ready: usize,
    /// Bytes that follow those.
    masked: u64,
    is_final: bool,
}

pub(super) struct Decoder {
    allows_compression: bool,
    input: Vec<u8>,
    /// The consumed bytes of `input`.
    at: usize,
    message: Option<Message>,
    frame: Option<Frame>,
    inflater: Option<Decompress>,
    ping: Option<Vec<u8>>,
    end: Option<End>,
}

impl Decoder {
    pub(super) fn new(allows_compression: bool) -> Self {
        let input = Vec::new();
        Self { allows_compression, input, at: 0, message: None, frame: None, inflater: None, ping: None, end: None }
    }

    pub(super) fn allows_compression(&self) -> bool {
        self.allows_compression
    }

    /// Adds bytes from the socket.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Fills the start of `out`, and returns the length. Zero means that more input is needed. All that preceded the
    /// end is returned before it.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Result<usize, End> {
        let mut written = 0;
        while self.end.is_none() && written < out.len() {
            match self.step(&mut out[written..]) {
                Ok(Some(bytes)) => written += bytes,
                Ok(None) => {
                    self.release();
                    break;
                }
                Err(end) => self.end_with(end),
            }
        }
        self.end.filter(|_| written == 0).map_or(Ok(written), Err)
    }

    /// Drops all input, and ends the stream.
    pub(super) fn end_with(&mut self, end: End) {
        *self = Self { ping: self.ping.take(), end: Some(end), ..Self::new(false) };
    }

    /// Whether a compressed message is incomplete.
    pub(super) fn is_inflating(&self) -> bool {
        self.message == Some(Message::Deflated)
    }

    /// The payload of the latest ping, once.
    pub(super) fn take_ping(&mut self) -> Option<Vec<u8>> {
        self.ping.take()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.input.capacity() + self.inflater.as_ref().map_or(0, |_| INFLATER_BYTES)
    }

    /// Keeps only an incomplete header or control frame, and the inflater of an incomplete message.
    fn release(&mut self) {
        if self.at > 0 {
            self.input = self.input[std::mem::take(&mut self.at)..].to_vec();
        }
        self.inflater.take_if(|_| self.message != Some(Message::Deflated));
    }

    /// Returns the bytes written, or `None` if nothing can be done without more input.
    fn step(&mut self, out: &mut [u8]) -> Result<Option<usize>, End> {
        let Some(mut frame) = self.frame.take() else { return Ok(self.start_frame()?.then_some(0)) };
        if frame.ready == 0 {
            let input = &mut self.input[self.at..];
            frame.ready = input.len().min(usize::try_from(frame.masked).unwrap_or(usize::MAX));
            frame.masked -= frame.ready as u64;
            unmask(&mut input[..frame.ready], &mut frame.mask);
        }
        let (read, written) = self.pass_on(frame.ready, out)?;
        self.at += read;
        frame.ready -= read;
        let has_moved = read + written > 0;
        if has_moved || frame.masked > 0 {
            self.frame = Some(frame);
            return Ok(has_moved.then_some(written));
        }
        if frame.is_final {
            self.end_message()?;
        }
        Ok(Some(0))
    }

    /// Copies or inflates up to `ready` bytes. Returns the bytes read and written.
    fn pass_on(&mut self, ready: usize, out: &mut [u8]) -> Result<(usize, usize), End> {
        let payload = &self.input[self.at..self.at + ready];
        match self.message {
            Some(Message::Deflated) => {
                let inflater = self.inflater.get_or_insert_with(|| Decompress::new(false));
                let before = (inflater.total_in(), inflater.total_out());
                let status = inflater.decompress(payload, out, FlushDecompress::None).map_err(|_| CORRUPT)?;
                let moved = ((inflater.total_in() - before.0) as usize, (inflater.total_out() - before.1) as usize);
                if status == Status::StreamEnd {
                    inflater.reset(false);
                    self.message = Some(Message::Inflated);
                }
                if moved == (0, 0) && ready > 0 { Err(CORRUPT) } else { Ok(moved) }
            }
            Some(Message::Inflated) if payload.iter().any(|byte| *byte != 0) => Err(CORRUPT),
            Some(Message::Inflated) => Ok((ready, 0)),
            _ => {
                let length = ready.min(out.len());
                out[..length].copy_from_slice(&payload[..length]);
                Ok((length, length))
            }
        }
    }

    /// A compressed message must end between two blocks, or bytes would be missing from the stream.
    fn end_message(&mut self) -> Result<(), End> {
        if self.message.take() == Some(Message::Deflated)
            && let Some(inflater) = self.inflater.as_mut().filter(|inflater| inflater.total_in() > 0)
        {
            let before = inflater.total_out();
            let status = inflater.decompress(&DEFLATE_END, &mut [0], FlushDecompress::None);
            if !matches!(status, Ok(Status::StreamEnd)) || inflater.total_out() != before {
                return Err(CORRUPT);
            }
            inflater.reset(false);
        }
        Ok(())
    }

    /// Reads the header of a data frame, or a whole control frame. False if it is incomplete.
    fn start_frame(&mut self) -> Result<bool, End> {
        let mut cursor = Cursor::new(&self.input[self.at..]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| violation("unknown opcode"))?;
        let Some((header, length)) = parsed else { return Ok(false) };
        let start = self.at + cursor.position() as usize;
        let mut mask = header.mask.ok_or(violation("a client must mask its frames"))?;
        let starts_message = matches!(header.opcode, OpCode::Data(Data::Text | Data::Binary));
        if header.rsv2 || header.rsv3 || (header.rsv1 && !(starts_message && self.allows_compression)) {
            return Err(violation("a reserved bit is set"));
        }
        if let OpCode::Control(control) = header.opcode {
            if !header.is_final || length > CONTROL_BYTES_MAX {
                return Err(violation("a control frame is fragmented or longer than 125 bytes"));
            }
            let Some(payload) = self.input.get_mut(start..start + length as usize) else { return Ok(false) };
            unmask(payload, &mut mask);
            self.at = start + payload.len();
            match control {
                Control::Close => return Err(closed(payload)),
                Control::Ping => self.ping = Some(payload.to_vec()),
                Control::Pong | Control::Reserved(_) => {}
            }
            return Ok(true);
        }
        if length > FRAME_BYTES_MAX {
            return Err(End::Fault(Close { code: CloseCode::Size, reason: "a frame is larger than 1 GiB" }));
        }
        match (starts_message, self.message) {
            (true, None) => self.message = Some(if header.rsv1 { Message::Deflated } else { Message::Plain }),
            (true, Some(_)) => return Err(violation("a message starts inside another")),
            (false, None) => return Err(violation("a continuation frame continues no message")),
            (false, Some(_)) => {}
        }
        self.at = start;
        self.frame = Some(Frame { mask, ready: 0, masked: length, is_final: header.is_final });
        Ok(true)
    }
}

fn closed(payload: &[u8]) -> End {
    match payload.split_first_chunk().map(|(code, reason)| (CloseCode::from(u16::from_be_bytes(*code)), reason)) {
        None if payload.is_empty() => End::Closed(CloseCode::Normal),
        Some((code, reason)) if code.is_allowed() && str::from_utf8(reason).is_ok() => End::Closed(code),
        _ => violation("a close frame is malformed"),
    }
}

/// Also masks. Leaves `mask` rotated for the bytes that follow.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let wide = u128::from_ne_bytes(std::array::from_fn(|at| mask[at % 4]));
    let (chunks, rest) = bytes.as_chunks_mut::<16>();
    for chunk in chunks {
        *chunk = (u128::from_ne_bytes(*chunk) ^ wide).to_ne_bytes();
    }
    for (at, byte) in rest.iter_mut().enumerate() {
        *byte ^= mask[at % 4];
    }
    mask.rotate_left(rest.len() % 4);
}
