//! Sizes such as `10Gi` and durations such as `7d` in manifests.

use std::fmt;

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::Deserializer;
use serde::de::{Error, Unexpected, Visitor};

use crate::cluster::Quantity;

/// A Go duration, optionally after whole days. CEL cannot parse days, so rules rely on `d` meaning at least one.
pub(crate) const DURATION: &str = r"^([1-9][0-9]{0,4}d)?([0-9]+(\.[0-9]+)?(ns|us|ms|s|m|h))*$";

/// The digits are limited so that every admitted size fits into an `i64`.
const SIZE: &str = r"^([0-9]{1,18}|[0-9]{1,9}(\.[0-9]{1,3})?(k|Ki|Mi?|Gi?)|[0-9]{1,6}(\.[0-9]{1,3})?Ti?|[0-9]{1,3}(\.[0-9]{1,3})?Pi?)$";

/// A CEL rule that the duration in field `short` does not exceed the one in `long`, unless that is zero.
pub(crate) fn at_most(short: &str, long: &str) -> String {
    let seconds = |field: &str| {
        format!(
            "(self.{field}.contains('d') ? int(self.{field}.split('d')[0]) * 86400 \
             + (self.{field}.endsWith('d') ? 0 : duration(self.{field}.split('d')[1]).getSeconds()) \
             : duration(self.{field}).getSeconds())"
        )
    };
    format!(
        "!has(self.{short}) || !has(self.{long}) \
         || (!self.{long}.contains('d') && duration(self.{long}) == duration('0s')) \
         || (self.{short}.contains('d') || self.{long}.contains('d') \
         ? {} <= {} : duration(self.{short}) <= duration(self.{long}))",
        seconds(short),
        seconds(long)
    )
}

pub(crate) fn size_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"x-kubernetes-int-or-string": true, "minimum": -1, "maxLength": 32, "pattern": SIZE})
}

/// Reads a number of bytes from an integer or a quantity.
pub(crate) fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    deserializer.deserialize_any(Size)
}

struct Size;

impl Visitor<'_> for Size {
    type Value = Option<i64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a size such as 1048576, 500M or 10Gi")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<Self::Value, E> {
        Ok(Some(bytes))
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<Self::Value, E> {
        i64::try_from(bytes).map(Some).map_err(|_| E::invalid_value(Unexpected::Unsigned(bytes), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        let bytes = Quantity::from(text).bytes().ok().and_then(|bytes| i64::try_from(bytes).ok());
        // A fraction of a byte must not round down to 0, which means unlimited.
        let bytes = bytes.filter(|bytes| *bytes > 0 || !text.contains(|c: char| ('1'..='9').contains(&c)));
        bytes.map(Some).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}
