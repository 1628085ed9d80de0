//! Predicts what the operator will do with an edit, for `kubectl headwater plan`.
//!
//! The steps come from the planners themselves. Each is applied to a copy of the observed state, and the planner is
//! asked again, until it has nothing left to do.

pub mod access;
pub mod cluster;
pub mod consumer;
pub mod loss;
pub mod restart;
pub mod runs;
pub mod stream;

/// One step that the operator will take.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForecastStep {
    /// Its name in status and metrics.
    pub kind: &'static str,
    pub description: String,
}

/// What will follow from an edit of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Forecast {
    /// In order.
    pub steps: Vec<ForecastStep>,
    /// What delays the steps, or keeps a part of the edit from being applied.
    pub waits: Vec<String>,
    /// The message with which the object will be `Stalled`.
    pub stalled: Option<String>,
    /// The guarantee of a stream that exists.
    pub before: Option<loss::Guarantee>,
    /// Its guarantee after the last step.
    pub after: Option<loss::Guarantee>,
}

impl Forecast {
    /// The forecast for an object that the operator will not act on.
    pub fn stalled(why: String) -> Self {
        Self { stalled: Some(why), ..Self::default() }
    }

    fn push(&mut self, kind: &'static str, description: String) {
        self.steps.push(ForecastStep { kind, description });
    }
}
