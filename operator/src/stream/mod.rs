//! The Stream kind.

mod target;

use headwater_crds::Stream;
use headwater_plan::Desired;

use crate::reconciler::kind::object;

object!(Stream, Desired, Desired::from_stream, |stream| stream.spec);
