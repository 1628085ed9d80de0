//! The kinds that are converted, and their validation.

use std::sync::LazyLock;

use headwater_crds::{
    Consumer, ConsumerSpec, KeyValue, KeyValueSpec, ObjectStore, ObjectStoreSpec, Stream, StreamSpec,
};
use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::{Desired, Problems};
use serde_yaml::{Error, Value, from_value};

/// NACK and Headwater use the same names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Kind {
    Stream,
    Consumer,
    KeyValue,
    ObjectStore,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Stream, Self::Consumer, Self::KeyValue, Self::ObjectStore];

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.to_string() == name)
    }

    /// Our schema, which tells the reader where NACK has strings too.
    pub(super) fn nack_schema(self) -> &'static serde_json::Value {
        static SCHEMAS: LazyLock<[serde_json::Value; 4]> = LazyLock::new(|| {
            Kind::ALL.map(|kind| {
                let mut schema = headwater_manifest::schema(&kind.to_string()).expect("the kind has a CRD").clone();
                if let Some(nanoseconds) = schema.pointer_mut("/properties/spec/properties/limitMarkerTtl/type") {
                    *nanoseconds = "integer".into();
                }
                schema
            })
        });
        &SCHEMAS[self as usize]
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
