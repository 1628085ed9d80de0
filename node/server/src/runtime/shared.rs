//! Builds a component from the handles that it shares with others.

/// A struct literal in an `Arc`. A field without a value gets a clone of the variable of that name.
macro_rules! shared {
    ($($name:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        std::sync::Arc::new($($name)::+ { $($field: shared!(@value $field $($value)?)),* })
    };
    (@value $field:ident) => { $field.clone() };
    (@value $field:ident $value:expr) => { $value };
}

pub(crate) use shared;
