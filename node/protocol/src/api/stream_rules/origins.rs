//! Rules for `mirror` and `sources` that need no other stream.

use std::collections::BTreeSet;

use super::invalid;
use crate::api::error::ApiError;
use crate::api::stream_config::{StreamConfig, StreamSource};
use crate::mapping::Mapping;
use crate::subject::{self, FilterSet};

/// Each source has a task at the leader and a cursor in every checkpoint (I-14).
const SOURCES_MAX: usize = 4096;
/// A source's filters and destinations are repeated in a header of each message.
const TRANSFORMS_BYTES_MAX: usize = 16 << 10;

/// nats-server has separate codes for the same mistake in a mirror and in a source.
struct Role {
    noun: &'static str,
    bad_name: ApiError,
    overlap: ApiError,
    filter_and_transforms: u16,
    bad_src: u16,
    bad_dest: u16,
    bad_consumer: u16,
}

const MIRROR: Role = Role {
    noun: "mirror",
    bad_name: ApiError::new(400, 10142, "mirrored stream name is invalid"),
    overlap: ApiError::new(400, 10152, "mirror subject filters can not overlap"),
    filter_and_transforms: 10150,
    bad_src: 10151,
    bad_dest: 10154,
    bad_consumer: 10213,
};

const SOURCE: Role = Role {
    noun: "source",
    bad_name: ApiError::new(400, 10141, "sourced stream name is invalid"),
    overlap: ApiError::new(400, 10147, "source filters can not overlap"),
    filter_and_transforms: 10144,
    bad_src: 10145,
    bad_dest: 10146,
    bad_consumer: 10215,
};

fn reject(err_code: u16, why: String) -> Result<(), ApiError> {
    Err(ApiError { code: 400, err_code, description: why.into() })
}

pub(super) fn check(config: &StreamConfig) -> Result<(), ApiError> {
    match &config.mirror {
        Some(mirror) => check_mirror(config).and_then(|()| check_origin(mirror, &MIRROR)),
        None if config.mirror_direct => invalid("stream has no mirror but does have mirror direct"),
        None if config.sources.is_empty() => Ok(()),
        None => check_sources(config),
    }
}

fn check_mirror(config: &StreamConfig) -> Result<(), ApiError> {
    let conflicts = [
        (config.first_seq > 0, 10143, "have first sequence configured"),
        (!config.subjects.is_empty(), 10034, "contain subjects"),
        (!config.sources.is_empty(), 10031, "also contain other sources"),
        (config.allow_msg_counter, 10173, "also calculate counters"),
        (config.allow_atomic, 10198, "also use atomic publishing"),
        (config.allow_batched, 10209, "also use batch publishing"),
        (config.allow_msg_schedules, 10186, "also schedule messages"),
    ];
    match conflicts.into_iter().find(|(applies, ..)| *applies) {
        Some((_, err_code, what)) => reject(err_code, format!("stream mirrors can not {what}")),
        None if config.subject_delete_marker_ttl > 0 => invalid("subject delete markers forbidden on mirrors"),
        None => Ok(()),
    }
}

fn check_sources(config: &StreamConfig) -> Result<(), ApiError> {
    if config.allow_msg_schedules {
        return Err(ApiError::new(400, 10187, "stream source can not also schedule messages"));
    }
    if config.sources.len() > SOURCES_MAX {
        return invalid(format_args!("a stream can have at most {SOURCES_MAX} sources"));
    }
    let mut seen = BTreeSet::new();
    for source in &config.sources {
        check_origin(source, &SOURCE)?;
        if source.is_import() {
            return invalid(format_args!("source {:?}: only a mirror can be imported", source.name));
        }
        if !seen.insert(source.identity()) {
            return Err(ApiError::new(400, 10140, "duplicate source configuration detected"));
        }
    }
    Ok(())
}

fn check_origin(origin: &StreamSource, role: &Role) -> Result<(), ApiError> {
    let (noun, name) = (role.noun, &origin.name);
    if !subject::is_valid_name(name) || name.len() > subject::NAME_BYTES_MAX {
        return Err(role.bad_name.clone());
    }
    check_filters(origin, role)?;
    if let Some(consumer) = &origin.consumer
        && !(origin.takes_everything()
            && subject::is_valid_name(&consumer.name)
            && subject::is_valid_literal(consumer.deliver_subject.as_bytes()))
    {
        return reject(role.bad_consumer, format!("stream {noun} consumer config is invalid"));
    }
    let why = match &origin.external {
        _ if i64::try_from(origin.opt_start_seq).is_err() => "opt_start_seq is too large",
        Some(external) if external.remote().is_none() => "external.api must be $JS.NAME.API, with the name of a remote",
        Some(external) if !external.deliver.is_empty() => "external.deliver is not supported by this server",
        Some(_) if origin.consumer.is_some() => "consumer can not be combined with external",
        Some(_) if origin.is_import() && !origin.takes_everything() => "an import can not have filters or a start",
        _ => return Ok(()),
    };
    invalid(format_args!("{noun} {name:?}: {why}"))
}

fn check_filters(origin: &StreamSource, role: &Role) -> Result<(), ApiError> {
    let (noun, filter, transforms) = (role.noun, &origin.filter_subject, &origin.subject_transforms);
    if !filter.is_empty() && !transforms.is_empty() {
        let why = format!("{noun} with multiple subject transforms cannot also have a single subject filter");
        return reject(role.filter_and_transforms, why);
    }
    if !filter.is_empty() && !subject::is_valid(filter.as_bytes()) {
        let description = format!("subject filter '{filter}' for the {noun}: invalid subject").into();
        return Err(ApiError { code: 500, err_code: 10049, description });
    }
    let (mut earlier, mut bytes) = (FilterSet::new(), filter.len());
    for transform in transforms {
        let src = if transform.src.is_empty() { ">" } else { &transform.src };
        if !subject::is_valid(src.as_bytes()) {
            return reject(role.bad_src, format!("{noun} transform source: invalid subject {src}"));
        }
        if let Err(why) = Mapping::new(src, &transform.dest)
            && !transform.dest.is_empty()
        {
            return reject(role.bad_dest, format!("{noun} transform: {why}"));
        }
        if earlier.overlapping(src.as_bytes()).is_some() {
            return Err(role.overlap.clone());
        }
        earlier.insert(src.as_bytes());
        bytes += src.len() + transform.dest.len();
        if bytes > TRANSFORMS_BYTES_MAX {
            break;
        }
    }
    if bytes > TRANSFORMS_BYTES_MAX {
        return invalid(format_args!("{noun} {:?}: its filters exceed {TRANSFORMS_BYTES_MAX} bytes", origin.name));
    }
    Ok(())
}
