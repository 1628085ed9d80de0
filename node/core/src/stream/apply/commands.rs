//! Starts a command: makes the changes that take constant time, and lists the steps for the rest.

use roaring::RoaringTreemap;
use smallvec::smallvec;

use super::steps::{Step, Steps, Which};
use super::{Done, Rejection, StreamEvent};
use crate::consumer::{ConsumerEntry, Filters};
use crate::durability::DurabilityOutcome;
use crate::frame::Frame;
use crate::ids::{Generation, LogPosition, StreamSeq};
use crate::stream::consumers::Operations;
use crate::stream::superseded::Predecessors;
use crate::stream::{Command, ConfigChange, Discard, Purge, Retention, StreamState};
use crate::subject_index::{PerSubject, Selection, is_everything};

impl StreamState {
    /// `frame` carries the command, and names the rules that it follows.
    pub(super) fn plan_command(
        &mut self,
        at: LogPosition,
        command: Command,
        frame: &Frame,
        done: &mut Done,
    ) -> Result<Steps, Rejection> {
        Ok(match command {
            Command::Expire(expire) => {
                self.log_time = self.log_time.max(expire.now);
                let most = u64::from(expire.max_count);
                smallvec![
                    Step::ExpireIds,
                    Step::ExpireByTtl { most },
                    Step::ExpireByAge { next: StreamSeq::FIRST, most }
                ]
            }
            Command::ExpireListed(expire) => {
                self.log_time = self.log_time.max(expire.now);
                self.age_from = expire.age_from;
                let mut steps =
                    self.plan_removal(expire.seqs.iter().map(|seq| seq.get()).collect(), Which::Expired, frame);
                steps.insert(0, Step::ExpireIds);
                steps
            }
            Command::Purge(purge) => self.plan_purge(&purge),
            Command::DeleteMessage(delete) if !self.is_live(delete.seq) => return Err(Rejection::NotFound),
            Command::DeleteMessage(delete) => {
                if delete.erase {
                    self.consumers.letters.set_body(delete.seq, None);
                    done.events.push(StreamEvent::Erase(delete.seq));
                }
                self.plan_removal([delete.seq.get()].into(), Which::All, frame)
            }
            Command::Config(change) => self.plan_config(*change)?,
            Command::Advance(advance) => {
                self.advance_cursor(advance)?;
                Steps::new()
            }
            Command::Consumers(body) => {
                let entry = ConsumerEntry::decode(&body).map_err(|_| Rejection::Malformed)?;
                smallvec![Step::Consumers(Box::new(Operations::new(entry, frame.has_level_4_rules())))]
            }
            Command::Durability(command) => match self.durability.apply(at.index, &command) {
                DurabilityOutcome::Done => {
                    done.events.push(StreamEvent::Durability);
                    Steps::new()
                }
                refused => return Err(Rejection::Durability(refused)),
            },
            Command::Remove(_) => {
                self.removed = true;
                done.events.push(StreamEvent::Removed);
                Steps::new()
            }
        })
    }

    /// Removes messages that need not be the oldest of their subjects.
    fn plan_removal(&self, seqs: RoaringTreemap, which: Which, frame: &Frame) -> Steps {
        let has_predecessors = self.messages > self.subjects.subject_count();
        let span = has_predecessors.then(|| self.consumers.initial_span()).flatten();
        let search = span.map(|span| Predecessors::of(seqs.clone(), span, frame.has_level_5_rules()));
        let search = search.map(|search| Step::Supersede(Box::new(search)));
        search.into_iter().chain([Step::remove(seqs, which)]).collect()
    }

    fn plan_purge(&self, purge: &Purge) -> Steps {
        let newest = purge.up_to_last.min(self.last_seq);
        // On the wire a zero is an absent field.
        let bound = match purge.seq.map(StreamSeq::get) {
            None | Some(0) => newest,
            Some(seq) => newest.min(StreamSeq::new(seq - 1)),
        };
        let keep = purge.keep.unwrap_or(0);
        let filter = purge.filter.as_deref().unwrap_or("").as_bytes();
        if !is_everything(filter) {
            let selection = Selection::new(&[filter], self.first_seq..=bound, PerSubject::All);
            return smallvec![Step::select(selection, Which::All, keep)];
        }
        if bound == self.last_seq && keep == 0 {
            return smallvec![Step::Clear { next: self.first_seq }];
        }
        smallvec![Step::TrimTo { remaining: self.messages - self.live_count_up_to(bound).saturating_sub(keep) }]
    }

    fn plan_config(&mut self, change: ConfigChange) -> Result<Steps, Rejection> {
        let ConfigChange { mut settings, config_json, generation } = change;
        if generation < self.generation {
            return Err(Rejection::Stale { given: generation, current: self.generation });
        }
        // Storage cannot change, and the count of bytes depends on it.
        if self.generation != Generation::default() {
            settings.storage = self.settings.storage;
        }
        if self.messages == 0 {
            self.last_seq = settings.starting_after(self.last_seq);
            self.first_seq = self.last_seq.next();
        }
        let mut steps: Steps = smallvec![Step::ExpireIds];
        if settings.needs_whole_index() {
            steps.push(Step::Warm);
        }
        if settings.retention == Retention::Interest && self.settings.retention != Retention::Interest {
            steps.push(self.drop_unneeded(&Filters::default()));
        }
        self.settings = settings;
        steps.extend(self.plan_limits(true));
        steps.push(Step::Configure { config_json, generation });
        Ok(steps)
    }

    /// The steps that bring the stream within its limits on messages and bytes, and if `per_subject` within that one.
    pub(in crate::stream) fn plan_limits(&mut self, per_subject: bool) -> Steps {
        self.consumers.letters.has_paused_limit &= !per_subject;
        let (settings, mut steps) = (&self.settings, Steps::new());
        if let Some(max) = settings.limits.max_msgs_per_subject.filter(|_| per_subject)
            && !(settings.discard == Discard::New && settings.discard_new_per_subject)
        {
            let excess = Selection::new(&[">"], self.first_seq..=self.last_seq, PerSubject::AllButNewest(max));
            steps.push(Step::select(excess, Which::Excess, 0));
        }
        if settings.discard == Discard::Old {
            steps.push(Step::EnforceTotals);
        }
        steps
    }
}
