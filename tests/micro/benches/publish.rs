//! `make micro`: nanoseconds for one turn of 500 messages of 128 bytes, at each stage of the publish path.

use std::path::Path;
use std::sync::Arc;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use headwater_core::frame::Frame;
use headwater_core::ids::{GroupId, LogIndex, LogPosition, StreamSeq, Term};
use headwater_core::subject_index::SubjectIndex;
use headwater_micro::{MESSAGES, NoRecords, admit, leading, stream, wire};
use headwater_protocol::decode::{self, Limits, Step};
use headwater_storage::disk::{Disk, SimDisk};
use headwater_storage::wal::{AppendBatch, Need, Wal, WalEntry, WalOptions};

fn stages(c: &mut Criterion) {
    let mut group = c.benchmark_group("publish");
    group.throughput(Throughput::Elements(MESSAGES));

    let bytes = wire();
    group.bench_function("parse", |b| {
        b.iter(|| {
            let (mut rest, mut found) = (&bytes[..], 0);
            while let Ok(Step::Op { op, consumed }) = decode::next(rest, &Limits::default()) {
                std::hint::black_box(op);
                (rest, found) = (&rest[consumed..], found + 1);
            }
            assert_eq!(found, MESSAGES);
        });
    });

    let empty = stream();
    group.bench_function("admit and frame", |b| {
        b.iter_batched(|| leading(&empty), |mut admission| admit(&empty, &mut admission), BatchSize::SmallInput);
    });

    let frame = admit(&empty, &mut leading(&empty));
    group.bench_function("check a frame", |b| b.iter(|| Frame::parse(frame.clone()).expect("a sealed frame")));

    let parsed = Frame::parse(frame.clone()).expect("a sealed frame");
    group.bench_function("apply", |b| {
        let at = LogPosition { index: LogIndex::new(1), term: Term::new(1) };
        b.iter_batched(stream, |mut state| state.apply(at, &parsed, &NoRecords).map(|_| state), BatchSize::SmallInput);
    });

    group.bench_function("append to the log", |b| {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let (wal, _) = Wal::open_inline(disk, Path::new("/wal"), WalOptions::default()).expect("a new log");
        let (group, mut index) = (GroupId::new(1), 0);
        b.iter(|| {
            index += 1;
            let entry = WalEntry { index: LogIndex::new(index), term: Term::new(1), kind: 1, payload: frame.clone() };
            wal.append(AppendBatch { group, entries: vec![entry], need: Need::Written, done: Box::new(|_| {}) });
            // Purges as checkpoints would, so that the WAL stays as small as on a real node.
            if index % 256 == 0 {
                wal.purge(group, LogPosition { index: LogIndex::new(index), term: Term::new(1) })
                    .expect("a healthy WAL");
            }
        });
    });
    group.finish();
}

fn subjects(c: &mut Criterion) {
    const SUBJECTS: u64 = 1_000_000;
    let name = |i: u64| format!("KEYS.user.{:08}", i.wrapping_mul(7_368_787) % SUBJECTS);
    let names: Vec<String> = (0..SUBJECTS).map(name).collect();
    let mut index = SubjectIndex::new();
    let mut seq = 0;
    for name in &names {
        seq += 1;
        index.push_back(name.as_bytes(), StreamSeq::new(seq));
    }
    let mut group = c.benchmark_group("a million subjects");
    group.throughput(Throughput::Elements(1));
    let mut turn = names.iter().cycle();
    group.bench_function("look up", |b| {
        b.iter(|| index.last_by_subject(turn.next().map_or(b"", |name| name.as_bytes())));
    });
    // A key-value stream that keeps one message per key: each write adds one entry and removes the previous one.
    group.bench_function("replace", |b| {
        b.iter(|| {
            let subject = turn.next().map_or(&b""[..], |name| name.as_bytes());
            seq += 1;
            let old = index.last_by_subject(subject).expect("every name is there");
            index.push_back(subject, StreamSeq::new(seq));
            index.remove(subject, old)
        });
    });
    group.finish();
}

criterion_group!(benches, stages, subjects);
criterion_main!(benches);
