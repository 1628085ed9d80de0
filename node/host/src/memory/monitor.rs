//! The thread that measures the process for the budget. A busy data thread cannot delay it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use headwater_core::memory::{MemoryBudget, Pressure};
use headwater_platform::{MemoryGroup, platform};
use tokio::sync::watch;

use super::{IS_SHORT, anonymous_bytes, available_in, release_free_pages};

/// The next sample is due before growth at this rate, 1 GB/s, can reach a level that rejects.
const GROWTH_BYTES_PER_MS: u64 = 1_000_000;
const SAMPLE_MS_MIN: u64 = 5;
const SAMPLE_MS_MAX: u64 = 250;
/// The cgroup's statistics cost more to read than the process's.
const OVERHEAD_INTERVAL: Duration = Duration::from_millis(100);
const LIMIT_INTERVAL: Duration = Duration::from_secs(2);
/// mimalloc releases pages a second after they were freed, on whichever thread allocates next. Gigabytes would stall a
/// data thread, so this thread must come first, even if it is a sample late.
const RELEASE_INTERVAL: Duration = Duration::from_millis(950 - SAMPLE_MS_MAX);
const RELEASE_INTERVAL_UNDER_PRESSURE: Duration = Duration::from_millis(250);

/// Keeps a budget's use and limit current.
#[derive(Debug)]
pub struct Monitor {
    budget: Arc<MemoryBudget>,
    configured_limit: Option<u64>,
    cgroup: Option<Box<dyn MemoryGroup>>,
    /// Whether the cgroup's limit is near enough for the kernel's charges to matter.
    is_confined: bool,
    overhead: u64,
    overhead_read: Option<Instant>,
    limit_read: Option<Instant>,
    released: Option<Instant>,
}

impl Monitor {
    /// Takes a first sample and continues until the last receiver is dropped. Without a `configured_limit`, the
    /// budget follows the cgroup's.
    pub fn start(
        budget: Arc<MemoryBudget>,
        configured_limit: Option<u64>,
    ) -> std::io::Result<watch::Receiver<Pressure>> {
        let mut monitor = Self {
            budget,
            configured_limit,
            cgroup: platform().memory_group(),
            is_confined: false,
            overhead: 0,
            overhead_read: None,
            limit_read: None,
            released: None,
        };
        let (sender, receiver) = watch::channel(monitor.sample());
        std::thread::Builder::new().name("memory".to_owned()).spawn(move || {
            while !sender.is_closed() {
                std::thread::sleep(monitor.pause());
                let pressure = monitor.sample();
                sender.send_if_modified(|known| std::mem::replace(known, pressure) != pressure);
            }
        })?;
        Ok(receiver)
    }

    fn sample(&mut self) -> Pressure {
        let before = self.budget.pressure();
        // Without a free file descriptor nothing can be read, which must not look like free memory.
        let Some(mut anonymous) = anonymous_bytes() else { return before };
        if is_due(&mut self.limit_read, LIMIT_INTERVAL) {
            let limit = self.configured_limit.unwrap_or_else(|| available_in(self.cgroup.as_deref()));
            self.is_confined =
                self.cgroup.as_deref().and_then(MemoryGroup::limit).is_some_and(|hard| hard / 2 <= limit);
            self.budget.set_limit(limit);
        }
        if is_due(&mut self.overhead_read, OVERHEAD_INTERVAL) {
            let cgroup = self.cgroup.as_deref().filter(|_| self.is_confined);
            self.overhead = cgroup.map_or(0, |cgroup| cgroup.overhead(anonymous));
        }
        let interval = match before.next(anonymous + self.overhead, self.budget.limit()) {
            // Release free pages before raising the pressure level, so that they never cause it.
            next if next > before => Duration::ZERO,
            Pressure::Normal => RELEASE_INTERVAL,
            _ => RELEASE_INTERVAL_UNDER_PRESSURE,
        };
        if is_due(&mut self.released, interval) {
            release_free_pages();
            anonymous = anonymous_bytes().unwrap_or(anonymous);
        }
        let pressure = self.budget.observe(anonymous + self.overhead);
        IS_SHORT.store(pressure > Pressure::Normal, Relaxed);
        pressure
    }

    fn pause(&self) -> Duration {
        let next = if self.budget.pressure() < Pressure::High { Pressure::High } else { Pressure::Critical };
        let distance = next.threshold(self.budget.limit()).abs_diff(self.budget.used());
        Duration::from_millis((distance / GROWTH_BYTES_PER_MS).clamp(SAMPLE_MS_MIN, SAMPLE_MS_MAX))
    }
}

fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
