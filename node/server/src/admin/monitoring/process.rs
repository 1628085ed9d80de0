//! Memory and CPU use of this process. Both are 0 where the kernel does not report them.

use std::time::{Duration, Instant};

use headwater_platform::platform;
use parking_lot::Mutex;

/// CPU time has a resolution of 10 ms, so a shorter interval gives noise.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

pub(crate) fn resident_bytes() -> u64 {
    platform().process_memory().map_or(0, |memory| memory.resident)
}

fn cpu_seconds() -> f64 {
    platform().cpu_time().unwrap_or_default().as_secs_f64()
}

struct Sample {
    at: Instant,
    cpu_seconds: f64,
    percent: f64,
}

/// Samples on demand, so an unmonitored node needs no timer.
pub(crate) struct CpuMeter(Mutex<Sample>);

impl CpuMeter {
    pub(crate) fn start() -> Self {
        Self(Mutex::new(Sample { at: Instant::now(), cpu_seconds: cpu_seconds(), percent: 0.0 }))
    }

    /// Mean use since the previous sample, in percent of one core.
    pub(crate) fn percent(&self) -> f64 {
        let mut last = self.0.lock();
        let elapsed = last.at.elapsed();
        if elapsed >= INTERVAL_MIN {
            let cpu_seconds = cpu_seconds();
            let share = (cpu_seconds - last.cpu_seconds).max(0.0) / elapsed.as_secs_f64();
            *last = Sample { at: Instant::now(), cpu_seconds, percent: (share * 1000.0).round() / 10.0 };
        }
        last.percent
    }
}
