//! Why a stream or a consumer cannot be migrated.

use headwater_protocol::api::error::ApiError;

const AFTER_CUT_OVER: &str = "to keep the target's stream, --exclude it; to migrate it again, delete it on the target";

#[derive(Debug, thiserror::Error)]
pub(super) enum Blocker {
    #[error("the target already has a stream of this name")]
    NameTaken,
    #[error("the target has a copy of another stream of this name; delete the copy to start again")]
    CopyOfAnother,
    #[error("it was cut over, but the source was used since; {AFTER_CUT_OVER}")]
    UsedAfterCutOver,
    #[error("it was cut over at sequence {through}, but the source is now at {last}; {AFTER_CUT_OVER}")]
    MovedAfterCutOver { through: u64, last: u64 },
    #[error(
        "the source went back from sequence {copied} to {last}, so the copy may hold messages that the source \
         has lost: to keep them, --exclude it; to start again, delete the copy"
    )]
    SourceWentBack { copied: u64, last: u64 },
    #[error("it copies from {origin} through an external API or a named consumer")]
    ExternalOrigin { origin: String },
    #[error("it copies from {origin}, which is not part of this migration; migrate or exclude both")]
    OriginNotSelected { origin: String },
    #[error("it has {replicas} replicas and the target is a single node; use --replicas 1")]
    SingleNode { replicas: i64 },
    #[error("unsupported setting: {}", without_alternatives(.0))]
    Unsupported(serde_json::Error),
    #[error(transparent)]
    Invalid(#[from] ApiError),
}

fn without_alternatives(why: &serde_json::Error) -> String {
    why.to_string().split(", expected").next().unwrap_or_default().to_owned()
}
