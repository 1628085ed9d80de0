//! Imports every public item of the libraries in release 0.1.0 (level 2), so that removing a path breaks the build.
//!
//! When an item moves, re-export it from its old path instead of changing this file.

#![expect(unused_imports, reason = "the test is that the imports resolve")]

#[test]
fn node_keeps_its_paths() {
    {
        use headwater::main;
    }
    {
        use headwater::decoders::{broker, jetstream, raft, stream, transport};
    }
}

#[test]
fn admin_client_keeps_its_paths() {
    {
        use headwater_admin_client::{AdminClient, AdminToken, ClientError, FailureClass, Member};
    }
}

#[test]
fn audit_keeps_its_paths() {
    {
        use headwater_audit::{
            Audit, ConsumerState, Digest, Entry, Finding, Invariant, Ledger, LedgerError, MessageId, NodeState,
            Outcome, Published, Publisher, PublisherError, ReadError, Report, Stored, Until, Verifier, VerifyError,
            Way, verify,
        };
    }
}

#[test]
fn core_keeps_its_paths() {
    {
        use headwater_core::catalog::{
            Addresses, Catalog, CatalogCommand, CatalogEntry, CatalogRefusal, CatalogResponse, Fence, FenceNumber,
            FenceRefusal, META_GROUP, MalformedCommand, MalformedImage, NodeEntry, NodeName, NodeState, Owner,
            PlacedHere, Regrouped, Rejoined, Removal, Replica, StreamEntry, StreamKey, StreamState, Verdict,
            same_config,
        };
    }
    {
        use headwater_core::catalog::moves::{Move, next_move};
    }
    {
        use headwater_core::catalog::placement::{NoSuitableNodes, PlacementRequest, place, resized};
    }
    {
        use headwater_core::clock::Timestamp;
    }
    {
        use headwater_core::codec::DecodeError;
    }
    {
        use headwater_core::consumer::{
            Ack, AckPolicy, AckVerb, ConsumerConfig, ConsumerEffects, ConsumerEvent, ConsumerId, ConsumerInfo,
            ConsumerOp, ConsumerPump, ConsumerSet, ConsumerState, CreateConsumer, CreateOutcome, DeliverPolicy,
            DeliveredRun, Delivery, EndReason, Filters, LiveMessages, Malformed, MessageView, Pending, PullRequest,
            PumpAction, Readable, SeqRun, SequencePair, StartAt, Status, StreamTraits, Token, Tracking, Unsupported,
            UpdateConsumer, UpdateRefusal, decode_ops, encode_ops,
        };
    }
    {
        use headwater_core::durability::{
            ALLOW_ASYNC_FLUSH_KEY, Durability, DurabilityCommand, DurabilityOutcome, DurabilityState, Effective,
            FlushMode, MetadataError, NoEffect, ReplicaDurability, SYNC_INTERVAL_KEY, SYNC_INTERVAL_MS_MAX,
            SYNC_INTERVAL_MS_MIN, SYNC_MODE_KEY, SyncMode,
        };
    }
    {
        use headwater_core::fast_batch::{FastBatch, Settled, Told};
    }
    {
        use headwater_core::flush_policy::{
            CHECKPOINT_AGE_NS, CHECKPOINT_AGE_SYNC_NS, CHECKPOINT_BYTES, FlushFacts, FlushWant, REMOVED_BYTES,
            WRITE_BYTES, decide,
        };
    }
    {
        use headwater_core::format_level::{FormatLevel, next_level};
    }
    {
        use headwater_core::frame::{
            COMPRESS_FROM, COMPRESS_UP_TO, Compressor, FRAME_LEN_MAX, Frame, FrameBuilder, FrameError, FrameFull,
            FrameHeader, FrameKind, FrameScan, HEADER_LEN, OwnedRecord, RECORD_HEADER_LEN, Record, RecordFlags,
            Records, StoredRecord, VERSION, scan,
        };
    }
    {
        use headwater_core::hash::{bytes, mix64};
    }
    {
        use headwater_core::ids::{
            ByteLen, ConsumerSeq, Generation, GroupId, LogIndex, LogPosition, Ordinal, RaftNodeId, StreamId, StreamSeq,
            Term, Timestamp,
        };
    }
    {
        use headwater_core::interest::{CountedSublist, MatchResult, QueueGroup, Sublist, Transition};
    }
    {
        use headwater_core::loss::{LOSSES_MAX, Loss, LossKind, Losses};
    }
    {
        use headwater_core::recovery::{
            CheckpointFound, Doubts, LastRun, LogEnd, OpenFacts, Phase, PhaseLatch, Progress, RecoveryPlan,
            RefuseReason, RejoinReason, RepairReason, Stop, decide,
        };
    }
    {
        use headwater_core::regroup::{Known, Member, Names, Order, RegroupRefusal, decide};
    }
    {
        use headwater_core::rejoin::{Next, Standing, decide};
    }
    {
        use headwater_core::seq_set::SeqSet;
    }
    {
        use headwater_core::space::{FLOOR_BYTES, Room, SpaceGuard, takes_messages};
    }
    {
        use headwater_core::stream::{
            AbandonReason, Admission, Admitted, Applied, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BatchPart, BeginBody,
            BlockIndex, BlockIndexBuilder, Command, ConfigChange, Damaged, DedupWindow, DeleteMessage, Discard, Expire,
            FRAME_BYTES_TARGET, FRAME_COUNT_MAX, FrameEntry, HEADERS_LEN_MAX, IMAGE_VERSION, IN_FLIGHT_BYTES_MAX,
            Limits, Live, Lost, Mismatch, Outcome, Outline, Proposed, PubRefusal, Publish, Purge, Rebuild, Records,
            Refused, Rejection, Remove, Retention, SeqRange, Settings, StorageKind, StreamCounts, StreamEvent,
            StreamState, StreamView, Ttl, Void, decode_command, stored_len,
        };
    }
    {
        use headwater_core::subject_index::{SubjectIndex, SubjectSlot, covers_any};
    }
    {
        use headwater_core::watermark::{Violation, Watermarks};
    }
}

#[test]
fn crds_keeps_its_paths() {
    {
        use headwater_crds::{
            AdoptionPolicy, ClusterOperation, ClusterOperationType, ClusterReason, ClusterRef, ClusterStep, Condition,
            ConditionStatus, ConditionType, DEFAULT_CLUSTER, DeletionPolicy, Discard, DurabilityStatus,
            ExternalCluster, FORCE_FINALIZE_ANNOTATION, FlushMode, FlushStatus, GROUP, GoDuration, LastApplied,
            NodeStatus, OperationStatus, PAUSED_ANNOTATION, PodStatus, Reason, ReplicaPhase, ReplicaRole,
            ReplicaStatus, Retention, Rollout, RolloutStrategy, STREAM_FINALIZER, SecretKeyRef, SnapshotStatus,
            Storage, Stream, StreamCluster, StreamClusterSpec, StreamClusterStatus, StreamSpec, StreamStatus, SyncMode,
            UpdatePolicy, VERSION,
        };
    }
    {
        use headwater_crds::cluster::{
            AuthSource, ClusterOperation, ClusterOperationType, ClusterStep, ExternalCluster, GroupCount,
            ImagePullPolicy, NetworkPolicySettings, NodeConfig, NodeStatus, PodStatus, Quantity, QuantityError,
            QuorumStatus, RawObject, Resources, Rollout, RolloutStrategy, SecretKeyRef, SecretName, StreamClusterSpec,
            StreamClusterStatus, TlsSource, Toleration, VolumeSettings,
        };
    }
    {
        use headwater_crds::conditions::{ClusterReason, Condition, ConditionStatus, ConditionType, Reason, find};
    }
    {
        use headwater_crds::crd::{all, cluster, file_name, stream, template, unknown_fields, yaml};
    }
    {
        use headwater_crds::duration::{DurationError, GoDuration};
    }
    {
        use headwater_crds::jetstream::{
            BadDuration, FieldChange, META_ALLOW_ASYNC_FLUSH, META_SYNC_INTERVAL, META_SYNC_MODE, adopted_config,
            allow_async_flush, default_duplicate_window, differences, own_config, stream_config, sync_interval_ms,
            sync_mode,
        };
    }
    {
        use headwater_crds::status::{
            DurabilityStatus, FlushMode, FlushStatus, LastApplied, OperationStatus, ReplicaPhase, ReplicaRole,
            ReplicaStatus, SnapshotStatus, StreamStatus,
        };
    }
    {
        use headwater_crds::stream::{
            AdoptionPolicy, ClusterRef, DeletionPolicy, Discard, Retention, Storage, StreamSpec, SyncMode, UpdatePolicy,
        };
    }
    {
        use headwater_crds::values::schema;
    }
}

#[test]
fn plan_keeps_its_paths() {
    {
        use headwater_plan::{
            ACCOUNT, Desired, NodeAnswer, NodeView, Now, Observed, Plan, Problem, Problems, Reach, ReplicaView,
            Request, ServerStream, Step, StreamView, Violation, WaitingOn, assemble, lint, plan, request,
        };
    }
    {
        use headwater_plan::cordon::{Place, hand_over};
    }
    {
        use headwater_plan::desired::{Desired, Problem, Problems};
    }
    {
        use headwater_plan::lint::{Rule, Violation, lint};
    }
    {
        use headwater_plan::observed::{
            ANSWER_AGE_MAX_MS, GroupView, NodeAnswer, NodeView, Observed, QUORUM_ACK_AGE_MAX_MS, Reach, Recorded,
            ReplicaView, ServerStream, StreamView, assemble,
        };
    }
    {
        use headwater_plan::render::{plan, step};
    }
    {
        use headwater_plan::request::{Request, request};
    }
    {
        use headwater_plan::roll::{
            Budget, ClusterView, Decision, LOOK_AGE_MAX_MS, NodeAnswers, Operation, PodRef, PodState, PodView,
            RollRule, RollStep, RollViolation, RollWait, Settings, Stage, budget, decide, lint, revision,
        };
    }
    {
        use headwater_plan::rollout::plan;
    }
    {
        use headwater_plan::safety::{Acting, Progress, broken, membership, missing, progress, standing, unrecovered};
    }
    {
        use headwater_plan::scale::{Electorate, NAMED_MAX, ScaleStep, ScaleView, decide, larger_than, too_few};
    }
    {
        use headwater_plan::status::{
            INDEX_WRITE_BUSY_MS, INDEX_WRITE_LAG_MS, INDEX_WRITE_STEADY_MS, cluster_not_found, cluster_trouble,
            invalid, refused, report, unreachable, write_due,
        };
    }
    {
        use headwater_plan::step::{Plan, Step, WaitingOn};
    }
    {
        use headwater_plan::time::Now;
    }
    {
        use headwater_plan::wire::{
            CatalogueRole, Durability, DurabilityStep, DurabilityStepKind, ErrorBody, Fence, FenceRequest,
            GroupRecover, GroupRecovered, GroupReport, LeadershipTransfer, Loss, LossKind, Maintenance, NodeChange,
            NodeReport, NodeState, NodesReport, Owner, RecoveryReport, RestartCheck, RestartRisk, RiskKind, Snapshot,
            StoreSpace, StreamDelete, StreamPut, StreamReport, StreamWait, Voter, Watermarks,
        };
    }
    {
        use headwater_plan::wording::wording;
    }
}

#[test]
fn protocol_keeps_its_paths() {
    {
        use headwater_protocol::ack::{AckKind, AckSubject, PREFIX, parse_kind};
    }
    {
        use headwater_protocol::api::{expect_no_body, parse_body, parse_optional_body};
    }
    {
        use headwater_protocol::api::account::{AccountInfo, AccountLimits, ApiStats};
    }
    {
        use headwater_protocol::api::consumer::{
            ConsumerAction, ConsumerInfo, CreateConsumerRequest, PauseRequest, PauseResponse, SequenceInfo,
        };
    }
    {
        use headwater_protocol::api::consumer_config::{
            AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy,
        };
    }
    {
        use headwater_protocol::api::consumer_rules::{
            ConsumerChange, DEFAULT_ACK_WAIT_NS, DEFAULT_INACTIVE_THRESHOLD_NS, DEFAULT_MAX_ACK_PENDING,
            DEFAULT_MAX_WAITING, DEFAULT_PRIORITY_TIMEOUT_NS, SHORTEST_HEARTBEAT_NS, decide_consumer_change,
            named_config, validate_consumer_config,
        };
    }
    {
        use headwater_protocol::api::envelope::{Nothing, ResponseType, Success, failure, respond, success};
    }
    {
        use headwater_protocol::api::error::{
            ATOMIC_PUBLISH_DISABLED, ATOMIC_PUBLISH_DUPLICATE_ID, ATOMIC_PUBLISH_INCOMPLETE,
            ATOMIC_PUBLISH_INVALID_BATCH_ID, ATOMIC_PUBLISH_INVALID_COMMIT, ATOMIC_PUBLISH_MISSING_SEQUENCE,
            ATOMIC_PUBLISH_TOO_MANY_INFLIGHT, ApiError, BAD_REQUEST, BATCH_PUBLISH_DISABLED, BATCH_PUBLISH_INVALID_ID,
            BATCH_PUBLISH_INVALID_PATTERN, BATCH_PUBLISH_TOO_MANY_INFLIGHT, BATCH_PUBLISH_UNKNOWN_ID, CLUSTER_NO_PEERS,
            CLUSTER_NOT_AVAILABLE, CLUSTER_NOT_LEADER, CLUSTER_PEER_NOT_MEMBER, CLUSTER_REQUIRED,
            CONSUMER_ACK_POLICY_INVALID, CONSUMER_ACK_WAIT_NEGATIVE, CONSUMER_ALREADY_EXISTS,
            CONSUMER_BACKOFF_NEGATIVE, CONSUMER_BAD_DURABLE_NAME, CONSUMER_CREATE_DURABLE_AND_NAME_MISMATCH,
            CONSUMER_CREATE_FILTER_MISMATCH, CONSUMER_DELIVER_CYCLE, CONSUMER_DELIVER_TO_WILDCARDS,
            CONSUMER_DESCRIPTION_TOO_LONG, CONSUMER_DIRECT_REQUIRES_PUSH, CONSUMER_DOES_NOT_EXIST,
            CONSUMER_DUPLICATE_FILTERS, CONSUMER_DURABLE_NAME_MISMATCH, CONSUMER_DURABLE_NAME_NOT_SET,
            CONSUMER_EMPTY_FILTER, CONSUMER_EMPTY_GROUP_NAME, CONSUMER_EPHEMERAL_WITH_DURABLE_NAME,
            CONSUMER_EXISTS_ACTIVE, CONSUMER_FLOW_CONTROL_REQUIRES_PUSH, CONSUMER_HEARTBEAT_REQUIRES_PUSH,
            CONSUMER_INVALID_DELIVER_SUBJECT, CONSUMER_INVALID_GROUP_NAME, CONSUMER_INVALID_PRIORITY_GROUP,
            CONSUMER_MAX_ACK_PENDING_POLICY_REQUIRED, CONSUMER_MAX_DELIVER_BACKOFF,
            CONSUMER_MAX_REQUEST_EXPIRES_TOO_SMALL, CONSUMER_METADATA_TOO_LONG, CONSUMER_MULTIPLE_FILTERS_NOT_ALLOWED,
            CONSUMER_NAME_IN_USE, CONSUMER_NAME_PATH_SEPARATORS, CONSUMER_NAME_TOO_LONG, CONSUMER_NOT_FOUND,
            CONSUMER_OVERLAPPING_FILTERS, CONSUMER_PINNED_TTL_WITHOUT_POLICY, CONSUMER_PRIORITY_GROUP_WITH_POLICY_NONE,
            CONSUMER_PRIORITY_POLICY_WITHOUT_GROUP, CONSUMER_PULL_REQUIRES_ACK, CONSUMER_PULL_WITH_RATE_LIMIT,
            CONSUMER_PUSH_MAX_WAITING, CONSUMER_PUSH_WITH_PRIORITY_GROUP, CONSUMER_REPLAY_POLICY_INVALID,
            CONSUMER_REPLICAS_EXCEEDS_STREAM, CONSUMER_SMALL_HEARTBEAT, CONSUMER_WITH_FLOW_CONTROL_NEEDS_HEARTBEATS,
            CONSUMER_WQ_MULTIPLE_UNFILTERED, CONSUMER_WQ_NOT_DELIVER_ALL, CONSUMER_WQ_NOT_UNIQUE,
            CONSUMER_WQ_REQUIRES_EXPLICIT_ACK, DUPLICATE_MESSAGE_CONFLICT, EXPECTED_LAST_SUBJECT_SEQUENCE_MISSING,
            INSUFFICIENT_RESOURCES, MAXIMUM_CONSUMERS_LIMIT, MAXIMUM_STREAMS_LIMIT, MEMORY_RESOURCES_EXCEEDED,
            MESSAGE_COUNTERS_DISABLED, MESSAGE_DELETE_NOT_PERMITTED, MESSAGE_SCHEDULES_DISABLED, MESSAGE_TTL_DISABLED,
            MESSAGE_TTL_INVALID, MIRROR_NOT_UPDATABLE, MIRROR_WITH_SUBJECTS, NO_MESSAGE_FOUND, NOT_EMPTY_REQUEST,
            NOT_ENABLED, NOT_ENABLED_FOR_ACCOUNT, PEER_REMAP_FAILED, REPLICAS_COUNT_NEGATIVE, REQUIRED_API_LEVEL,
            ROLLUP_NOT_PERMITTED, STORAGE_RESOURCES_EXCEEDED, STORE_MAXIMUM_BYTES, STORE_MAXIMUM_MESSAGES,
            STORE_MAXIMUM_MESSAGES_PER_SUBJECT, STREAM_HEADER_EXCEEDS_MAXIMUM, STREAM_MAX_BYTES_REQUIRED,
            STREAM_MAX_STREAM_BYTES_EXCEEDED, STREAM_MESSAGE_EXCEEDS_MAXIMUM, STREAM_MISMATCH, STREAM_NAME_EXISTS,
            STREAM_NAME_PATH_SEPARATORS, STREAM_NOT_FOUND, STREAM_NOT_MATCH, STREAM_PURGE_NOT_PERMITTED,
            STREAM_REPLICAS_NOT_SUPPORTED, STREAM_SEALED, STREAM_SOURCE_HEADER_NOT_ALLOWED, STREAM_SUBJECT_OVERLAP,
            STREAM_TOO_MANY_REQUESTS, STREAM_WRONG_LAST_SEQUENCE, consumer_create, consumer_inactive_threshold_excess,
            consumer_invalid_policy, consumer_invalid_sampling, consumer_max_ack_pending_excess, invalid_json,
            outcome_unknown, pedantic, sequence_not_found, stream_general, stream_invalid_config,
            stream_msg_delete_failed, stream_wrong_last_sequence,
        };
    }
    {
        use headwater_protocol::api::level::{
            META_LEVEL, META_REQUIRED_LEVEL, META_SERVER_PREFIX, META_VERSION, Metadata, check, is_supported,
            stamp_response, stamp_stored, user_entries,
        };
    }
    {
        use headwater_protocol::api::message::{
            MsgDeleteRequest, MsgGet, MsgGetResponse, MsgSelector, StoredMessage, parse_msg_get,
        };
    }
    {
        use headwater_protocol::api::page::{
            ConsumerListRequest, ConsumerListResponse, ConsumerNamesResponse, LIST_LIMIT, NAMES_LIMIT, Page,
            SUBJECTS_LIMIT, StreamListRequest, StreamListResponse, StreamNamesResponse,
        };
    }
    {
        use headwater_protocol::api::route::{ApiRoute, PREFIX};
    }
    {
        use headwater_protocol::api::stream::{
            ClusterInfo, PeerInfo, PeerRequest, PurgeRequest, PurgeResponse, StepdownRequest, StreamCreateResponse,
            StreamInfo, StreamInfoRequest, StreamInfoResponse, StreamState,
        };
    }
    {
        use headwater_protocol::api::stream_config::{
            Compression, ConsumerLimits, Discard, ExternalStream, HEADWATER_KEYS, HEADWATER_PREFIX, PersistMode,
            Placement, Republish, Retention, SourceConsumer, Storage, StreamConfig, StreamConfigRequest, StreamSource,
            SubjectTransform,
        };
    }
    {
        use headwater_protocol::api::stream_rules::{
            Context, DEFAULT_DUPLICATE_WINDOW_NS, DESCRIPTION_BYTES_MAX, REPLICAS_MAX, SHORTEST_WINDOW_NS,
            SUBJECTS_WORK_MAX, check_subject_name, validate_stream_config, validate_stream_update,
        };
    }
    {
        use headwater_protocol::api::unsupported::{CONSUMER, STREAM, Unsupported, check_consumer, check_stream};
    }
    {
        use headwater_protocol::connect::ConnectOptions;
    }
    {
        use headwater_protocol::decode::{ClientOp, Limits, Publish, Step, next};
    }
    {
        use headwater_protocol::direct::{
            BAD_REQUEST, BatchPosition, DirectGet, EMPTY_REQUEST, END_OF_BATCH, MALFORMED_REQUEST, MESSAGE_NOT_FOUND,
            MULTI_LAST_MAX, NO_RESULTS, Pick, TOO_MANY_RESULTS, end_of_batch, message_headers,
        };
    }
    {
        use headwater_protocol::duration::{
            DurationError, HOUR, MICROSECOND, MILLISECOND, MINUTE, SECOND, format, parse, parse_unsigned,
        };
    }
    {
        use headwater_protocol::encode::{
            Address, deliver, err, hmsg, hmsg_line, info, msg, msg_line, number, ok, ping, pong,
        };
    }
    {
        use headwater_protocol::fast_ingest::{
            FastReply, ID_LEN_MAX, Operation, SUFFIX, ack, batch_tail, gap, is_fast, refused, reply_of,
        };
    }
    {
        use headwater_protocol::headers::{HeaderBlock, HeaderBuilder, Headers, VERSION_LINE};
    }
    {
        use headwater_protocol::headers::name::{
            LAST_SEQUENCE, MSG_SIZE, NUM_PENDING, REQUIRED_API_LEVEL, SEQUENCE, STREAM, SUBJECT, TIME_STAMP,
            UP_TO_SEQUENCE,
        };
    }
    {
        use headwater_protocol::info::{API_LEVEL, Info, REPORTED_VERSION};
    }
    {
        use headwater_protocol::json::{
            JsonError, from_slice, from_slice_strict, from_value, is_empty_request, nullable, to_string,
        };
    }
    {
        use headwater_protocol::pub_ack::PubAckWriter;
    }
    {
        use headwater_protocol::pull::PullRequest;
    }
    {
        use headwater_protocol::rfc3339::{ApiTime, TimeError, format};
    }
    {
        use headwater_protocol::status::{NO_RESPONDERS, Status, no_responders};
    }
    {
        use headwater_protocol::subject::{
            FilterSet, InvalidSubject, NAME_BYTES_MAX, Shape, has_wildcards, is_subset, is_valid, is_valid_literal,
            is_valid_name, matches, overlaps, shape, split_token, tokens,
        };
    }
    {
        use headwater_protocol::wire_error::WireError;
    }
}

#[test]
fn storage_keeps_its_paths() {
    {
        use headwater_storage::FileError;
    }
    {
        use headwater_storage::arrivals::{ARRIVALS_FILE, FileEntry, decode, encode, load, save};
    }
    {
        use headwater_storage::blocks::{
            BlockScan, FlushDone, FlushError, FlushJob, FlushStage, FlushWant, INDEX_EXTENSION, LogBarrier, OpenBlock,
            Pace, Replaced, ReplayFrame, Rewritten, Scrubbed, StoreLog, StoreOptions, StreamStore, TornBlock,
            block_identity, check_block, passes, remove_stream, scrub_block,
        };
    }
    {
        use headwater_storage::checkpoint::{
            BlockExtent, BlockNumber, CHECKPOINT_FILE, Checkpoint, CheckpointImage, MetaCheckpoint,
        };
    }
    {
        use headwater_storage::disk::{
            Disk, DiskEntry, DiskFile, Fault, LockGuard, NoSyncs, RealDisk, SimDisk, publish, read_exact_at, read_file,
            real_disk,
        };
    }
    {
        use headwater_storage::dump::{Dump, DumpError, inspect};
    }
    {
        use headwater_storage::failure_note::{FAILURE_NOTE_FILE, FailureNote};
    }
    {
        use headwater_storage::flusher::{FlushCallback, Flusher};
    }
    {
        use headwater_storage::hard_state::{
            DATA_FOLDERS, HARD_STATE_FILE, HardState, LOCK_FILE, empty_store, lock_store,
        };
    }
    {
        use headwater_storage::loss_file::{decode, encode, load, save};
    }
    {
        use headwater_storage::replica_file::{REPLICAS_DIR, ReplicaFile};
    }
    {
        use headwater_storage::wal::{
            AppendBatch, Damage, Done, FailureCallback, GroupScan, GroupState, LastStop, LogEnd, Need, PinnedGroup,
            ScanEnd, SegmentScan, SegmentSeq, Wal, WalEntry, WalError, WalFailure, WalOptions, WalReadError, WalScan,
            WalStats, WalWatermarks,
        };
    }
}
