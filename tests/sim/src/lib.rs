//! A simulated operating system for a cluster on one thread: processes, TCP and random numbers under a paused clock.
//!
//! A seed determines every delay and the order in which tasks run. The `sim` test target runs the cluster.

mod net;
mod process;
pub mod random;

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;
use std::{io, panic};

use tokio::net::TcpStream;
use tokio::sim::{Simulator, Task};

pub use self::net::Net;
pub use self::process::Process;

thread_local! {
    static PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs one simulation on the calling thread.
pub fn simulate<T>(seed: u64, main: impl AsyncFnOnce(Net) -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICKED.set(true);
            previous(info);
        }));
    });
    PANICKED.set(false);
    random::reseed(seed);
    let net = Net::default();
    tokio::sim::install(Some(Rc::new(System(net.clone()))));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let output = runtime.expect("a runtime without I/O starts").block_on(main(net));
    tokio::sim::install(None);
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
            headwater_storage::wal::drive_during(job);
        })
    }

    fn connect(&self, to: SocketAddr) -> Task<io::Result<TcpStream>> {
        let from = Process::current().expect("only nodes open connections").host();
        Box::pin(self.0.clone().connect(from, to))
    }

    fn random(&self) -> u64 {
        random::next()
    }
}
