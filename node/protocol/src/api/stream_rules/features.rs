//! Rules for `first_seq`, placement, counters, delete markers, schedules, subject transforms and republishing.

use super::invalid;
use crate::api::error::{self, ApiError};
use crate::api::stream_config::{Discard, Placement, Retention, StreamConfig};
use crate::mapping::Mapping;
use crate::subject;

/// Leaves half of the valid sequences for messages.
const FIRST_SEQ_MAX: u64 = 1 << 62;
const MARKER_TTL_NS_MIN: i64 = 1_000_000_000;

/// Validates the features and turns on what they imply. The subjects must be final.
pub(super) fn normalize(config: &mut StreamConfig, pedantic: bool) -> Result<(), ApiError> {
    if config.first_seq > FIRST_SEQ_MAX {
        return invalid(format_args!("first_seq can not be larger than {FIRST_SEQ_MAX}"));
    }
    config.placement.take_if(|placement| *placement == Placement::default());
    if config.placement.as_ref().is_some_and(|placement| !placement.preferred.is_empty()) {
        return invalid("preferred server not permitted in placement");
    }
    check_counter(config)?;
    normalize_markers(config, pedantic)?;
    if config.allow_msg_schedules {
        if discards_new(config) {
            return invalid("message scheduling cannot use discard new");
        }
        imply_rollups(config, pedantic, "message scheduling")?;
    }
    check_transform(config)?;
    normalize_republish(config, pedantic)
}

/// Sealing sets `discard: new` on any stream, which must not make its configuration invalid.
fn discards_new(config: &StreamConfig) -> bool {
    config.discard == Discard::New && !config.sealed
}

fn check_counter(config: &StreamConfig) -> Result<(), ApiError> {
    let conflicts = [
        (discards_new(config), "cannot use discard new"),
        (config.allow_msg_ttl || config.subject_delete_marker_ttl > 0, "cannot use message TTLs"),
        (config.allow_msg_schedules, "cannot use message schedules"),
        (config.retention != Retention::Limits, "can only use limits retention"),
    ];
    match conflicts.into_iter().find(|(applies, _)| config.allow_msg_counter && *applies) {
        Some((_, why)) => invalid(format_args!("counter stream {why}")),
        None => Ok(()),
    }
}

fn normalize_markers(config: &mut StreamConfig, pedantic: bool) -> Result<(), ApiError> {
    match config.subject_delete_marker_ttl {
        ..0 => invalid("subject delete marker TTL must not be negative"),
        0 => Ok(()),
        1..MARKER_TTL_NS_MIN => invalid("subject delete marker TTL must be at least 1 second"),
        _ if pedantic && !config.allow_msg_ttl => {
            invalid("subject delete marker cannot be set if message TTLs are disabled")
        }
        _ => {
            config.allow_msg_ttl = true;
            imply_rollups(config, pedantic, "subject delete marker")
        }
    }
}

fn imply_rollups(config: &mut StreamConfig, pedantic: bool, feature: &str) -> Result<(), ApiError> {
    if config.allow_rollup_hdrs || config.sealed {
        return Ok(());
    }
    if pedantic {
        return invalid(format_args!("{feature} cannot be set if roll-ups are disabled"));
    }
    config.allow_rollup_hdrs = true;
    config.deny_purge = false;
    Ok(())
}

fn check_transform(config: &StreamConfig) -> Result<(), ApiError> {
    let Some(transform) = &config.subject_transform else { return Ok(()) };
    let reject = |err_code, why: String| Err(ApiError { code: 400, err_code, description: why.into() });
    if !transform.src.is_empty() && !subject::is_valid(transform.src.as_bytes()) {
        return reject(10155, format!("stream transform source: invalid subject {}", transform.src));
    }
    match Mapping::new(&transform.src, &transform.dest) {
        // An empty destination turns the mapping off.
        Err(why) if !transform.dest.is_empty() => reject(10156, format!("stream transform: {why}")),
        _ => Ok(()),
    }
}

fn normalize_republish(config: &mut StreamConfig, pedantic: bool) -> Result<(), ApiError> {
    let Some(republish) = &mut config.republish else { return Ok(()) };
    if republish.src.is_empty() {
        if pedantic {
            return Err(error::pedantic("republish source can not be empty"));
        }
        republish.src.push('>');
    }
    // If every message is transformed, `>` to `>` means "under the stored subject".
    if let Some(transform) = &config.subject_transform
        && config.subjects == [transform.src.as_str()]
        && (republish.src.as_str(), republish.dest.as_str()) == (">", ">")
    {
        if pedantic {
            return Err(error::pedantic("implicit republish based on subject transform"));
        }
        republish.src.clone_from(&transform.dest);
        republish.dest.clone_from(&transform.dest);
    }
    let (src, dest) = (&republish.src, &republish.dest);
    if dest.is_empty() {
        return Ok(());
    }
    if config.subjects.iter().any(|captured| subject::overlaps(captured.as_bytes(), dest.as_bytes())) {
        return invalid("stream configuration for republish destination forms a cycle");
    }
    if Mapping::new(src, dest).is_err() {
        return invalid(format_args!(
            "stream configuration for republish with transform from '{src}' to '{dest}' not valid"
        ));
    }
    Ok(())
}
