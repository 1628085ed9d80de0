//! How much work one slice may do before other tasks get the thread (ADR 0026).

/// Work that may still be done. A unit is about one cache miss, or 0.1 µs.
///
/// A budget only decides where work pauses. No result depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    limit: u64,
    spent: u64,
}

impl Budget {
    /// Units in a slice: one to two milliseconds.
    pub const SLICE_UNITS: u64 = 1 << 14;

    /// A budget of this many units, and at least one.
    pub fn new(units: u64) -> Self {
        Self { limit: units.max(1), spent: 0 }
    }

    /// The budget of one slice.
    pub fn slice() -> Self {
        Self::new(Self::SLICE_UNITS)
    }

    /// For work that blocks no other task.
    pub fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// Counts work. The last step of a slice may exceed the limit.
    pub fn spend(&mut self, units: u64) {
        self.spent = self.spent.saturating_add(units);
    }

    /// Whether the slice must end.
    pub fn is_spent(&self) -> bool {
        self.spent >= self.limit
    }

    /// Units spent so far.
    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Units that are left.
    pub fn left(&self) -> usize {
        usize::try_from(self.limit.saturating_sub(self.spent)).unwrap_or(usize::MAX)
    }

    /// Whether a step of this cost fits a whole slice.
    pub fn fits(&self, units: u64) -> bool {
        units <= self.limit
    }
}
