//! API features that Headwater does not support, in one table for streams and one for consumers. A request that uses
//! one is rejected with the field's name, rather than partly obeyed.

use crate::api::consumer_config::ConsumerConfig;
use crate::api::error::{self, ApiError};
use crate::api::stream_config::StreamConfig;

/// A field and whether a configuration uses it beyond what is supported.
pub struct Unsupported<C> {
    /// The field as the API spells it, with the value where only some values are missing.
    pub field: &'static str,
    uses: fn(&C) -> bool,
}

/// Fields of streams.
pub const STREAM: &[Unsupported<StreamConfig>] = &[];

/// Fields of consumers.
pub const CONSUMER: &[Unsupported<ConsumerConfig>] = &[
    Unsupported {
        field: "deliver_group without deliver_subject",
        uses: |c| !c.deliver_group.is_empty() && !c.is_push(),
    },
    Unsupported { field: "direct", uses: |c| c.direct },
    Unsupported { field: "sourcing", uses: |c| c.sourcing },
];

fn first_used<C>(table: &[Unsupported<C>], config: &C) -> Option<String> {
    let entry = table.iter().find(|entry| (entry.uses)(config))?;
    Some(format!("{} is not supported by this server", entry.field))
}

/// Rejects a stream that uses an unsupported feature.
///
/// # Errors
/// `10052`, naming the field.
pub fn check_stream(config: &StreamConfig) -> Result<(), ApiError> {
    first_used(STREAM, config).map_or(Ok(()), |why| Err(error::stream_invalid_config(why)))
}

/// Rejects a consumer that uses an unsupported feature.
///
/// # Errors
/// `10012`, naming the field.
pub fn check_consumer(config: &ConsumerConfig) -> Result<(), ApiError> {
    first_used(CONSUMER, config).map_or(Ok(()), |why| Err(error::consumer_create(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_name_the_field() {
        let error = check_consumer(&ConsumerConfig { sourcing: true, ..Default::default() }).unwrap_err();
        assert_eq!((error.err_code, error.description.as_ref()), (10012, "sourcing is not supported by this server"));
    }

    #[test]
    fn what_nats_bench_asks_for_is_accepted() {
        let config = StreamConfig { allow_atomic: true, allow_batched: true, allow_direct: true, ..Default::default() };
        assert_eq!(check_stream(&config), Ok(()));
        assert_eq!(check_consumer(&ConsumerConfig { mem_storage: true, ..Default::default() }), Ok(()));
    }
}
