//! The kinds that a manifest file can hold.

use headwater_crds::{
    Consumer, ConsumerSpec, KeyValue, KeyValueSpec, ObjectStore, ObjectStoreSpec, Stream, StreamSpec,
};
use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::{Desired, Problems};
use serde::de::DeserializeOwned;

/// A validated manifest.
pub(super) enum Valid {
    Stream(Desired),
    Consumer(DesiredConsumer),
}

pub(super) trait Kind: DeserializeOwned {
    type Spec: DeserializeOwned;

    /// A missing name gets a placeholder, so that the other problems are found too.
    fn validate(self) -> Result<Valid, Problems>;
}

macro_rules! kind {
    ($kind:ty, $spec:ty, $validate:path, $valid:path) => {
        impl Kind for $kind {
            type Spec = $spec;

            fn validate(mut self) -> Result<Valid, Problems> {
                self.metadata.name.get_or_insert_with(|| "unnamed".to_owned());
                self.metadata.namespace.get_or_insert_with(|| "default".to_owned());
                $validate(&self).map($valid)
            }
        }
    };
}

kind!(Stream, StreamSpec, Desired::from_stream, Valid::Stream);
kind!(KeyValue, KeyValueSpec, Desired::from_bucket, Valid::Stream);
kind!(ObjectStore, ObjectStoreSpec, Desired::from_bucket, Valid::Stream);
kind!(Consumer, ConsumerSpec, DesiredConsumer::new, Valid::Consumer);
