//! Replaces two functions of the C library in the program that links this crate, so that a simulation controls
//! `std::time::Instant`, the order of the standard hash maps, and `rand::random`, in the node and in its dependencies.
//!
//! Threads that have not called [`take_over`] get the kernel's answers.

#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::time::Duration;

use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static LAG: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static ENTROPY: Cell<Option<fn() -> u64>> = const { Cell::new(None) };
}

/// Stops the calling thread's monotonic clock, and takes its entropy from `entropy`. The thread must be new, because
/// hash maps and `rand` are seeded once for each thread.
pub fn take_over(entropy: fn() -> u64) {
    ENTROPY.set(Some(entropy));
}

/// Sets the calling thread's monotonic clock.
pub fn set_time(now: Duration) {
    NOW.set(now);
}

/// Makes that clock show this much less than was set, as on a host that has been suspended for so long.
pub fn set_lag(lag: Duration) {
    LAG.set(lag);
}

/// See clock_gettime(2).
///
/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    if clock != libc::CLOCK_MONOTONIC || ENTROPY.get().is_none() {
        // SAFETY: the caller vouches for `time`.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    }
    let now = NOW.get() - LAG.get();
    // SAFETY: the caller vouches for `time`.
    unsafe { time.write(timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() }) };
    0
}

/// See getrandom(2).
///
/// # Safety
/// `buf` must be valid for a write of `len` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buf: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
    let Some(entropy) = ENTROPY.get() else {
        // SAFETY: the caller vouches for `buf`.
        return unsafe { libc::syscall(libc::SYS_getrandom, buf, len, flags) } as ssize_t;
    };
    for at in 0..len {
        // SAFETY: the caller vouches for `buf`.
        unsafe { buf.cast::<u8>().add(at).write(entropy() as u8) };
    }
    len as ssize_t
}
