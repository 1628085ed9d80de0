//! What an edit of a StreamCluster does to the Consumers and Users of other namespaces.

use serde_json::Value;

use headwater_crds::{ConditionType, Consumer, StreamCluster, StreamClusterSpec, User};
use headwater_plan::preview::Forecast;
use headwater_plan::tenancy::Member;

use super::input::{Id, Kind};
use super::report::{Action, Entry};
use crate::show::some_of;

/// The kinds that `allowedNamespaces` applies to, and the floor does not.
pub(super) const CLIENT_KINDS: [Kind; 2] = [Kind::Consumer, Kind::User];

/// Whether the edit removes the namespace's entry, or binds it to another account.
pub(super) fn loses_account(namespace: &str, old: &StreamClusterSpec, new: &StreamClusterSpec) -> bool {
    old.allowed_namespaces.iter().any(|entry| entry.name == namespace && !new.allowed_namespaces.contains(entry))
}

pub(super) fn is_stalled(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|it| it["type"] == ConditionType::Stalled.as_str() && it["status"] == "True")
}

/// Why `new` refuses an object that `old` admits.
fn refusal(member: &impl Member, old: &StreamCluster, new: &StreamCluster) -> Option<String> {
    let tenant = member.tenant()?;
    tenant.admit(Some(old)).ok()?;
    tenant.admit(Some(new)).err().map(|obstacle| obstacle.why)
}

/// The entry of a Consumer or User that the edit cuts off. One that is stalled already has an entry only if it loses a
/// login. Each login is named, so that no such User is folded into the paragraph of others.
pub(super) fn cut_off(id: Id, object: &Value, old: &StreamCluster, new: &StreamCluster) -> Option<Entry> {
    let mut notes = Vec::new();
    let why = if id.kind == Kind::User {
        let user: User = serde_json::from_value(object.clone()).ok()?;
        if user.status.as_ref().is_some_and(|status| status.entry.is_some()) {
            let logins = std::iter::once(user.login()).chain(user.previous_login());
            notes.extend(logins.map(|login| format!("login {login} is revoked, and its clients are disconnected")));
        }
        refusal(&user, old, new)?
    } else {
        let consumer: Consumer = serde_json::from_value(object.clone()).ok()?;
        refusal(&consumer, old, new)?
    };
    if notes.is_empty() && is_stalled(object) {
        return None;
    }
    Some(Entry { forecast: Forecast::stalled(why), notes, ..Entry::new(id, Action::Affected) })
}

/// The note on a kind that cannot be listed. `failures` are namespaces, each with its cause; the first cause is shown.
pub(super) fn unchecked(kind: Kind, failures: &[(String, String)]) -> Option<String> {
    let (_, why) = failures.first()?;
    let namespaces: Vec<String> = failures.iter().map(|(namespace, _)| namespace.clone()).collect();
    let (namespaces, why) = (some_of(&namespaces), why.trim_end());
    Some(format!("the {kind}s in {namespaces} cannot be listed, so more may be affected: {why}"))
}
