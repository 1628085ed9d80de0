//! Every kind of message that nodes exchange.

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $byte:literal,)*) => {
        /// What a frame's body holds. The numbers are the wire format and are never reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Kind {
            $($(#[$doc])* $name = $byte,)*
        }

        impl Kind {
            /// `None` for a kind that only a newer build knows.
            pub(crate) fn from_byte(byte: u8) -> Option<Kind> {
                match byte {
                    $($byte => Some(Kind::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// Raft: one append of a replication stream, answered in order.
    Append = 0x01,
    /// Raft: a replication stream has ended.
    AppendClose = 0x02,
    /// Raft: an append outside a replication stream.
    AppendUnary = 0x03,
    /// Raft: a vote request.
    Vote = 0x04,
    /// Raft: a pre-vote request.
    PreVote = 0x05,
    /// Raft: the leader names its successor.
    TransferLeader = 0x06,
    /// Raft: the heartbeats of many groups.
    Heartbeats = 0x07,
    /// Raft: stands for the heartbeats of all sleeping groups. A build that does not know it keeps its groups awake.
    Keepalive = 0x08,
    /// Replaces what is known of the sender's interest. Further entries follow as deltas.
    InterestSync = 0x10,
    /// Changes to the sender's interest.
    InterestDelta = 0x11,
    /// A message for the receiver's subscribers.
    Routed = 0x12,
    /// As a message, asks for a [`Kind::InterestSync`]. As a request, asks how much more output an account's clients
    /// take.
    InterestRequest = 0x13,
    /// Publishes forwarded to a stream's leader.
    PublishBatch = 0x20,
    /// The outcomes of a [`Kind::PublishBatch`].
    PublishAcks = 0x21,
    /// A pull request, ack or direct get for a stream's leader.
    Service = 0x22,
    /// An empty node asks to become a member: its hello, as JSON.
    Join = 0x24,
    /// A command for the catalog's leader to propose.
    CatalogWrite = 0x25,
    /// A JetStream API request, answered with the response body.
    ApiCall = 0x26,
    /// A member tells an empty node which cluster it now belongs to.
    Bootstrap = 0x27,
    /// `stream u64 | generation u64 | raft id u64`: a replica has drained past the barrier.
    Drained = 0x28,
    /// `stream u64 | term u64`: the sender leads this stream.
    Leads = 0x2a,
    /// A stream's name, answered by its leader with its description.
    StreamInfo = 0x2b,
    /// An admin API request.
    AdminCall = 0x2c,
    /// The sender is about to stop and accepts no leadership.
    Leaving = 0x2d,
    /// `boot epoch u64 | segment u64 | offset u64`: how far the sender's WAL is synced.
    Synced = 0x2e,
    /// `stream u64`, answered with the state of the receiver's replica, as JSON.
    /// With `raft id u64` and a JSON list after it, it exchanges the stream's losses instead.
    Standing = 0x2f,
    /// `stream u64 | may stand for election u8`: readmits quarantined replicas with their logs as they are.
    StartOver = 0x30,
    /// `stream u64 | raft id u64`: a learner wants a new id. Answered once the group has removed it.
    RemoveLearner = 0x31,
    /// Answered with `index u64`, the last command that the catalog has applied. Format level 3.
    /// With the body `1 u8` it asks for the receiver's clock instead, answered with `1 u8 | time i64`.
    CatalogApplied = 0x32,
    /// `stream u64`, answered with `index u64 | seq u64` by a leader that holds its lease. Format level 3.
    ReadIndex = 0x33,
    /// Answered with the usage of the streams that the receiver leads, as JSON. Format level 3.
    Usage = 0x34,
    /// `index u64`, answered with the same once the receiver routes by the catalog up to there.
    CatalogBarrier = 0x35,
    /// `group u64`, answered with the state of the receiver's member, as JSON.
    GroupStanding = 0x38,
    /// A JSON list of permanently lost nodes, answered once it is on disk.
    DeclareLost = 0x39,
    /// `u8`: 1 while the sender's volume is low on free space.
    LowSpace = 0x3a,
    /// `level u16 | step u8`: asks whether the node is ready for a format level (0), or allows it (1).
    FormatLevel = 0x3b,
    /// A request of the balancer, as JSON.
    Balance = 0x3f,
    /// `step u64 | stream u64 | pause u64 | term u64 | leader u64` of a leadership transfer. Format level 3.
    TransferStep = 0x48,
    /// Unfinished batches for a new leader, laid out as a [`Kind::PublishBatch`]. Format level 3.
    /// From format level 4, it also carries waiting pulls.
    OpenBatches = 0x49,
    /// Wraps a message or request of [another account](crate::in_account) than the global one.
    InAccount = 0x50,
    /// As [`Kind::InAccount`] around a [`Kind::Routed`], which a full queue drops first.
    RoutedInAccount = 0x51,
    /// The connections and stream sizes of accounts that have limits, as JSON.
    AccountUsage = 0x52,
    /// Fetches messages for a mirror or source, or imports them. Format level 3.
    Copy = 0x58,
    /// A step of a backup or restore. Format level 3.
    Backup = 0x5c,
    /// Answered with the nodes that the receiver's routes lead to, and its linked peers, as JSON.
    Routes = 0x60,
}

impl Kind {
    /// Whether the Raft layer handles it.
    pub fn is_raft(self) -> bool {
        matches!(self as u8, 0x01..=0x0f)
    }

    /// Whether the broker handles it.
    pub fn is_broker(self) -> bool {
        matches!(self as u8, 0x10..=0x1f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_kinds_keep_their_bytes() {
        let released = "
            01=Append 02=AppendClose 03=AppendUnary 04=Vote 05=PreVote 06=TransferLeader 07=Heartbeats
            10=InterestSync 11=InterestDelta 12=Routed 13=InterestRequest 20=PublishBatch 21=PublishAcks 22=Service
            24=Join 25=CatalogWrite 26=ApiCall 27=Bootstrap 28=Drained 2a=Leads 2b=StreamInfo 2c=AdminCall
            2d=Leaving 2e=Synced 2f=Standing 30=StartOver 31=RemoveLearner 32=CatalogApplied 33=ReadIndex 34=Usage
            38=GroupStanding 39=DeclareLost 3a=LowSpace 3b=FormatLevel 3f=Balance 48=TransferStep 49=OpenBatches";
        for (byte, name) in released.split_whitespace().map(|pair| pair.split_once('=').unwrap()) {
            let byte = u8::from_str_radix(byte, 16).unwrap();
            let kind = Kind::from_byte(byte).unwrap();
            assert_eq!((kind as u8, format!("{kind:?}").as_str()), (byte, name));
        }
    }
}
