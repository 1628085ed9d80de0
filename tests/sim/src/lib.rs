//! A simulated operating system for a cluster on one thread: processes, TCP and random numbers under a paused clock.
//!
//! A seed determines every delay and the order in which tasks run. The `sim` test target runs the cluster.

mod clock;
mod net;
mod process;
pub mod random;

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;
use std::{io, panic, thread};

use tokio::net::TcpStream;
use tokio::sim::{Simulator, Task};
use tokio::simulated::Clocks;

pub use self::clock::{awake_ms, elapsed, true_time_ns};
pub use self::net::Net;
pub use self::process::Process;

thread_local! {
    static PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs one simulation, on a thread of its own so that no earlier one can affect it.
pub fn simulate<T: Send>(seed: u64, main: impl AsyncFnOnce(Net) -> T + Send) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICKED.set(true);
            previous(info);
        }));
    });
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(16 << 20).spawn_scoped(scope, || run_here(seed, main));
        thread.expect("a thread starts").join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

fn run_here<T>(seed: u64, main: impl AsyncFnOnce(Net) -> T) -> T {
    random::reseed(seed);
    headwater_sim_libc::take_over(random::entropy);
    headwater_sim_libc::set_time(clock::UPTIME_AT_START);
    let net = Net::default();
    tokio::sim::install(Some(Rc::new(System(net.clone()))));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without I/O starts");
    let mut main = Box::pin(main(net));
    let output = runtime.block_on(std::future::poll_fn(|context| {
        clock::synchronize();
        main.as_mut().poll(context)
    }));
    runtime.block_on(async { drop(main) });
    output
}

/// Whether any task of this simulation has panicked. Tokio would only drop the task.
pub fn has_panicked() -> bool {
    PANICKED.get()
}

/// Lets simulated time pass.
pub async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

struct System(Net);

impl Simulator for System {
    fn adopt(&self, task: Task) -> Task {
        process::adopt(task)
    }

    fn blocking(&self, job: Box<dyn FnOnce() + Send>) -> Task {
        Box::pin(async {
            sleep_ms(random::below(if random::one_in(20) { 100 } else { 5 })).await;
            if let Some(process) = Process::current() {
                process.until_disk_responds().await;
            }
            headwater_storage::wal::drive_during(job);
        })
    }

    fn connect(&self, to: SocketAddr) -> Task<io::Result<TcpStream>> {
        let from = Process::current().map_or(Net::CLIENTS, |process| process.host());
        Box::pin(self.0.clone().connect(from, to))
    }

    fn random(&self) -> u64 {
        random::next()
    }

    fn clocks(&self) -> Clocks {
        clock::read(Process::current().as_ref())
    }
}
