//! Push delivery. A bound deliver subject is served as a request that never ends, with heartbeats and flow control.

use super::super::state::ConsumerState;
use super::{ConsumerPump, Listeners, Notice};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// Bytes that a subscriber with flow control may have unprocessed at first. Each response doubles the window.
const WINDOW_FIRST: u64 = 2 << 20;
const WINDOW_MAX: u64 = 8 << 20;

/// What a push consumer knows of its subscribers.
#[derive(Debug, Default)]
pub(super) struct PushState {
    binding: Option<Binding>,
    /// The deliver subject has had a subscriber since the pump started.
    pub(super) was_bound: bool,
    /// The newest delivery that was sent, logged or not.
    pub(super) last_sent: ConsumerSeq,
}

/// The state of a deliver subject that has a subscriber.
#[derive(Debug)]
struct Binding {
    request: u64,
    last_sent: Timestamp,
    window: u64,
    /// Bytes sent and not covered by a flow control response.
    unanswered_bytes: u64,
    /// The flow control request without a response, and the bytes that it covers.
    asked: Option<(u64, u64)>,
}

impl ConsumerPump {
    /// The deliver subject of a push consumer.
    pub fn deliver_subject(&self) -> Option<&[u8]> {
        self.options.push.as_ref().map(|push| &*push.subject)
    }

    /// Whether this is a push consumer with a subscriber.
    pub fn is_bound(&self) -> bool {
        self.push.binding.is_some()
    }

    /// The subscriber responded to a [`Notice::FlowControl`].
    pub fn on_flow_response(&mut self, id: u64) {
        if let Some(binding) = &mut self.push.binding
            && let Some((_, bytes)) = binding.asked.take_if(|(asked, _)| *asked == id)
        {
            debug_assert!(bytes <= binding.unanswered_bytes, "a flow control request covers only unanswered bytes");
            binding.unanswered_bytes -= bytes;
            binding.window = (binding.window * 2).min(WINDOW_MAX);
        }
    }

    pub(super) fn update_binding(&mut self, listeners: &dyn Listeners, now: Timestamp) {
        let Some(push) = &self.options.push else { return };
        if self.push.binding.is_some() {
            self.last_activity = now;
        }
        if push.feeds_copy || !listeners.is_bound(&push.subject, push.group.as_deref()) {
            self.unbind();
        } else if self.push.binding.is_none() {
            self.push.was_bound = true;
            let request = self.requests.add_endless(push.subject.clone(), now);
            self.push.binding =
                Some(Binding { request, last_sent: now, window: WINDOW_FIRST, unanswered_bytes: 0, asked: None });
        }
    }

    pub(super) fn unbind(&mut self) {
        if let Some(binding) = self.push.binding.take() {
            self.requests.remove(binding.request);
        }
    }

    /// The bytes that flow control allows this turn to assign.
    pub(super) fn flow_allowance(&self) -> u64 {
        match (&self.options.push, &self.push.binding) {
            (Some(push), Some(binding)) if push.flow_control => {
                let unsent: u64 = self.in_flight.proposals.iter().map(|flight| flight.unsent_bytes).sum();
                binding.window.saturating_sub(binding.unanswered_bytes + unsent)
            }
            _ => u64::MAX,
        }
    }

    pub(super) fn note_pushed(&mut self, bytes: u64, now: Timestamp) {
        if let Some(binding) = &mut self.push.binding {
            binding.last_sent = now;
            binding.unanswered_bytes += bytes;
        }
    }

    pub(super) fn next_heartbeat(&self) -> Option<Timestamp> {
        Some(self.push.binding.as_ref()?.last_sent.plus_ns(self.options.push.as_ref()?.heartbeat_ns?))
    }

    /// Sends the flow control request and the heartbeat that are due.
    pub(super) fn send_control(&mut self, state: &ConsumerState, now: Timestamp) {
        let is_idle = self.next_heartbeat().is_some_and(|due| due <= now);
        let (Some(push), Some(binding)) = (&self.options.push, &mut self.push.binding) else { return };
        if push.flow_control && binding.asked.is_none() && binding.unanswered_bytes > binding.window / 2 {
            let id = self.push.last_sent.get();
            binding.asked = Some((id, binding.unanswered_bytes));
            self.notices.push(Notice::FlowControl { to: push.subject.clone(), id });
        }
        if is_idle {
            binding.last_sent = now;
            // Ordered consumers compare this with what they received, so it is what was sent, logged or not.
            let last_consumer = self.push.last_sent.max(state.delivered().consumer);
            let last_stream = StreamSeq::new(self.cursor.position().get() - 1);
            let stalled = binding.asked.map(|(id, _)| id);
            self.notices.push(Notice::Heartbeat { to: push.subject.clone(), last_consumer, last_stream, stalled });
        }
    }
}
