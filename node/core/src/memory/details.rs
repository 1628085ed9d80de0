//! Bounds on the subjects and deleted sequences that `STREAM.INFO` lists.

/// More deleted sequences than this cannot fit in the 64 MiB that may wait for a client.
const DELETED_MAX: u64 = 8_600_000;
/// A listed sequence takes about 32 bytes while the response is built, and that may take a quarter of the memory limit.
const LIMIT_BYTES_PER_DELETED: u64 = 128;
/// A page of subjects must fit in those 64 MiB too.
const SUBJECTS_BYTES_MAX: u64 = 60 << 20;
/// A page is copied about five times on its way to the client.
const LIMIT_BYTES_PER_SUBJECTS_BYTE: u64 = 32;
const SMALL_ITEMS_MAX: usize = 100;

/// How many deleted sequences a response may list under this memory limit.
pub fn deleted_max(limit: u64) -> u64 {
    DELETED_MAX.min(limit / LIMIT_BYTES_PER_DELETED)
}

/// The size of a page of subjects, as JSON, under this memory limit.
pub fn subjects_bytes_max(limit: u64) -> usize {
    SUBJECTS_BYTES_MAX.min(limit / LIMIT_BYTES_PER_SUBJECTS_BYTE) as usize
}

/// Whether a response with this many subjects and sequences needs a permit.
pub fn is_large(items: usize) -> bool {
    items > SMALL_ITEMS_MAX
}
