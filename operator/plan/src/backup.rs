//! Plans for `Backup` and `Restore`: the Job or CronJob that runs `headwater backup`, and the status that its runs
//! give.

mod accounts;
mod fields;
mod hold;
mod runs;
mod schedule_hold;
mod skipped;
mod status;
mod task;
mod workload;

pub use accounts::{awaited_account, ran_before_its_account};
pub use hold::{absent_restore, holds_creation, holds_schedules, restore_wait};
pub use schedule_hold::{ClusterContents, Hold, StoredStream, is_stalled, schedule_hold};
pub use skipped::skipped_note;
pub use status::{Obstacle, report, report_held};
pub use task::{Schedule, Task};
pub use workload::{CLIENT_LABEL, NAME_LABEL, OWNER_LABEL, workload};
