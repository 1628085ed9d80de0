//! Performs the effects that the machine's handlers append.

use std::sync::Arc;

use super::Driver;
use crate::machine::{Effect, Effects, Machine};

impl Driver {
    /// Empties `fx`, including the effects that are added meanwhile.
    pub(super) fn perform(self: &Arc<Self>, machine: &mut Machine, fx: &mut Effects) {
        self.status.update(machine);
        while let Some(effect) = fx.pop() {
            match effect {
                Effect::WakeLog => self.log_task.notify_one(),
                Effect::WakeLogSoon => self.log_task_soon.notify_one(),
                Effect::WakeConsumers => self.consumers.wake(),
                Effect::WakeWaiters => self.waiters.notify_waiters(),
                Effect::RequestTick => self.resume_ticks(),
                Effect::Ack(ack) => self.acks.send([ack]),
                Effect::Acks(acks) => self.acks.send(acks),
                Effect::BatchProgress(message, progress) => self.acks.send_batch_progress(&message, &progress),
                Effect::CommandDone(waiter, result) => {
                    let _timed_out = waiter.send(result);
                }
                Effect::Status { to, headers } => self.send_status(&to, None, headers.as_bytes()),
                Effect::Consumers(actions) => {
                    let actions = machine.release_actions(actions, self.has_leader_lease(), fx);
                    self.perform_actions(machine, actions, fx);
                    // An unreadable message may have stopped the replica.
                    self.status.update(machine);
                }
                Effect::Notices(notices) => {
                    for (consumer, notice) in notices {
                        self.send_notice(machine, consumer, notice);
                    }
                }
                Effect::Watch(consumer) => self.watch_subscribers(machine, consumer),
                Effect::Advise(advisory) => self.send_advisory(advisory),
                Effect::Abandoned { messages, unlisted } => self.advise_abandoned(machine, &messages, unlisted),
                Effect::Flush(job) => self.submit_flush(*job),
                Effect::PollFlushAt(at) => self.poll_flush_at(at),
                Effect::WriteMark => self.write_mark(machine),
                Effect::EraseLog => self.erase_log(machine),
                Effect::CountOverdue(entries) => self.env.wal.count_overdue_appends(entries),
                Effect::SetLogMode(mode) => self.set_log_mode(mode),
                Effect::RecordWeakMode(mode) => self.record_weak_mode(mode, machine),
                Effect::RecordStricterMode(mode) => self.record_stricter_mode(mode, machine.flush().use_files()),
                Effect::ResumeAfter(read) => self.spawn(Arc::clone(self).resume_after(read)),
                Effect::Discard(garbage) => self.discard(garbage),
                Effect::RunTimers => machine.tick_leader(&**self, self.is_low_on_space(), self.now(), fx),
                Effect::SaveLosses => self.save_losses_later(machine.flush().use_files()),
                Effect::Repair => self.spawn(Arc::clone(self).stop_when_spare()),
            }
        }
    }
}
