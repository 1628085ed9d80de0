//! Decides whether the requests about one name are linearizable. A name is absent, or has the tag that its last create
//! or update gave it. Tags are unique.

use std::collections::BTreeSet;

pub(super) type Tag = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create(Tag),
    Update(Tag),
    /// Requests that overlap may all succeed in deleting the same thing.
    Delete,
    /// An answer that shows the name to be absent, present, or present with this tag.
    Absent,
    Present,
    Has(Tag),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Op {
    pub(super) action: Action,
    pub(super) sent: u64,
    /// `None` if the outcome is unknown. Such a change may take effect at any later time, or never.
    pub(super) answered: Option<u64>,
}

type State = Option<Tag>;

impl Op {
    /// A delete that succeeds has also found what it deletes.
    fn with_lookup(self) -> impl Iterator<Item = Self> {
        let has_found = self.action == Action::Delete && self.answered.is_some();
        has_found.then_some(Self { action: Action::Present, ..self }).into_iter().chain([self])
    }
}

impl Action {
    /// The next state, if the action can succeed in this one.
    fn apply(self, state: State) -> Option<State> {
        match (self, state) {
            (Self::Create(tag), None) | (Self::Update(tag), Some(_)) => Some(Some(tag)),
            (Self::Delete, _) => Some(None),
            (Self::Absent, None) | (Self::Present, Some(_)) => Some(state),
            (Self::Has(tag), Some(current)) if tag == current => Some(state),
            _ => None,
        }
    }
}

/// The state, and the indexes of the operations that have taken effect.
type Position = (State, BTreeSet<usize>);

/// Returns the answered operation at which the best order gets stuck, or `None` if an order explains all answers.
pub(super) fn unexplained(ops: &[Op]) -> Option<Op> {
    let ops = Vec::from_iter(ops.iter().flat_map(|op| op.with_lookup()));
    let (mut todo, mut seen) = (vec![Position::default()], BTreeSet::new());
    let mut stuck: Option<Op> = None;
    while let Some((state, done)) = todo.pop() {
        let open = || ops.iter().copied().enumerate().filter(|(index, _)| !done.contains(index));
        let due = open().map(|(_, op)| op).filter(|op| op.answered.is_some()).min_by_key(|op| op.answered)?;
        stuck = stuck.filter(|stuck| stuck.answered > due.answered).or(Some(due));
        let (answered, unknown): (Vec<_>, Vec<_>) =
            open().filter(|(_, op)| Some(op.sent) < due.answered).partition(|(_, op)| op.answered.is_some());
        for (index, op) in answered {
            for (before, used) in ways_to_enable(op.action, state, &unknown) {
                let Some(after) = op.action.apply(before) else { continue };
                let next = (after, done.iter().copied().chain(used).chain([index]).collect());
                if seen.insert(Position::clone(&next)) {
                    todo.push(next);
                }
            }
        }
    }
    stuck
}

/// The states that changes with an unknown outcome can lead to, with the changes used. These can always take effect
/// later, so they are used only when `action` needs them.
fn ways_to_enable(action: Action, state: State, unknown: &[(usize, Op)]) -> Vec<(State, Vec<usize>)> {
    if action.apply(state).is_some() {
        return vec![(state, Vec::new())];
    }
    let find = |wanted: Action| unknown.iter().find(|(_, op)| op.action == wanted).map(|(index, _)| *index);
    let mut ways = Vec::new();
    // Deletes are interchangeable.
    let removal = if state.is_some() { find(Action::Delete).map(|index| vec![index]) } else { Some(Vec::new()) };
    if let Some(removal) = &removal {
        ways.push((None, removal.clone()));
        for (index, op) in unknown {
            if let Action::Create(tag) = op.action {
                ways.push((Some(tag), [&removal[..], &[*index]].concat()));
            }
        }
    }
    if let Action::Has(tag) = action
        && let Some(update) = find(Action::Update(tag))
    {
        let present = if state.is_some() { vec![(state, Vec::new())] } else { ways.split_off(1) };
        ways.extend(present.into_iter().map(|(_, used)| (Some(tag), [used, vec![update]].concat())));
    }
    ways
}

#[cfg(test)]
mod tests {
    use super::Action::*;
    use super::*;

    /// One request after the other. `false` marks an unknown outcome.
    fn is_linearizable(history: &[(Action, bool)]) -> bool {
        let op = |(&(action, is_answered), at): (&(Action, bool), u64)| Op {
            action,
            sent: 2 * at,
            answered: is_answered.then_some(2 * at + 1),
        };
        unexplained(&Vec::from_iter(history.iter().zip(0..).map(op))).is_none()
    }

    #[test]
    fn acknowledged_changes_are_visible_at_once() {
        assert!(is_linearizable(&[
            (Create(1), true),
            (Update(2), true),
            (Has(2), true),
            (Delete, true),
            (Absent, true)
        ]));
        assert!(!is_linearizable(&[(Create(1), true), (Absent, true)]));
        assert!(!is_linearizable(&[(Create(1), true), (Delete, true), (Delete, true)]));
        assert!(!is_linearizable(&[(Create(1), true), (Create(2), true)]));
        assert!(!is_linearizable(&[(Create(1), true), (Update(2), true), (Has(1), true)]));
        assert!(!is_linearizable(&[(Create(1), true), (Delete, true), (Present, true)]));
    }

    #[test]
    fn an_unanswered_change_takes_effect_at_most_once_and_not_before_it_is_sent() {
        assert!(is_linearizable(&[(Create(1), false), (Absent, true), (Has(1), true)]));
        assert!(is_linearizable(&[(Create(1), false), (Update(2), false), (Has(2), true)]));
        assert!(is_linearizable(&[(Create(1), false), (Delete, false), (Create(2), true), (Has(1), true)]));
        assert!(!is_linearizable(&[(Create(1), false), (Present, true), (Delete, true), (Present, true)]));
        assert!(!is_linearizable(&[(Present, true), (Create(1), false)]));
    }

    #[test]
    fn overlapping_requests_take_effect_in_either_order() {
        let op = |action, sent, answered| Op { action, sent, answered: Some(answered) };
        assert!(unexplained(&[op(Create(1), 0, 1), op(Delete, 2, 5), op(Delete, 3, 4)]).is_none());
        assert!(unexplained(&[op(Create(1), 0, 9), op(Absent, 1, 2), op(Present, 3, 4)]).is_none());
        assert!(unexplained(&[op(Create(1), 0, 9), op(Present, 1, 2), op(Absent, 3, 4)]).is_some());
    }
}
