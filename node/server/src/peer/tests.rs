//! The bytes that older builds send and expect.

use bytes::Bytes;
use headwater_core::cluster::admission::WalSynced;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{GroupId, LogIndex, NodeId, StreamId, Term};
use headwater_core::memory::{Pressure, Reading};

use super::Payload;
use super::messages::{LeaderAnnouncement, Leads, Leaving, LowSpace, PauseId, PauseStep, TransferStep};
use super::requests::{
    AdminReply, ApiCall, CatalogWritten, ClockQuery, ClockReading, DeclareLost, InfoQuery, Invitation, JoinRequest,
    LevelRequest, LevelStep, MemberQuery, MemberReport, TargetQuery,
};

#[track_caller]
fn check<P: Payload + PartialEq + std::fmt::Debug>(payload: P, bytes: &[u8]) {
    assert_eq!(payload.encode(), bytes);
    assert_eq!(P::decode(Bytes::copy_from_slice(bytes)).unwrap(), payload);
    for cut in 0..bytes.len() {
        let _must_not_panic = P::decode(Bytes::copy_from_slice(&bytes[..cut]));
    }
}

fn le(words: &[u8]) -> Vec<u8> {
    words.iter().flat_map(|low| [*low, 0, 0, 0, 0, 0, 0, 0]).collect()
}

#[test]
fn payloads_keep_their_wire_format() {
    let (stream, term, node) = (StreamId::new(7), Term::new(3), NodeId::new(9));
    let group = Some(GroupId::new(6));
    check(Leads { stream, term, group, is_r1: true }, &le(&[7, 3, 6, 1]));
    assert_eq!(Leads::decode(le(&[7, 3, 6]).into()).ok(), Some(Leads { stream, term, group, is_r1: false }));
    assert_eq!(
        Leads::decode(le(&[7, 3]).into()).ok(),
        Some(Leads { stream, term, group: None, is_r1: false }),
        "of an older build"
    );
    check(Leaving, b"");
    check(WalSynced { boot_epoch: 1, segment: 2, offset: 3 }, &le(&[1, 2, 3]));
    check(ClockQuery, &[1]);
    check(ClockReading(7), &[&[1][..], &le(&[7])].concat());
    assert!(ClockReading::decode(le(&[1]).into()).is_err(), "an older build answers with an index");
    check(LowSpace(true, None), &[1]);
    let reading = Reading { pressure: Pressure::High, used: 3, limit: 4, rejections: 5 };
    check(LowSpace(false, Some(reading)), &[&[0, 2][..], &le(&[3, 4, 5])].concat());
    let step = |step, announcement| TransferStep { step, stream, pause: PauseId(5), announcement };
    check(step(PauseStep::Pause, None), &le(&[0, 7, 5, 0, 0, 0, 0]));
    check(
        step(PauseStep::Resume, Some(LeaderAnnouncement { term, node, group, is_r1: true })),
        &le(&[2, 7, 5, 3, 9, 6, 1]),
    );
    let of_older_build = step(PauseStep::Resume, Some(LeaderAnnouncement { term, node, group: None, is_r1: false }));
    assert_eq!(TransferStep::decode(le(&[2, 7, 5, 3, 9]).into()).ok(), Some(of_older_build));
    check(JoinRequest { node_id: node, name: "n".into() }, br#"{"node_id":9,"name":"n"}"#);
    check(
        Invitation { cluster_id: "c".into(), node_id: node, name: "n".into() },
        br#"{"cluster_id":"c","node_id":9,"name":"n"}"#,
    );
    check(CatalogWritten::Applied("x".into()), b"\x01x");
    check(CatalogWritten::NotLeader, &[0]);
    check(LogIndex::new(4), &le(&[4]));
    check(LevelRequest { level: FormatLevel::new(3), step: LevelStep::Allow }, &[3, 0, 1]);
    check(MemberQuery(GroupId::new(6)), &le(&[6]));
    check(
        MemberReport { standing: None, committed: LogIndex::new(4), heard_ms: Some(2) },
        br#"{"standing":null,"committed":4,"heard_ms":2}"#,
    );
    check(DeclareLost([node.untyped()].into()), b"[9]");
    check(InfoQuery("S".into()), b"S");
    check(TargetQuery { source: "S".into(), target: "D".into() }, b"S D");
    check(
        ApiCall { hops: 1, subject: "su".into(), headers: "hdr".into(), payload: "p".into() },
        b"\x01\x02\0\x03\0\0\0suhdrp",
    );
    check(AdminReply { status: 404, body: "{}".into() }, b"\x94\x01{}");
}

#[test]
fn unknown_steps_and_short_bodies_are_rejected() {
    assert!(TransferStep::decode(le(&[3, 7, 5, 0, 0]).into()).is_err());
    assert!(LevelRequest::decode(vec![3, 0, 2].into()).is_err());
    assert!(Leads::decode(le(&[7]).into()).is_err());
}
