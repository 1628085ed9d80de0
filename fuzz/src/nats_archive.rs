//! An archive in nats-server's format, as a client uploads it for a restore.

use bytes::Bytes;
use headwater_core::archive;
use headwater_core::consumer::{AckPolicy, ConsumerConfig, UpdateConsumer};
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{StreamId, Timestamp};
use headwater_core::stream::{NatsExport, NatsImport, NatsOutput, Settings, StreamState};
use headwater_nats_archive::{Entry, Error, Limits, Message, Reader, State, Writer, s2};
use headwater_protocol::api::stream::StreamState as ApiState;
use headwater_protocol::api::stream_config::{StreamConfig, StreamSource};

use crate::sample;

const MEMORY_MAX: u64 = 1 << 20;
const LIMITS: Limits = Limits { json_bytes: 16 * MEMORY_MAX, message_bytes: MEMORY_MAX };
const RESTORED: StreamId = StreamId::new(99);
const NOW: Timestamp = Timestamp::new(1 << 40);

/// Archives of both servers, with and without their compression.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let frames = sample::frames().iter().map(|bytes| Frame::parse(bytes.clone()).expect("a sample"));
    let frames: Vec<Frame> = frames.filter(|frame| frame.header().kind == FrameKind::Messages).collect();
    let mut seeds = Vec::new();
    for (_, state) in sample::history() {
        let live: Vec<Bytes> = frames.iter().flat_map(|frame| frame.parts(|seq| state.is_live(seq))).collect();
        let content = decompress(&export(&state, &live.concat().into())).expect("our own archive");
        let (restored, _) = restore(&content).expect("our own archive");
        assert_eq!(outline(&restored), outline(&state));
        seeds.push(content);
    }
    let mut writer = Writer::new(&State { first_seq: 2, last_seq: 9, ..State::default() }, 0);
    for (seq, time, lines) in [
        (3, 50, "Nats-Schedule: @every 5s\r\nNats-Schedule-Target: b"),
        (4, 40, "Nats-Scheduler: a\r\nNats-Schedule-Next: 2030-01-01T00:00:00Z\r\nNats-TTL: 3"),
        (7, 1 << 33, "Nats-Msg-Id: x\r\nNats-Stream-Source: A 7 > > a wQtDxFf7"),
    ] {
        let headers = format!("NATS/1.0\r\n{lines}\r\n\r\n");
        writer.message(&Message { seq, time, subject: b"a", headers: headers.as_bytes(), ..Message::default() });
    }
    writer.end();
    let compressed = writer.take();
    let content = decompress(&compressed).expect("our own archive");
    assert_eq!(restore(&content).expect("a valid archive").0.messages(), 3);
    seeds.extend([compressed, content]);
    seeds
}

pub(crate) fn run(data: &[u8]) {
    let mut decoder = s2::Decoder::default();
    decoder.push(data);
    let _ = decoder.pop();
    let Ok((state, frames)) = restore(data) else { return };
    let content = decompress(&export(&state, &frames)).expect("our own archive");
    let (again, _) = restore(&content).expect("the backup of a restored stream restores");
    assert_eq!((outline(&again), again.digest()), (outline(&state), state.digest()));
    assert_eq!(again.consumers().image(), state.consumers().image());
}

fn outline(state: &StreamState) -> ([u64; 4], Timestamp, Option<&[u8]>) {
    let counts = [state.messages(), state.bytes(), state.first_seq().get(), state.last_seq().get()];
    (counts, state.last_ts(), state.last_msg_id())
}

fn decompress(compressed: &[u8]) -> Result<Vec<u8>, Error> {
    let (mut decoder, mut content) = (s2::Decoder::default(), Vec::new());
    decoder.push(compressed);
    while let block @ [_, ..] = &decoder.pop()?[..] {
        content.extend_from_slice(block);
    }
    decoder.finish().map(|()| content)
}

fn export(state: &StreamState, frames: &Bytes) -> Vec<u8> {
    let (mut writing, mut out) = (NatsExport::new(state, &ApiState::default(), NOW), Vec::new());
    writing.supply(frames.clone()).expect("valid frames");
    loop {
        match writing.advance(state).expect("a valid stream") {
            NatsOutput::Piece(piece) if piece.is_empty() => return out,
            NatsOutput::Piece(piece) => out.extend_from_slice(&piece),
            NatsOutput::NeedsFrames(seq) => panic!("message {seq} was supplied"),
        }
    }
}

/// Whatever a restore accepts must open. Returns the state as read from its image, and the frames.
fn restore(content: &[u8]) -> Result<(StreamState, Bytes), Error> {
    let settings = Settings { allow_msg_ttl: true, allow_msg_schedules: true, ..Settings::default() };
    let sources = vec![StreamSource { name: "A".to_owned(), ..StreamSource::default() }];
    let (config, mut reader) = (StreamConfig { sources, ..StreamConfig::default() }, Reader::new(LIMITS));
    reader.push(content);
    let Some(Entry::State(head)) = reader.pop()? else { return Err(Error::Truncated) };
    let mut import = NatsImport::new(&head, RESTORED, &config, settings.clone(), NOW, MEMORY_MAX)?;
    let mut frames: Vec<Frame> = Vec::new();
    while let Some(entry) = reader.pop()? {
        match entry {
            Entry::State(_) => panic!("the state comes once"),
            Entry::Consumer(consumer) => {
                let (name, ack_policy) = (consumer.name.clone(), AckPolicy::Explicit);
                let config = ConsumerConfig { name, ack_policy, ack_wait_ns: 30_000, ..ConsumerConfig::default() };
                import.add_consumer(consumer, UpdateConsumer { config, config_json: "{}".to_owned() })?;
            }
            Entry::Message(message) => frames.extend(import.add_message(&message)?),
        }
    }
    reader.finish()?;
    let imported = import.finish(settings, "{}".to_owned(), NOW)?;
    frames.extend(imported.frame);
    let stored = Bytes::from(frames.iter().flat_map(|frame| frame.bytes().iter().copied()).collect::<Vec<u8>>());
    let image = imported.state.image();
    let read = || StreamState::from_image(&image).expect("the restored image decodes");
    let mut opened = read();
    archive::frames(stored.clone()).for_each(|frame| opened.rebuild(&frame.expect("a restored frame decodes")));
    assert_eq!(opened.finish_rebuild(), Ok(None));
    Ok((read(), stored))
}
