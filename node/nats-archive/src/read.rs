//! Splits the decompressed content of an archive into entries, and checks their order.

use std::collections::BTreeSet;

use crate::entry::{Head, Unreadable};
use crate::{CONSUMER_PREFIX, Consumer, Error, MAGIC, Message, NUMBER_MAX, STATE_NAME, State};

const TAR_MAGIC: &[u8] = b"ustar";
const TAR_MAGIC_AT: usize = 257;
const SUBJECT_BYTES_MAX: u64 = u16::MAX as u64;
/// Far above what either server stores.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
const CONSUMER_NAME_BYTES_MAX: usize = 255;
/// The buffer shrinks to this size after a large entry.
const BUFFER_BYTES_KEPT: usize = 4 << 20;
const STATE: &str = "the archive's state";

/// What a [`Reader`] may hold in memory.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// For the state and all consumers together.
    pub json_bytes: u64,
    /// For the header block and payload of one message.
    pub message_bytes: u64,
}

/// A part of an archive.
#[derive(Debug)]
pub enum Entry<'a> {
    /// Comes first, once.
    State(State),
    /// The consumers precede the messages, and their names differ.
    Consumer(Consumer),
    /// Sequences ascend, from the state's first one on.
    Message(Message<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Magic,
    State,
    Consumers(u64),
    Messages,
    Nothing,
}

/// Reads content that arrives in pieces of any size.
#[derive(Debug)]
pub struct Reader {
    buffer: Vec<u8>,
    /// The start of the next entry.
    at: usize,
    order: Order,
}

#[derive(Debug)]
struct Order {
    expected: Expected,
    /// `json_bytes` is what is left.
    limits: Limits,
    consumers: BTreeSet<String>,
    /// The sequences that the next message may have.
    next_seq: u64,
    last_seq: u64,
    messages: u64,
    /// The number of messages, if the state is exact.
    promised: Option<u64>,
}

impl Reader {
    /// Rejects an entry above its limit as soon as its head has arrived.
    pub fn new(limits: Limits) -> Self {
        let (expected, consumers) = (Expected::Magic, BTreeSet::new());
        let order = Order { expected, limits, consumers, next_seq: 1, last_seq: 0, messages: 0, promised: None };
        Self { buffer: Vec::new(), at: 0, order }
    }

    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.at > 0 {
            self.buffer.drain(..std::mem::take(&mut self.at));
            self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// The next entry, if all of it has arrived.
    pub fn pop(&mut self) -> Result<Option<Entry<'_>>, Error> {
        if self.order.expected == Expected::Magic {
            if !self.buffer.starts_with(MAGIC) {
                return match self.buffer.get(TAR_MAGIC_AT..TAR_MAGIC_AT + TAR_MAGIC.len()) {
                    Some(TAR_MAGIC) => Err(Error::Tar),
                    Some(_) => Err(Error::Unknown),
                    None => Ok(None),
                };
            }
            (self.at, self.order.expected) = (MAGIC.len(), Expected::State);
        }
        let mut rest = &self.buffer[self.at..];
        if self.order.expected != Expected::Nothing {
            let head = match Head::decode(&mut rest) {
                Ok(head) => head,
                Err(Unreadable::Incomplete) => return Ok(None),
                Err(Unreadable::Overflow) => return Err(self.order.misplaced("a number exceeds 64 bits")),
            };
            self.order.admit(&head)?;
            let mut part = |len: u64| rest.split_off(..usize::try_from(len).ok()?);
            let Some(name) = part(head.name_len) else { return Ok(None) };
            let Some(body) = part(head.headers_len + head.payload_len) else { return Ok(None) };
            self.at = self.buffer.len() - rest.len();
            if let Some(entry) = self.order.accept(&head, name, body)? {
                return Ok(Some(entry));
            }
        }
        if rest.is_empty() { Ok(None) } else { Err(Error::invalid("the archive", "it continues after its end")) }
    }

    /// The bytes that are not read yet, while the state or a consumer is still to come.
    #[doc(hidden)]
    pub fn buffered_json_bytes(&self) -> usize {
        if matches!(self.order.expected, Expected::Messages | Expected::Nothing) {
            0
        } else {
            self.buffer.len() - self.at
        }
    }

    /// Checks that the archive has ended.
    pub fn finish(&self) -> Result<(), Error> {
        match self.order.expected {
            Expected::Nothing => Ok(()),
            Expected::Magic if !MAGIC.starts_with(&self.buffer) => Err(Error::Unknown),
            _ => Err(Error::Truncated),
        }
    }
}

impl Order {
    /// Names the next entry by its place.
    fn place(&self) -> String {
        match self.expected {
            Expected::Magic | Expected::State => STATE.to_owned(),
            Expected::Consumers(_) => format!("consumer number {}", self.consumers.len() + 1),
            Expected::Messages | Expected::Nothing => format!("the entry after sequence {}", self.next_seq - 1),
        }
    }

    fn misplaced(&self, why: &str) -> Error {
        Error::invalid(self.place(), why)
    }

    /// Checks the sizes of an entry before it is buffered.
    fn admit(&self, head: &Head) -> Result<(), Error> {
        if head.name_len > SUBJECT_BYTES_MAX {
            return Err(self.misplaced(&format!("its subject or name has more than {SUBJECT_BYTES_MAX} bytes")));
        }
        if head.headers_len > HEADERS_BYTES_MAX {
            return Err(self.misplaced(&format!("its headers have more than {HEADERS_BYTES_MAX} bytes")));
        }
        let (bytes, is_message) =
            (head.headers_len.saturating_add(head.payload_len), self.expected == Expected::Messages);
        let max = if is_message { self.limits.message_bytes } else { self.limits.json_bytes }.min(NUMBER_MAX);
        if bytes > max {
            let entry = if is_message { format!("message {}", head.seq) } else { self.place() };
            return Err(Error::TooLarge { entry, bytes, max });
        }
        Ok(())
    }

    /// `None` for the end.
    fn accept<'a>(&mut self, head: &Head, name: &'a [u8], body: &'a [u8]) -> Result<Option<Entry<'a>>, Error> {
        let (entry, consumers_left) = match self.expected {
            Expected::Magic | Expected::State => {
                let state = self.state(name, body)?;
                let count = state.consumer_count;
                (Entry::State(state), count)
            }
            Expected::Consumers(left) => (Entry::Consumer(self.consumer(name, body)?), left - 1),
            _ if *head == Head::default() => return self.end().map(|()| None),
            _ => return Ok(Some(Entry::Message(self.message(head, name, body)?))),
        };
        self.limits.json_bytes -= body.len() as u64;
        self.expected = if consumers_left == 0 { Expected::Messages } else { Expected::Consumers(consumers_left) };
        Ok(Some(entry))
    }

    fn state(&mut self, name: &[u8], json: &[u8]) -> Result<State, Error> {
        if name != STATE_NAME {
            return Err(self.misplaced("the first entry is not state.json"));
        }
        let state: State = serde_json::from_slice(json).map_err(|why| Error::invalid(STATE, why))?;
        let State { first_seq, last_seq, .. } = state;
        if last_seq > NUMBER_MAX || first_seq > last_seq + 1 || (first_seq == 0 && last_seq > 0) {
            return Err(self.misplaced(&format!("no stream has the sequences {first_seq} to {last_seq}")));
        }
        self.promised = state.headwater.as_ref().map(|_| state.messages);
        self.next_seq = first_seq.max(1);
        self.last_seq = if self.promised.is_some() || first_seq == 0 { last_seq } else { NUMBER_MAX };
        Ok(state)
    }

    fn consumer(&mut self, name: &[u8], json: &[u8]) -> Result<Consumer, Error> {
        let name = name.strip_prefix(CONSUMER_PREFIX).ok_or_else(|| self.misplaced("it is missing"))?;
        let name = str::from_utf8(name).ok().filter(|name| (1..=CONSUMER_NAME_BYTES_MAX).contains(&name.len()));
        let name = name.ok_or_else(|| self.misplaced("its name is empty, too long or not UTF-8"))?;
        let invalid = |why: &str| Error::invalid(format_args!("consumer {name:?}"), why);
        if !self.consumers.insert(name.to_owned()) {
            return Err(invalid("the archive has it twice"));
        }
        Consumer::decode(name, json).map_err(|why| invalid(&why))
    }

    fn message<'a>(&mut self, head: &Head, subject: &'a [u8], body: &'a [u8]) -> Result<Message<'a>, Error> {
        let Head { seq, ignores_ttl, ignores_schedule, .. } = *head;
        if !(self.next_seq..=self.last_seq).contains(&seq) {
            return Err(self.misplaced(&format!("its sequence {seq} is out of order or outside the stream")));
        }
        let invalid = |why: &str| Error::invalid(format_args!("message {seq}"), why);
        let time = u64::try_from(head.time).map_err(|_| invalid("its time is before 1970"))?;
        // A delivery copies the subject into a line of the client protocol.
        if subject.is_empty() || subject.iter().any(|byte| b" \t\r\n".contains(byte)) {
            return Err(invalid("its subject is empty or has whitespace"));
        }
        (self.next_seq, self.messages) = (seq + 1, self.messages + 1);
        let (headers, payload) = body.split_at(head.headers_len as usize);
        Ok(Message { seq, time, subject, headers, payload, ignores_ttl, ignores_schedule })
    }

    fn end(&mut self) -> Result<(), Error> {
        if let Some(promised) = self.promised.filter(|promised| *promised != self.messages) {
            let why = format!("it has {} of {promised} messages", self.messages);
            return Err(Error::invalid("the archive", why));
        }
        self.expected = Expected::Nothing;
        Ok(())
    }
}
