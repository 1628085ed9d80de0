//! Turns that admit publishes, either on arrival or after the read pool has loaded a stored message that they need.

use std::sync::Arc;

use headwater_core::format_level::FormatLevel;
use headwater_storage::blocks::PendingRead;

use super::Driver;
use crate::machine::{Effects, Machine, PublishFacts};

impl Driver {
    /// A turn whose handler gets the facts about this node that admitting a message needs.
    pub(crate) fn admit<T>(
        self: &Arc<Self>,
        handler: impl FnOnce(&mut Machine, PublishFacts<'_>, &mut Effects) -> T,
    ) -> T {
        let level = self.env.catalog.format_level();
        let facts = PublishFacts {
            is_low_on_space: self.is_low_on_space(),
            may_compress: level >= FormatLevel::COMPRESSED_PAYLOADS,
            has_lease: &|| self.has_leader_lease(),
            account_space: &|storage| self.env.host.account_room(&self.spec, storage),
        };
        self.turn(|machine, fx| {
            machine.set_format_level(level);
            handler(machine, facts, fx)
        })
    }

    pub(super) async fn resume_after(self: Arc<Self>, read: Option<PendingRead>) {
        match read {
            Some(read) => read.await,
            None => tokio::task::yield_now().await,
        }
        let now = self.now();
        self.admit(|machine, facts, fx| {
            machine.resume_after_read(facts, now, fx);
            // Otherwise expiry would advance by one read per tick.
            machine.tick_leader(&*self, facts.is_low_on_space, now, fx);
            // A checkpoint may have waited for the message of a dead letter.
            if machine.state().consumers().letters().has_retained() {
                self.poll_flush(machine, fx);
            }
        });
    }
}
