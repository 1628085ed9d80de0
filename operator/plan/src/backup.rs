//! Plans for `Backup` and `Restore`: the Job or CronJob that runs `headwater backup`, and the status that its runs
//! give.

mod hold;
mod runs;
mod status;
mod task;
mod workload;

pub use hold::{holds_creation, holds_schedules};
pub use status::{Obstacle, report};
pub use task::{Schedule, Task};
pub use workload::{CLIENT_LABEL, NAME_LABEL, OWNER_LABEL, workload};
