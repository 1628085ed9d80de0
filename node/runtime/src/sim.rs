//! The interface that a simulator implements.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;

use crate::net::TcpStream;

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
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<dyn Simulator>>> = const { RefCell::new(None) };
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
