//! The wall clock, which the planner does not read by itself.

use headwater_plan::Now;

pub(crate) fn now() -> Now {
    Now::from_unix_ms(jiff::Timestamp::now().as_millisecond())
}
