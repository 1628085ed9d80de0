use super::Answer::{Conflict, NotFound, Rejected, Stored};
use super::Request::{Append, DirectGet, LeaderRead, LinearizableGet, Put, Update};
use super::*;

/// An operation on key 0 through n0, which takes 5 ms.
fn at(ms: u64, request: Request, answer: impl Into<Option<Answer>>) -> Operation {
    let moment = |ms| Moment { order: ms, ms };
    let completed = answer.into().map(|answer| (moment(ms + 5), answer));
    Operation { host: 0, key: 0, request, invoked: moment(ms), completed }
}

fn found(seq: u64, value: usize) -> Answer {
    Answer::Found(Version { seq, key: 0, value })
}

fn other_key(operation: Operation) -> Operation {
    Operation { key: 1, ..operation }
}

fn other_host(operation: Operation) -> Operation {
    Operation { host: 1, ..operation }
}

#[track_caller]
fn passes(history: &[Operation]) {
    judge(history, &[]).unwrap();
}

#[track_caller]
fn fails(history: &[Operation], why: &str) {
    let error = format!("{:#}", judge(history, &[]).unwrap_err());
    assert!(error.contains(why), "{error}");
}

#[test]
fn a_leader_read_misses_only_concurrent_writes() {
    let (first, second) = (at(0, Put, Stored(1)), at(10, Put, Stored(2)));
    passes(&[first, second, at(12, LeaderRead, found(1, 0))]);
    passes(&[first, other_key(second), at(20, LeaderRead, found(1, 0))]);
    fails(&[first, second, at(20, LeaderRead, found(1, 0))], "stale");
    fails(&[first, at(20, LeaderRead, NotFound)], "stale");
}

#[test]
fn an_unanswered_write_takes_effect_at_any_time_but_only_once() {
    let (write, seen) = (at(0, Put, None), at(9000, LeaderRead, found(1, 0)));
    passes(&[write, at(8000, LeaderRead, NotFound), seen]);
    fails(&[write, seen, at(9010, LeaderRead, NotFound)], "stale");
    fails(&[write, seen, at(9010, LeaderRead, found(2, 0))], "at 1 and at 2");
    // A later sequence of another key shows that it has happened.
    let (later, missed) = (other_key(at(10, Put, Stored(2))), at(20, LeaderRead, NotFound));
    fails(&[write, later, missed, seen], "stale");
    assert!(judge(&[write, later, missed], &[Version { seq: 1, key: 0, value: 0 }]).is_err());
}

#[test]
fn a_rejected_write_is_never_stored() {
    fails(&[at(0, Put, Rejected), at(10, LeaderRead, found(1, 0))], "sequence 1 holds");
    fails(&[at(0, Put, Rejected), at(10, Put, Stored(2))], "no write can have taken sequence 1");
    fails(&[at(0, Put, None), at(10, Put, Stored(3))], "no write can have taken sequence 2");
}

#[test]
fn sequences_are_unique_and_follow_real_time() {
    passes(&[at(0, Put, Stored(2)), at(1, Put, Stored(1))]);
    fails(&[at(0, Put, Stored(2)), at(10, Put, Stored(1))], "sent after");
    fails(&[at(0, Put, Stored(1)), at(1, Put, Stored(1))], "sequence 1 holds");
}

#[test]
fn a_conditional_write_is_stored_only_if_its_condition_holds() {
    let (first, second) = (at(0, Update(0), Stored(1)), other_key(at(10, Append(1), Stored(2))));
    passes(&[first, second, at(20, Update(1), Stored(3))]);
    fails(&[first, at(1, Update(0), Stored(2))], "1 had replaced 0");
    fails(&[first, second, at(20, Update(2), Stored(3))], "did not have sequence 2");
    fails(&[first, second, at(20, Append(1), Stored(3))], "the last sequence was 2");
}

#[test]
fn a_conflict_shows_the_current_sequence() {
    let (first, second) = (at(0, Put, Stored(1)), other_key(at(10, Put, Stored(2))));
    passes(&[first, second, at(20, Update(0), Conflict(1)), at(30, Append(0), Conflict(2))]);
    fails(&[first, second, at(20, Append(0), Conflict(1))], "stale");
    fails(&[first, at(20, Update(7), Conflict(0))], "stale");
    fails(&[first, at(20, Update(1), Conflict(1))], "its condition held");
}

#[test]
fn what_a_conflict_shows_is_durable() {
    let (create, conflict) = (at(0, Update(0), None), at(10, Update(0), Conflict(1)));
    passes(&[create, conflict]);
    fails(&[create, conflict, at(20, LeaderRead, NotFound)], "stale");
    fails(&[create, conflict, at(20, Put, Stored(1))], "sent after");
}

#[test]
fn a_direct_get_misses_only_recent_writes_through_other_nodes() {
    let write = at(0, Put, Stored(1));
    passes(&[write, other_host(at(2005, DirectGet, NotFound))]);
    fails(&[write, other_host(at(2006, DirectGet, NotFound))], "stale");
    fails(&[write, at(10, DirectGet, NotFound)], "stale");
}

#[test]
fn what_a_direct_get_shows_is_durable() {
    let (write, get) = (at(0, Put, None), at(10, DirectGet, found(1, 0)));
    passes(&[write, get, at(20, LeaderRead, NotFound)]);
    fails(&[write, get, at(20, Put, Stored(1))], "sequence 1 holds");
    fails(&[write, get, at(3000, DirectGet, NotFound)], "stale");
}

#[test]
fn a_linearizable_get_misses_nothing_that_was_acknowledged_or_shown() {
    let missed = |request| other_host(at(20, request, NotFound));
    passes(&[at(18, Put, Stored(1)), missed(LinearizableGet)]);
    fails(&[at(0, Put, Stored(1)), missed(LinearizableGet)], "stale");
    let (write, get) = (at(0, Put, None), at(10, LinearizableGet, found(1, 0)));
    fails(&[write, get, missed(LinearizableGet)], "stale");
    fails(&[write, get, missed(LeaderRead)], "stale");
}

#[test]
fn a_scan_has_no_gap_and_misses_only_what_a_direct_get_may_miss() {
    let history = [at(0, Put, Stored(1)), at(10, Put, Stored(2))];
    let log = [Version { seq: 1, key: 0, value: 0 }, Version { seq: 2, key: 0, value: 1 }];
    let verdict = |scan: Operation, log: &[Version]| is_complete(&history, &scan, log).ok();
    let scan = |ms| at(ms, DirectGet, None);
    assert_eq!(verdict(scan(20), &log), Some(true));
    assert_eq!(verdict(scan(12), &log[..1]), Some(false));
    assert_eq!(verdict(other_host(scan(2015)), &log[..1]), Some(false));
    assert_eq!(verdict(other_host(scan(2016)), &log[..1]), None);
    assert_eq!(verdict(scan(20), &log[..1]), None);
    assert_eq!(verdict(scan(1), &log[1..]), None);
}
