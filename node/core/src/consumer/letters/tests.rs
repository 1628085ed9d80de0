//! The memory that held letters take.

use std::sync::Arc;

use super::{Body, Cause, HeldLetters, Letter, Original, Reason};
use crate::consumer::ConsumerSet;
use crate::ids::{StreamSeq, Timestamp};

/// Enough letters for an image of several parts.
const LETTERS: u64 = 5000;

fn holding() -> ConsumerSet {
    let mut set = ConsumerSet::default();
    for seq in (1..=LETTERS).map(StreamSeq::new) {
        let (reason, now, body) = (Reason::Terminated, Timestamp::new(1), Body::Retained { crc: 7 });
        let cause = Cause { target: "D".into(), consumer: "c".into(), deliveries: 1, reason, detail: Box::default() };
        let original = Original { seq, stored_at: now, subject: "s.a".as_bytes().into(), len: 40, body };
        set.letters.push(Letter { cause, original }, now);
    }
    set
}

fn letters(held: &HeldLetters) -> impl Iterator<Item = &Arc<Letter>> {
    held.queues["D"].letters.values()
}

#[test]
fn a_checkpoint_shares_the_letters_and_keeps_them_as_they_were() {
    let mut set = holding();
    let (captured, image) = (set.clone_for_image(), set.image());
    assert!(letters(&set.letters).zip(letters(&captured.letters)).all(|(held, shared)| Arc::ptr_eq(held, shared)));
    assert!(captured.letters.references.is_empty() && captured.letters.retained.is_empty());
    set.letters.set_body(StreamSeq::new(LETTERS), Some(&Body::Damaged));
    assert!(set.letters.pop_through("D", 1).is_some());
    assert_eq!(captured.image(), image);
}

#[test]
fn letters_are_small_and_share_their_names_after_a_start_too() {
    // With the two counters of its `Arc`, a letter fills an allocation of 128 bytes.
    assert!(size_of::<Letter>() <= 112);
    let set = holding();
    let read = ConsumerSet::from_image(&set.image()).unwrap();
    assert_eq!(read.letters, set.letters);
    for held in [&set.letters, &read.letters] {
        let first = &letters(held).next().unwrap().cause;
        for letter in letters(held) {
            assert!(Arc::ptr_eq(&letter.cause.target, &first.target));
            assert!(Arc::ptr_eq(&letter.cause.consumer, &first.consumer));
        }
    }
}
