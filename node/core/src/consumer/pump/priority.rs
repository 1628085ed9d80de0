//! Priority groups: which of the waiting pull requests gets the next message.

use headwater_protocol::api::consumer_config::PriorityPolicy;

use super::super::state::ConsumerState;
use super::super::status::Status;
use super::super::view::MessageView;
use super::{ConsumerPump, Notice, PullRequest, PumpAction};
use crate::hash::mix64;
use crate::ids::Timestamp;

/// The priority fields of a pull request. Empty and zero mean absent.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct GroupRequest {
    /// The priority group.
    pub group: String,
    /// The pin that the client believes it holds.
    pub pin: String,
    /// Serve only while this many messages are undelivered.
    pub min_pending: u64,
    /// Serve only while this many messages are unacknowledged.
    pub min_ack_pending: u64,
    /// Lower numbers are served first.
    pub priority: u8,
}

/// The client that gets all messages. Only the leader knows it: a new leader pins a client again.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pin {
    /// The value of `Nats-Pin-Id`.
    pub id: String,
    /// When the client was pinned.
    pub since: Timestamp,
    group: String,
    last_pull: Timestamp,
}

impl ConsumerPump {
    /// The pinned client.
    pub fn pin(&self) -> Option<&Pin> {
        self.pin.as_ref()
    }

    /// Takes the pin from its client at an administrator's request; false if the consumer has no such group.
    pub fn unpin(&mut self, group: &str) -> bool {
        let has_group = self.options.priority_groups.iter().any(|known| known == group);
        if has_group {
            self.pin = None;
            self.notices.push(Notice::Unpinned { group: group.to_owned(), reason: "admin" });
        }
        has_group
    }

    pub(super) fn pin_expiry(&self) -> Option<Timestamp> {
        self.pin.as_ref().map(|pin| pin.last_pull.plus_ns(self.options.pin_timeout_ns))
    }

    pub(super) fn expire_pin(&mut self, now: Timestamp) {
        if self.pin_expiry().is_some_and(|expiry| expiry <= now)
            && let Some(Pin { group, .. }) = self.pin.take()
        {
            self.notices.push(Notice::Unpinned { group, reason: "timeout" });
        }
    }

    /// Whether a request's priority fields are valid for the consumer. If not, its client gets a status.
    pub(super) fn admit_to_group(
        &mut self,
        request: &PullRequest,
        asked: &GroupRequest,
        now: Timestamp,
        out: &mut Vec<PumpAction>,
    ) -> bool {
        if let Some(why) = self.group_error(asked) {
            out.push(PumpAction::Status { to: request.reply.clone(), status: Status::BadRequest(why) });
            return false;
        }
        match &mut self.pin {
            Some(pin) if pin.id == asked.pin => pin.last_pull = now,
            Some(_) if !asked.pin.is_empty() => {
                self.notices.push(Notice::WrongPin { to: request.reply.clone(), unserved: None });
                return false;
            }
            _ => {}
        }
        true
    }

    fn group_error(&self, asked: &GroupRequest) -> Option<&'static str> {
        let policy = self.options.priority_policy;
        if (asked.min_pending > 0 || asked.min_ack_pending > 0) && policy != PriorityPolicy::Overflow {
            Some("Not a Overflow Priority consumer")
        } else if !asked.pin.is_empty() && policy != PriorityPolicy::PinnedClient {
            Some("Not a Pinned Client Priority consumer")
        } else if policy == PriorityPolicy::None || self.options.priority_groups.contains(&asked.group) {
            None
        } else if asked.group.is_empty() {
            Some("Priority Group missing")
        } else {
            Some("Invalid Priority Group")
        }
    }

    /// Moves the request that the policy serves next to the front; false if it serves none.
    pub(super) fn choose_request(&mut self, state: &ConsumerState, view: &dyn MessageView, ack_pending: u64) -> bool {
        match self.options.priority_policy {
            PriorityPolicy::None => true,
            PriorityPolicy::Prioritized => self.requests.prefer(|asked| Some(asked.priority)),
            PriorityPolicy::Overflow => {
                let pending = self.cursor.pending(state, view);
                self.requests.prefer(|asked| {
                    let is_met = (asked.min_pending == 0 && asked.min_ack_pending == 0)
                        || (1..=pending).contains(&asked.min_pending)
                        || (1..=ack_pending).contains(&asked.min_ack_pending);
                    is_met.then_some(0)
                })
            }
            // Deliveries carry the pin that is current when they are sent, so the previous client's go out first.
            PriorityPolicy::PinnedClient if self.pin.is_none() && self.has_unsent() => false,
            PriorityPolicy::PinnedClient => {
                let current = self.pin.as_ref().map_or("", |pin| &pin.id);
                for (to, unserved) in self.requests.take_if(|asked| !asked.pin.is_empty() && asked.pin != current) {
                    self.notices.push(Notice::WrongPin { to, unserved: Some((unserved.messages, unserved.bytes)) });
                }
                self.requests.prefer(|asked| (asked.pin == current).then_some(0))
            }
        }
    }

    /// The front request is about to get a message: its client is pinned if none is.
    pub(super) fn pin_front(&mut self, now: Timestamp) {
        if self.options.priority_policy != PriorityPolicy::PinnedClient || self.pin.is_some() {
            return;
        }
        let Some((request, waiting)) = self.requests.front() else { return };
        let id = format!("{:016X}", mix64(now.get(), request));
        let group = self.options.priority_groups.first().cloned().unwrap_or_default();
        waiting.group.pin.clone_from(&id);
        self.notices.push(Notice::Pinned { group: group.clone(), id: id.clone() });
        self.pin = Some(Pin { id, since: now, group, last_pull: now });
    }
}
