//! An independent ledger of every message that a server acknowledged, and a verifier that reads the stream back and
//! compares it with the ledger.
//!
//! The crate uses only the NATS client protocol and the JetStream API, so it can audit any server that speaks them. A
//! [`Publisher`] sends messages, each with a unique `Nats-Msg-Id`, and retries under the same id as an application
//! would. It records each outcome in a [`Ledger`], with its own SHA-256 of the payload. [`verify()`] then reads every
//! sequence from every node with four read methods. The result of one node and one method is a *view*. The checks are:
//!
//! | | |
//! |---|---|
//! | I1 | every acknowledged message is readable at its acknowledged sequence with its own payload |
//! | I2 | one sequence never holds two contents: across nodes, read methods, and acknowledgements |
//! | I3 | the last sequence never falls below an acknowledged one; the first never moves back |
//! | I4 | a message is stored at most once, however often it was sent |
//! | I5 | the order of each publisher is kept |
//! | I6 | all views are equal: sequence, subject, headers, time, payload |
//! | I7 | the counts a stream reports equal a recount |
//! | I8 | no consumer's position is beyond the stream; a new consumer is given every message once |
//!
//! Two checks are left to the caller: that the stream is the same after a clean restart (call [`verify()`] again), and
//! that the nodes' health reports never claimed more than the audit found. A ledger remembers the sequences it has
//! seen, so a second audit also catches a stream that moved backwards in between.

mod checks;
mod digest;
mod ledger;
mod message;
mod publisher;
mod reader;
mod report;
mod time;
mod verify;

pub use checks::{Audit, ConsumerState, NodeState, Stored};
pub use digest::Digest;
pub use ledger::{Entry, Ledger, LedgerError, MessageId, Outcome};
pub use publisher::{Published, Publisher, PublisherError, Until};
pub use reader::{ReadError, Way};
pub use report::{Finding, Invariant, Report};
pub use verify::{Verifier, VerifyError, verify};
