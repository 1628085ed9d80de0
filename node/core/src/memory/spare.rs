//! Spare capacity, which a burst leaves in a buffer and thousands of streams or consumers multiply.

/// Shrinks each collection to twice its length, and to no less than its first allocation.
macro_rules! trim {
    ($($collection:expr),+) => {{
        $($collection.shrink_to((2 * $collection.len()).max(4));)+
    }};
}
pub(crate) use trim;
