//! The forecast for a Consumer.

use super::Forecast;
use crate::consumer::{DesiredConsumer, ObservedConsumer, plan, text};
use crate::{Now, ServerStream, StreamView};

/// A consumer takes at most one step.
pub fn forecast(desired: &DesiredConsumer, observed: &ObservedConsumer, now: Now) -> Forecast {
    let planned = plan(desired, observed, now);
    let mut forecast = Forecast { stalled: planned.stalled().map(text::waiting), ..Forecast::default() };
    forecast.waits.extend(planned.waiting.iter().filter(|waiting| !waiting.needs_a_person()).map(text::waiting));
    if let Some(step) = &planned.step {
        forecast.push(text::step_name(step), text::step(step));
    }
    forecast
}

/// The observation that a stored object implies, for a user who cannot reach the nodes: its spec is assumed to be
/// applied if its status has seen the consumer.
pub fn from_status(stored: Option<&DesiredConsumer>) -> ObservedConsumer {
    let mut observed = ObservedConsumer::absent("");
    if let Some((desired, config)) = stored.and_then(|desired| Some((desired, desired.stored_config()?))) {
        let owner = Some(desired.object.owner.clone());
        observed.entry = StreamView::Present(ServerStream { config, owner, generation: 1, created: String::new() });
    }
    observed
}
