//! The kinds that are converted, and their validation.

use headwater_crds::{
    Consumer, ConsumerSpec, KeyValue, KeyValueSpec, ObjectStore, ObjectStoreSpec, Stream, StreamSpec,
};
use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::{Desired, Problems};
use serde_yaml::{Error, Value, from_value};

/// NACK and Headwater use the same names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Stream,
    Consumer,
    KeyValue,
    ObjectStore,
}

impl Kind {
    pub(super) fn parse(name: &str) -> Option<Self> {
        [Self::Stream, Self::Consumer, Self::KeyValue, Self::ObjectStore].into_iter().find(|kind| kind.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Stream => "Stream",
            Self::Consumer => "Consumer",
            Self::KeyValue => "KeyValue",
            Self::ObjectStore => "ObjectStore",
        }
    }

    /// Checks the types of a spec's fields.
    pub(super) fn parse_spec(self, spec: Value) -> Result<(), Error> {
        match self {
            Self::Stream => from_value::<StreamSpec>(spec).map(drop),
            Self::Consumer => from_value::<ConsumerSpec>(spec).map(drop),
            Self::KeyValue => from_value::<KeyValueSpec>(spec).map(drop),
            Self::ObjectStore => from_value::<ObjectStoreSpec>(spec).map(drop),
        }
    }

    /// What the operator would find wrong with the object.
    pub(super) fn problems(self, object: Value) -> Result<Option<Problems>, Error> {
        Ok(match self {
            Self::Stream => Desired::from_stream(&from_value::<Stream>(object)?).err(),
            Self::Consumer => DesiredConsumer::new(&from_value::<Consumer>(object)?).err(),
            Self::KeyValue => Desired::from_bucket(&from_value::<KeyValue>(object)?).err(),
            Self::ObjectStore => Desired::from_bucket(&from_value::<ObjectStore>(object)?).err(),
        })
    }
}
