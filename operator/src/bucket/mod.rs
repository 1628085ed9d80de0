//! The KeyValue and ObjectStore kinds, which are reconciled as the streams that store them.

use headwater_crds::{Bucket as _, KeyValue, ObjectStore};
use headwater_plan::Desired;

use crate::reconciler::kind::object;

object!(KeyValue, Desired, Desired::from_bucket, |bucket| bucket.to_stream().spec);
object!(ObjectStore, Desired, Desired::from_bucket, |bucket| bucket.to_stream().spec);
