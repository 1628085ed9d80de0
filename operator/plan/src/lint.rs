//! An independent safety check of the stream planner's plans.
//!
//! The rules are evaluated on the observation, without calling the planner, so that a bug there is caught here. A plan
//! that violates a rule is not executed.

use headwater_admin::lint::Checks;
pub use headwater_admin::lint::{Rule, Violation, withheld};
use headwater_crds::jetstream::differences;
use headwater_crds::{AdoptionPolicy, DeletionPolicy, UpdatePolicy};
use serde_json::Value;

use crate::desired::Desired;
use crate::observed::{Observed, ServerStream, StreamView};
use crate::step::{Plan, Step};
use crate::time::Now;

/// Checks a plan against every rule.
///
/// # Errors
/// Every violation at once.
pub fn lint(desired: &Desired, observed: &Observed, plan: &Plan, now: Now) -> Result<(), Vec<Violation>> {
    let mut lint = Lint { desired, observed, checks: Checks::new(observed, now) };
    match &plan.step {
        Some(step) => lint.step(step),
        None => lint.without_step(plan),
    }
    lint.checks.finish()
}

struct Lint<'a> {
    desired: &'a Desired,
    observed: &'a Observed,
    checks: Checks<'a>,
}

impl Lint<'_> {
    fn step(&mut self, step: &Step) {
        self.checks.require(!self.desired.paused, Rule::PausedMeansStill, step.kind());
        if let Step::CreateStream { config } = step {
            self.create(config);
            return;
        }
        let StreamView::Present(server) = &self.observed.stream else {
            self.checks.require(false, Rule::KnownStream, "the stream was not seen");
            return;
        };
        if !matches!(step, Step::DeleteStream { .. }) {
            let why = step.kind();
            self.checks.require(!self.desired.deleting, Rule::DeletingMeansDelete, why);
        }
        match step {
            Step::CreateStream { .. } => {}
            Step::UpdateStream { config, generation, .. } => {
                let allowed = self.owned(server) && self.desired.update == UpdatePolicy::Enforce;
                self.checks.require(allowed, Rule::PolicyAllows, "update");
                self.put(server, config, *generation);
            }
            Step::Adopt { config, generation, .. } => {
                let allowed = match self.desired.adoption {
                    AdoptionPolicy::Never => false,
                    AdoptionPolicy::IfUnowned => {
                        server.owner.as_ref().is_none_or(|owner| owner.same(&self.desired.owner))
                    }
                    AdoptionPolicy::Always => server.owner.as_ref().is_none_or(|owner| !owner.is_hidden()),
                };
                let allowed = allowed && !self.owned(server) && self.desired.update != UpdatePolicy::ObserveOnly;
                self.checks.require(allowed, Rule::PolicyAllows, "adoption");
                self.put(server, config, *generation);
            }
            Step::DeleteStream { generation } => {
                let asked = self.desired.deleting && self.desired.deletion == DeletionPolicy::Delete;
                self.checks.require(asked, Rule::DeleteOnlyOnRequest, "deletion was not asked for");
                self.checks.require(self.owned(server), Rule::PolicyAllows, "the stream is not ours");
                self.checks.seen(server.generation, *generation);
            }
            Step::ProposeDurability { .. } | Step::GrantDurability { .. } | Step::TransferLeadership { .. } => {
                self.checks.durability_step(server, step)
            }
        }
    }

    fn create(&mut self, config: &Value) {
        let absent = self.observed.stream == StreamView::Absent;
        self.checks.require(absent, Rule::CreateOnlyAbsent, "the stream was not seen missing");
        let allowed = self.desired.update != UpdatePolicy::ObserveOnly;
        self.checks.require(allowed, Rule::PolicyAllows, "creation under ObserveOnly");
        self.checks.require(!self.desired.deleting, Rule::DeletingMeansDelete, "creation");
        let named = config.get("name").and_then(Value::as_str) == Some(&self.desired.name);
        self.checks.require(named, Rule::ImmutableStays, "the name differs from the manifest");
    }

    fn put(&mut self, server: &ServerStream, config: &Value, generation: u64) {
        self.checks.seen(server.generation, generation);
        let changes = differences(&server.config, config);
        for change in &changes {
            self.checks.require(!change.is_impossible(config), Rule::ImmutableStays, change.field.clone());
        }
        let renamed = config.get("name") != server.config.get("name");
        self.checks.require(!renamed, Rule::ImmutableStays, "name");
        let resizes = changes.iter().any(|change| change.field == "num_replicas");
        if resizes {
            self.checks.resize();
        }
    }

    /// A plan without a step must either give a reason for waiting, or find everything in sync.
    fn without_step(&mut self, plan: &Plan) {
        if !plan.waiting.is_empty() {
            return;
        }
        if self.desired.deleting {
            let stays = self.desired.deletion == DeletionPolicy::Retain
                || match &self.observed.stream {
                    StreamView::Unknown { .. } => false,
                    StreamView::Absent => true,
                    StreamView::Present(server) => !self.owned(server),
                };
            self.checks.require(stays, Rule::WaitingSaysWhy, "the stream is still to be deleted");
            return;
        }
        match &self.observed.stream {
            StreamView::Unknown { .. } => {
                self.checks.require(false, Rule::WaitingSaysWhy, "the state of the stream is unknown");
            }
            StreamView::Absent => {
                let is_unmanaged = !self.desired.is_managed();
                self.checks.require(is_unmanaged, Rule::WaitingSaysWhy, "the stream is missing");
            }
            StreamView::Present(server) => {
                self.checks.durability_in_sync(server);
            }
        }
    }

    fn owned(&self, server: &ServerStream) -> bool {
        self.desired.manages(server)
    }
}
