//! The Consumer kind.

mod target;

use headwater_crds::Consumer;
use headwater_plan::consumer::DesiredConsumer;

use crate::reconciler::kind::object;

object!(Consumer, DesiredConsumer, DesiredConsumer::new, |consumer| consumer.spec.shared_fields());
