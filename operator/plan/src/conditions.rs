//! Reads the conditions of a status.

use headwater_crds::conditions::find;
use headwater_crds::{Condition, ConditionStatus, ConditionType};

/// The condition of this type, if it is true.
pub fn holding(conditions: &[Condition], kind: ConditionType) -> Option<&Condition> {
    find(conditions, kind).filter(|condition| condition.status == ConditionStatus::True)
}
