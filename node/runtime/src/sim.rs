//! The interface that a simulator implements.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;

use crate::net::TcpStream;
use crate::simulated::Clocks;

/// A boxed future.
pub type Task<T = ()> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Stands in for the operating system on one thread.
pub trait Simulator {
    /// Wraps a new task of the calling process. The wrapper may suspend the task or drop it.
    fn adopt(&self, task: Task) -> Task;
    /// Returns a future that runs a blocking job on this thread.
    fn blocking(&self, job: Box<dyn FnOnce() + Send>) -> Task;
    /// Opens a connection from the calling process.
    fn connect(&self, to: SocketAddr) -> Task<io::Result<TcpStream>>;
    /// The seed's next random number.
    fn random(&self) -> u64;
    /// Reads the clocks of the calling process. By default they stand at 0.
    #[doc(hidden)]
    fn clocks(&self) -> Clocks {
        Clocks { uptime_ns: 0, system_ns: 0, offset_ns: std::sync::Arc::default() }
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<dyn Simulator>>> = const { RefCell::new(None) };
    static THREAD: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Makes the caller count as a simulated data thread, or as any other thread, until it is dropped.
#[doc(hidden)]
pub struct OnThread(Option<usize>);

impl OnThread {
    #[must_use]
    pub fn enter(thread: Option<usize>) -> Self {
        Self(THREAD.replace(thread))
    }
}

impl Drop for OnThread {
    fn drop(&mut self) {
        THREAD.set(self.0);
    }
}

pub(crate) fn thread() -> Option<usize> {
    THREAD.get()
}

/// Sets or removes the calling thread's simulator.
pub fn install(simulator: Option<Rc<dyn Simulator>>) {
    CURRENT.set(simulator);
}

/// Whether the calling thread has a simulator.
#[must_use]
pub fn is_active() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

pub(crate) fn current() -> Option<Rc<dyn Simulator>> {
    CURRENT.with_borrow(Clone::clone)
}
