//! The steps and waits of a consumer as text.

use crate::wording::{self, Kind};
use crate::{Step, WaitingOn};

/// Name of the step in metrics and logs.
pub fn step_name(step: &Step) -> &'static str {
    match step {
        Step::CreateStream { .. } => "CreateConsumer",
        Step::UpdateStream { .. } => "UpdateConsumer",
        Step::DeleteStream { .. } => "DeleteConsumer",
        other => other.kind(),
    }
}

/// A step in one line.
pub fn step(step: &Step) -> String {
    wording::step(Kind::Consumer, step)
}

/// A wait in one line.
pub fn waiting(waiting: &WaitingOn) -> String {
    wording::wait(Kind::Consumer, waiting)
}
