//! Processes: sets of tasks that are paused and killed together.
//!
//! Tokio's watch channels and the standard hash maps wake tasks in an order that no seed controls. Wake-ups are
//! therefore held until the running task yields, and then delivered in the order in which the tasks were created.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sim::Task;
use tokio::time::shared::Instant;

/// The paused clock advances only when every task waits, so a task that runs this often at one instant is spinning.
const POLLS_PER_INSTANT_MAX: u32 = 5000;

thread_local! {
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
    static HELD: RefCell<Vec<Arc<TaskWaker>>> = const { RefCell::new(Vec::new()) };
    static TURN_DEPTH: Cell<u32> = const { Cell::new(0) };
    static NEXT_TASK: Cell<u64> = const { Cell::new(0) };
}

/// One run of a program on a host. A task belongs to the process that spawned it.
#[derive(Clone)]
pub struct Process {
    host: usize,
    shared: Arc<Mutex<Shared>>,
    pub(crate) clock_offset_ns: Arc<AtomicI64>,
}

#[derive(Default)]
struct Shared {
    state: State,
    tasks: BTreeMap<u64, Waker>,
    after_turn: Option<Arc<dyn Fn() + Send + Sync>>,
    is_disk_hung: bool,
    is_unplugged: bool,
    clock_ahead_ms: i64,
    suspended_since: Option<Instant>,
    /// The total of the suspensions that have ended.
    suspended: Duration,
}

impl Shared {
    /// How far its monotonic clock is behind.
    fn lag(&self) -> Duration {
        self.suspended + self.suspended_since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// The payload that unwinds a task which has called [`Process::exit`].
struct Exited;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Running,
    Paused,
    Killed,
}

impl Process {
    pub fn new(host: usize) -> Self {
        Self { host, shared: Arc::default(), clock_offset_ns: Arc::new(i64::MIN.into()) }
    }

    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub fn host(&self) -> usize {
        self.host
    }

    /// Calls `work` as this process.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _turn = Turn::begin(Some(self.clone()));
        work()
    }

    /// Starts a task in this process.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.enter(|| tokio::spawn(task)));
    }

    pub fn is_running(&self) -> bool {
        self.shared.lock().state == State::Running
    }

    pub fn is_killed(&self) -> bool {
        self.shared.lock().state == State::Killed
    }

    /// Calls `hook` whenever one of its tasks yields. It stands in for a condition variable that another thread awaits.
    pub fn after_each_turn(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.shared.lock().after_turn = Some(Arc::new(hook));
    }

    /// Sets its system clock, relative to the true time.
    pub fn set_clock(&self, ahead_ms: i64) {
        self.shared.lock().clock_ahead_ms = ahead_ms;
    }

    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.shared.lock().clock_ahead_ms
    }

    /// While its disk hangs, no blocking job starts.
    pub fn set_disk_hung(&self, is_hung: bool) {
        self.shared.lock().is_disk_hung = is_hung;
    }

    pub fn is_disk_hung(&self) -> bool {
        self.shared.lock().is_disk_hung
    }

    pub async fn until_disk_responds(&self) {
        while self.is_disk_hung() {
            crate::sleep_ms(50).await;
        }
    }

    /// SIGSTOP.
    pub fn pause(&self) {
        self.set(State::Paused);
    }

    /// Suspends its host until [`Process::resume`]. Its monotonic clock stops meanwhile, in the standard library and in
    /// tokio, and so do its timers. The uptime and the system clock continue.
    pub fn suspend(&self) {
        self.pause();
        let mut shared = self.shared.lock();
        if shared.state == State::Paused && shared.suspended_since.is_none() {
            shared.suspended_since = Some(Instant::now());
            crate::clock::count_suspended(1);
        }
    }

    /// SIGCONT, or the end of a suspension.
    pub fn resume(&self) {
        self.set(State::Running);
    }

    /// SIGKILL: no task is polled again. The tasks are dropped before the clock advances.
    pub fn kill(&self) {
        self.set(State::Killed);
    }

    /// As [`Process::kill`], but no kernel is left to close its connections.
    pub fn unplug(&self) {
        self.shared.lock().is_unplugged = true;
        self.kill();
    }

    pub(crate) fn is_unplugged(&self) -> bool {
        self.shared.lock().is_unplugged
    }

    /// Ends the process from one of its own tasks.
    pub fn exit(&self) -> ! {
        self.kill();
        resume_unwind(Box::new(Exited))
    }

    fn set(&self, state: State) {
        let mut shared = self.shared.lock();
        if state == State::Killed {
            shared.after_turn = None;
        }
        if state != State::Paused && shared.suspended_since.is_some() {
            (shared.suspended, shared.suspended_since) = (shared.lag(), None);
            crate::clock::count_suspended(-1);
        }
        if shared.state != state && shared.state != State::Killed {
            shared.state = state;
            shared.tasks.values().for_each(Waker::wake_by_ref);
        }
    }
}

/// Sets the current process and holds wake-ups until it is dropped.
struct Turn {
    outer: Option<Process>,
}

impl Turn {
    fn begin(process: Option<Process>) -> Self {
        TURN_DEPTH.set(TURN_DEPTH.get() + 1);
        Self { outer: Self::switch_to(process) }
    }

    fn switch_to(process: Option<Process>) -> Option<Process> {
        let lag = process.as_ref().map_or(Duration::ZERO, |process| process.shared.lock().lag());
        headwater_sim_libc::set_lag(lag);
        tokio::time::set_lag(lag);
        CURRENT.replace(process)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let process = Self::switch_to(self.outer.take()).filter(|_| TURN_DEPTH.get() == 1);
        if let Some(hook) = process.and_then(|process| process.shared.lock().after_turn.clone()) {
            hook();
        }
        TURN_DEPTH.set(TURN_DEPTH.get() - 1);
        if TURN_DEPTH.get() == 0 {
            HELD.with_borrow_mut(|held| {
                held.sort_unstable_by_key(|task| task.id);
                held.drain(..).for_each(|task| task.tokio.wake_by_ref());
            });
        }
    }
}

struct TaskWaker {
    id: u64,
    tokio: Waker,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if TURN_DEPTH.get() == 0 {
            self.tokio.wake_by_ref();
        } else {
            HELD.with_borrow_mut(|held| held.push(self));
        }
    }
}

pub(crate) fn adopt(task: Task) -> Task {
    let id = NEXT_TASK.replace(NEXT_TASK.get() + 1);
    Box::pin(Adopted { id, process: Process::current(), task: Some(task), waker: None, polls: (Instant::now(), 0) })
}

struct Adopted {
    id: u64,
    process: Option<Process>,
    task: Option<Task>,
    waker: Option<Waker>,
    polls: (Instant, u32),
}

impl Future for Adopted {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { id, process, task, waker, polls } = self.get_mut();
        let now = crate::clock::synchronize();
        *polls = (now, if polls.0 == now { polls.1 + 1 } else { 0 });
        assert!(polls.1 < POLLS_PER_INSTANT_MAX, "a task is in a busy loop");
        let waker = waker.get_or_insert_with(|| {
            if let Some(process) = process {
                process.shared.lock().tasks.insert(*id, cx.waker().clone());
            }
            Arc::new(TaskWaker { id: *id, tokio: cx.waker().clone() }).into()
        });
        match (process.as_ref().map_or(State::Running, |process| process.shared.lock().state), task) {
            (State::Running, Some(task)) => {
                let _turn = Turn::begin(process.clone());
                match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(&mut Context::from_waker(waker)))) {
                    Ok(poll) => poll,
                    Err(payload) if payload.is::<Exited>() => Poll::Ready(()),
                    Err(payload) => resume_unwind(payload),
                }
            }
            (State::Paused, _) => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for Adopted {
    fn drop(&mut self) {
        let _turn = Turn::begin(self.process.clone());
        self.task = None;
        if let Some(process) = &self.process {
            process.shared.lock().tasks.remove(&self.id);
        }
    }
}
