//! Tokio, with hooks for the deterministic simulator.
//!
//! The crates that the simulator runs depend on this one under the name `tokio`, so they cannot start a task or open a
//! socket behind its back. In the shipped binary this crate only re-exports tokio, and the queries of [`simulated`] are
//! constants. With the `sim` feature, tasks, `select!` and TCP first look for a simulator on the calling thread, and
//! use tokio if there is none. Timers then follow the clock of the simulated host.

#[cfg(feature = "sim")]
pub mod net;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod runtime;
#[cfg(feature = "sim")]
pub mod sim;
#[doc(hidden)]
pub mod simulated;
#[cfg(feature = "sim")]
pub mod task;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod time;

#[cfg(feature = "sim")]
pub use task::spawn;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use tokio::select as tokio_select;
pub use tokio::*;

/// A random number for jitter and timeouts. In a simulation it comes from the seed.
#[must_use]
pub fn random() -> u64 {
    #[cfg(feature = "sim")]
    if let Some(simulator) = sim::current() {
        return simulator.random();
    }
    rand::random()
}

/// Tokio's `select!`. A simulation polls the branches in order, because tokio's random choice cannot be seeded.
#[cfg(feature = "sim")]
#[macro_export]
macro_rules! select {
    (biased; $($branches:tt)*) => { $crate::tokio_select! { biased; $($branches)* } };
    ($($branches:tt)*) => {
        if $crate::sim::is_active() {
            $crate::tokio_select! { biased; $($branches)* }
        } else {
            $crate::tokio_select! { $($branches)* }
        }
    };
}
