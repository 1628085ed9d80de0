//! Restores: archives that are wrong although their checksums match, and races in the catalog.

use headwater_core::archive::{self, ArchiveError};
use headwater_core::catalog::{Catalog, CatalogCommand, CatalogEntry, CatalogRefusal, CatalogResponse};
use headwater_core::crc::crc32c;
use headwater_core::durability::Durability;
use headwater_core::frame::{Frame, FrameBuilder, FrameKind, RecordFlags};
use headwater_core::ids::{Generation, Ordinal, StreamId, StreamSeq, Term, Timestamp};
use headwater_core::stream::{
    NatsImport, Restoration, RestorePoint, Settings, Span, StorageKind, StreamState, stored_len,
};
use headwater_nats_archive::{Message, State};
use headwater_protocol::api::stream_config::StreamConfig;
use serde_json::{Value, json};

const STREAM: StreamId = StreamId::new(7);

fn frame(subjects: &[&str]) -> Frame {
    let mut frame = FrameBuilder::new(
        FrameKind::Messages,
        STREAM,
        Term::new(1),
        Ordinal::new(1),
        StreamSeq::FIRST,
        Timestamp::ZERO,
    );
    for subject in subjects {
        frame.push_message(Timestamp::ZERO, subject.as_bytes(), b"", b"", RecordFlags::NONE).unwrap();
    }
    Frame::parse(frame.finish()).unwrap()
}

/// The image of a stream with one message, and one field of its head replaced.
fn image(subject: &str, field: &str, value: Value) -> Vec<u8> {
    let empty = StreamState::new(
        STREAM,
        Settings::default(),
        String::new(),
        Generation::new(1),
        Durability::default(),
        Timestamp::ZERO,
        None,
    )
    .image();
    // The head's length is a varint of two bytes.
    let end = 7 + usize::from(empty[5] & 0x7f) + (usize::from(empty[6]) << 7);
    let mut head: Value = serde_json::from_slice(&empty[7..end]).unwrap();
    (head["messages"], head["last_seq"]) = (1.into(), 1.into());
    head["bytes"] = stored_len(StorageKind::File, subject.len(), 0, 0).into();
    head["digest"] = Span::of(&frame(&[subject])).unwrap().digest.into();
    head[field] = value;
    let head = head.to_string();
    let len = [head.len() as u8 | 0x80, (head.len() >> 7) as u8];
    let content = [&empty[..5], &len, head.as_bytes(), &empty[end..empty.len() - 4]].concat();
    [&content[..], &crc32c(&content).to_le_bytes()].concat()
}

fn restore(image: &[u8], subjects: &[&str]) -> Result<u64, ArchiveError> {
    let mut restoration = Restoration::new(image, RestorePoint::default(), 1 << 20)?;
    restoration.add(frame(subjects))?;
    Ok(restoration.finish(STREAM, Settings::default(), String::new(), Timestamp::ZERO)?.messages())
}

#[test]
fn an_archive_must_match_its_image() {
    let valid = |subject| image(subject, "removed", false.into());
    assert_eq!(restore(&valid("a"), &["a"]).unwrap(), 1);
    let cases: [(_, &[&str], _); 7] = [
        (valid("a"), &["b"], "digest"),
        (valid("a"), &["a", "a"], "message 2 is malformed"),
        (valid("a\r\nb"), &["a\r\nb"], "message 1 is malformed"),
        (image("a", "bytes", 0.into()), &["a"], "digest"),
        (image("a", "id", 8.into()), &["a"], "message 1 is malformed"),
        (image("a", "log_time", u64::MAX.into()), &["a"], "head"),
        (image("a", "last_seq", (1_u64 << 40).into()), &["a"], "memory limit"),
    ];
    for (image, subjects, why) in cases {
        let error = restore(&image, subjects).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

const SECOND: u64 = 1_000_000_000;
const WITH_ID: &[u8] = b"NATS/1.0\r\nNats-Msg-Id: one\r\n\r\n";

fn window(seconds: u64) -> Settings {
    Settings { duplicate_window_ns: seconds * SECOND, ..Settings::default() }
}

/// A stream whose one message has an id and the time 0, restored after 100 s from an archive of nats-server.
fn imported(window_seconds: u64) -> (StreamState, Frame) {
    let now = Timestamp::new(100 * SECOND);
    let (head, config) = (State::default(), StreamConfig::default());
    let mut import = NatsImport::new(&head, STREAM, &config, window(window_seconds), now, 1 << 20).unwrap();
    let message = Message { seq: 1, subject: b"a", headers: WITH_ID, ..Message::default() };
    assert!(import.add_message(&message).unwrap().is_none());
    let imported = import.finish(window(window_seconds), String::new(), now).unwrap();
    (imported.state, imported.frame.unwrap())
}

/// Whether the state holds the id, whatever its age.
fn has_id(state: &StreamState) -> bool {
    state.dedup().lookup(b"one", Timestamp::ZERO, u64::MAX).is_some()
}

fn opened(image: &[u8], frame: &Frame) -> StreamState {
    let mut state = StreamState::from_image(image).unwrap();
    state.rebuild(frame);
    state.finish_rebuild().unwrap();
    state
}

#[test]
fn a_restored_stream_opens_with_only_the_ids_that_its_restore_has_counted() {
    for (seconds, is_kept) in [(100, false), (101, true)] {
        let (state, frame) = imported(seconds);
        assert_eq!(has_id(&opened(&state.image(), &frame)), is_kept, "a window of {seconds} s");
    }
    let (original, frame) = imported(101);
    for (seconds, is_kept) in [(150, false), (300, true)] {
        let now = Timestamp::new(200 * SECOND);
        let mut restoration = Restoration::new(&original.image(), RestorePoint::default(), 1 << 20).unwrap();
        restoration.set_duplicate_window(seconds * SECOND, now);
        restoration.add(frame.clone()).unwrap();
        let counted = restoration.finish(STREAM, window(seconds), String::new(), now).unwrap();
        assert_eq!([has_id(&counted), has_id(&opened(&counted.image(), &frame))], [is_kept; 2], "{seconds} s");
    }
}

#[test]
fn the_header_is_checked_before_the_image_is_buffered() {
    assert_eq!(archive::header(258), b"HWBACKUP\x01\0\0\0\x02\x01\0\0");
    for (header, why) in [(&archive::header(258)[..], "258 bytes"), (b"HWBACKUP\x02\0\0\0\0\0\0\0", "version 2")] {
        let mut decoder = archive::Decoder::new(257);
        decoder.push(header);
        assert!(decoder.pop().unwrap_err().to_string().contains(why));
    }
}

/// Each step passes through the catalog's image, as after a restart.
fn apply(catalog: &mut Catalog, command: Value) -> CatalogResponse {
    let command: CatalogCommand = serde_json::from_value(command).unwrap();
    let response = catalog.apply(catalog.applied().next(), &CatalogEntry::new(Timestamp::ZERO, None, command));
    assert_eq!(Catalog::from_image(&catalog.deferred_image()()).unwrap(), *catalog);
    response
}

#[test]
fn staged_files_are_either_committed_or_abandoned() {
    let catalog = &mut Catalog::default();
    let addresses = json!({"client": "", "cluster": "", "http": ""});
    apply(catalog, json!({"register_node": {"name": "n1", "incarnation": 5, "addresses": addresses, "boot_epoch": 1}}));
    let ids @ [winner, loser] = [2, 3].map(StreamId::new);
    for id in ids {
        assert!(!catalog.is_abandoned(id), "this copy may be behind");
        apply(catalog, json!({"restore": {"reserve": {"replica": {"node": "n1", "raft_id": 5}}}}));
        assert!(!catalog.is_abandoned(id));
    }
    let commit = |id, name| {
        let key = json!({"account": "$G", "name": name});
        json!({"restore": {"commit": {"id": id, "key": key, "subjects": [name], "config": {}, "created": 9}}})
    };
    assert!(matches!(apply(catalog, commit(winner, "S")), CatalogResponse::Created { id, .. } if id == winner));
    assert_eq!(apply(catalog, commit(winner, "S")), CatalogResponse::Existing { id: winner });
    assert_eq!(apply(catalog, commit(loser, "S")), CatalogResponse::Refused(CatalogRefusal::StreamExists));
    for id in ids {
        apply(catalog, json!({"restore": {"abandon": {"id": id}}}));
    }
    assert_eq!(ids.map(|id| catalog.is_abandoned(id)), [false, true]);
    assert_eq!(apply(catalog, commit(loser, "T")), CatalogResponse::Refused(CatalogRefusal::StreamNotFound));
}
