//! What a simulation has in place of the state of a real thread or process. Without the `sim` feature there is none.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

/// A reading of a simulated process's clocks.
pub struct Clocks {
    pub uptime_ns: i64,
    /// The host's wall clock.
    pub system_ns: i64,
    /// Stands in for the static in which a real process keeps its clock's offset. It starts as `i64::MIN`.
    pub offset_ns: Arc<AtomicI64>,
}

/// Whether the calling thread runs a simulation.
#[inline]
#[must_use]
pub fn is_active() -> bool {
    cfg_select! {
        feature = "sim" => crate::sim::is_active(),
        _ => false,
    }
}

/// The simulated data thread that the calling task belongs to.
#[inline]
#[must_use]
pub fn thread() -> Option<usize> {
    #[cfg(feature = "sim")]
    if let Some(thread) = crate::sim::thread() {
        return Some(thread);
    }
    None
}

/// The clocks of the calling simulated process.
#[inline]
#[must_use]
pub fn clocks() -> Option<Clocks> {
    #[cfg(feature = "sim")]
    if let Some(simulator) = crate::sim::current() {
        return Some(simulator.clocks());
    }
    None
}
