//! Why a publish is refused, with JetStream's codes and texts.

use crate::ids::StreamSeq;

/// Why a publish was refused. A refused publish consumes no sequence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PubRefusal {
    /// The sequencer waits for the state to catch up with the log.
    #[error("JetStream system temporarily unavailable")]
    NotReady,
    /// The disks have too little free space.
    #[error("insufficient resources")]
    NoRoom,
    /// The stream's account has reached its limit on bytes.
    #[error("resource limits exceeded for account")]
    AccountFull,
    /// The stream is removed or about to be.
    #[error("stream not found")]
    StreamNotFound,
    /// The stream is sealed.
    #[error("invalid operation on sealed stream")]
    Sealed,
    /// Over `max_msg_size`, or more than a frame holds.
    #[error("message size exceeds maximum allowed")]
    MessageTooLarge,
    /// The header block is over 64 KiB.
    #[error("header size exceeds maximum allowed of 64k")]
    HeadersTooLarge,
    /// `Nats-Expected-Stream` names another stream.
    #[error("expected stream does not match")]
    WrongStream,
    /// An expected sequence differs.
    #[error("wrong last sequence: {0}")]
    WrongLastSequence(StreamSeq),
    /// An expected sequence cannot be decided before what is in flight is applied.
    #[error("wrong last sequence")]
    WrongLastSequenceInFlight,
    /// `Nats-Expected-Last-Subject-Sequence-Subject` without a sequence.
    #[error("missing sequence for expected last sequence per subject")]
    LastSubjectWithoutSequence,
    /// `Nats-Expected-Last-Msg-Id` differs.
    #[error("wrong last msg ID: {0}")]
    WrongLastMsgId(String),
    /// A rollup that is not allowed or not known.
    #[error("{0}")]
    Rollup(String),
    /// `Nats-TTL` has an invalid value.
    #[error("invalid per-message TTL")]
    TtlInvalid,
    /// `Nats-TTL` on a stream that does not allow it.
    #[error("per-message TTL is disabled")]
    TtlDisabled,
    /// A message of an atomic batch, on a stream that does not allow them.
    #[error("atomic publish is disabled")]
    AtomicDisabled,
    /// `Nats-Batch-Id` is too long.
    #[error("atomic publish batch ID is invalid")]
    BatchId,
    /// A message of an atomic batch without `Nats-Batch-Sequence`.
    #[error("atomic publish sequence is missing")]
    BatchSequence,
    /// `Nats-Batch-Commit` has an invalid value.
    #[error("atomic publish batch commit is invalid")]
    BatchCommit,
    /// Messages of the batch are missing, or it was abandoned.
    #[error("atomic publish batch is incomplete")]
    BatchIncomplete,
    /// The batch has more messages than this limit.
    #[error("atomic publish batch is too large: {0}")]
    BatchTooLarge(u64),
    /// The batch has more bytes than one Raft entry may hold.
    #[error("atomic publish batch is too large: more than {} MiB", super::admission::BATCH_BYTES_MAX >> 20)]
    BatchTooLong,
    /// A header that has no meaning in a batch.
    #[error("atomic publish unsupported header used: {0}")]
    BatchHeader(&'static str),
    /// The batch has a message id that is already in the stream or the batch.
    #[error("atomic publish batch contains duplicate message id")]
    BatchDuplicate,
    /// The stream has too many open batches, or they hold too many bytes.
    #[error("atomic publish too many inflight")]
    TooManyBatches,
    /// The publisher set `Nats-Stream-Source`. Only the server may, because readers trust it as the message's origin.
    #[error("message stream source header is not allowed")]
    SourceHeader,
    /// Discard new: `max_msgs`.
    #[error("maximum messages exceeded")]
    MaxMessages,
    /// Discard new: `max_bytes`; or one message alone exceeds it.
    #[error("maximum bytes exceeded")]
    MaxBytes,
    /// Discard new per subject: `max_msgs_per_subject`.
    #[error("maximum messages per subject exceeded")]
    MaxMessagesPerSubject,
    /// The message breaks a rule of counters, schedules, the subject transform or the memory budget.
    #[error(transparent)]
    Feature(#[from] FeatureError),
}

/// A broken rule of counters, schedules, transforms or the memory budget. The discriminant is JetStream's error code,
/// except where two rules share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeatureError {
    /// The stream holds as many bytes of dead letters as it may.
    #[error("maximum bytes of held dead letters exceeded: a consumer's dead-letter stream has not stored them")]
    HeldLetters = 0,
    /// A node that holds a replica has no memory for the message.
    #[error("insufficient resources: a node of this stream is near its memory limit")]
    MemoryLimit = 10_023,
    /// The payload is larger than builds without format level 4 can replicate.
    #[error(
        "message size exceeds maximum allowed: more than 32 MiB needs format level 4, so upgrade and start every node, \
         without a lower --format-level"
    )]
    PayloadLevel = 10_054,
    /// The duplicate window holds as many ids as the node allows.
    #[error("maximum message ids in the duplicate window exceeded")]
    MessageIdLimit = 10_077,
    /// The transformed subject has a wildcard or an empty token, or is too long.
    #[error("stream transform: the result is not a valid subject")]
    TransformResult = 10_156,
    /// No `Nats-Incr` on a counter stream.
    #[error("message counter increment is missing")]
    IncrementMissing = 10_169,
    /// An increment has a body.
    #[error("message counter has payload")]
    CounterPayload = 10_170,
    /// `Nats-Incr` is not an integer, or comes with a rollup or an expectation.
    #[error("message counter increment is invalid")]
    IncrementInvalid = 10_171,
    /// The current value cannot be read.
    #[error("message counter is broken")]
    CounterBroken = 10_172,
    /// Invalid `Nats-Schedule`.
    #[error("message schedules pattern is invalid")]
    SchedulePattern = 10_189,
    /// Invalid `Nats-Schedule-Target`.
    #[error("message schedules target is invalid")]
    ScheduleTarget = 10_190,
    /// Invalid `Nats-Schedule-TTL`.
    #[error("message schedules invalid per-message TTL")]
    ScheduleTtl = 10_191,
    /// A rollup other than `sub`.
    #[error("message schedules invalid rollup")]
    ScheduleRollup = 10_192,
    /// Invalid `Nats-Schedule-Source`.
    #[error("message schedules source is invalid")]
    ScheduleSource = 10_203,
    /// Invalid `Nats-Scheduler` or `Nats-Schedule-Next`.
    #[error("message schedules invalid scheduler")]
    Scheduler = 10_212,
    /// Invalid `Nats-Schedule-Time-Zone`.
    #[error("message schedules time zone is invalid")]
    ScheduleTimeZone = 10_223,
}

impl PubRefusal {
    /// HTTP-like status.
    pub const fn code(&self) -> u16 {
        match self {
            Self::NotReady | Self::NoRoom | Self::MaxMessages | Self::MaxBytes | Self::MaxMessagesPerSubject => 503,
            Self::Feature(FeatureError::MemoryLimit | FeatureError::MessageIdLimit | FeatureError::HeldLetters) => 503,
            Self::StreamNotFound => 404,
            Self::Rollup(_) => 500,
            Self::TooManyBatches => 429,
            _ => 400,
        }
    }

    /// JetStream's error number.
    pub const fn err_code(&self) -> u16 {
        match self {
            Self::NotReady => 10_008,
            Self::NoRoom => 10_023,
            Self::AccountFull => 10_002,
            Self::StreamNotFound => 10_059,
            Self::Sealed => 10_109,
            Self::MessageTooLarge => 10_054,
            Self::HeadersTooLarge => 10_097,
            Self::WrongStream => 10_060,
            Self::WrongLastSequence(_) => 10_071,
            Self::WrongLastSequenceInFlight => 10_164,
            Self::LastSubjectWithoutSequence => 10_193,
            Self::WrongLastMsgId(_) => 10_070,
            Self::Rollup(_) => 10_111,
            Self::TtlInvalid => 10_165,
            Self::TtlDisabled => 10_166,
            Self::AtomicDisabled => 10_174,
            Self::BatchSequence => 10_175,
            Self::BatchIncomplete => 10_176,
            Self::BatchHeader(_) => 10_177,
            Self::BatchId => 10_179,
            Self::BatchTooLarge(_) | Self::BatchTooLong => 10_199,
            Self::BatchCommit => 10_200,
            Self::BatchDuplicate => 10_201,
            Self::TooManyBatches => 10_210,
            Self::SourceHeader => 10_227,
            Self::Feature(FeatureError::HeldLetters) => 10_077,
            Self::Feature(error) => *error as u16,
            Self::MaxMessages | Self::MaxBytes | Self::MaxMessagesPerSubject => 10_077,
        }
    }

    /// JetStream's description of the error.
    pub fn description(&self) -> String {
        self.to_string()
    }
}
