//! Keeps `connection_types` out of the auth file while a node of release 0.1.0 may have to load it.
//!
//! Such a node rejects the whole file, and so misses every later change. None can run once the cluster is at format
//! level 4. Until then, a login with the key is left out: without the key, it would be less restricted than was asked.

use headwater_crds::conditions::AccessReason;
use headwater_crds::user::ConnectionType;
use headwater_crds::{Condition, StreamCluster, User};
use toml::{Table, Value};

use super::Obstacle;
use crate::Now;
use crate::conditions::raised_on;

pub(super) const KEY: &str = "connection_types";
const LOGINS_WITHHELD: &str = "LoginsWithheld";
const LEVEL: i32 = 4;
const LOGINS_NAMED_MAX: usize = 8;

/// The key's value for a User, unless that may use every port.
pub(super) fn restriction(user: &User) -> Option<Value> {
    let allowed = user.spec.connection_types.as_ref()?;
    let all = [(ConnectionType::Standard, "standard"), (ConnectionType::WebSocket, "websocket")];
    let names: Vec<&str> = all.iter().filter(|(kind, _)| allowed.contains(kind)).map(|(_, name)| *name).collect();
    (names.len() < all.len()).then(|| names.into())
}

/// Checks that every node of a cluster at this level accepts the key.
pub(super) fn check(format_level: Option<i32>) -> Result<(), Obstacle> {
    match format_level {
        Some(LEVEL..) => Ok(()),
        Some(level) => Err(Obstacle::new(AccessReason::NotAllowed, format!("spec.connectionTypes {}", needs(level)))),
        None => Err(Obstacle::new(
            AccessReason::Propagating,
            "spec.connectionTypes: waiting for the nodes to report their format level",
        )),
    }
}

fn needs(level: i32) -> String {
    format!(
        "needs format level {LEVEL}, and the cluster is at level {level}: upgrade its nodes, and remove any \
         config.formatLevel"
    )
}

/// The name of an entry of `[[users]]`, if it has the key.
fn restricted_login(entry: &Value) -> Option<&str> {
    entry.get(KEY).and(entry.get("user").or(entry.get("nkey")))?.as_str()
}

/// Removes the entries with the key from the `users` of the cluster's own file, and a `no_auth_user` that names one.
pub(super) fn withhold(base: &mut Table, users: &mut Vec<Value>) {
    let anonymous = base.get("no_auth_user").and_then(Value::as_str);
    if users.iter().filter_map(restricted_login).any(|login| Some(login) == anonymous) {
        base.remove("no_auth_user");
    }
    users.retain(|entry| entry.get(KEY).is_none());
}

/// Whether a cluster at this level has the logins with `connection_types` left out of its auth file.
pub fn withholds_logins(format_level: i32) -> bool {
    format_level < LEVEL
}

/// The message that names the logins of the cluster's own file that are left out at this level.
pub fn withheld_logins(own_file: &str, format_level: i32) -> Option<String> {
    let file: Table = own_file.parse().ok()?;
    let users = file.get("users")?.as_array()?;
    let logins: Vec<&str> = users.iter().filter_map(restricted_login).take(LOGINS_NAMED_MAX).collect();
    let why = format!("auth.secretName: {} cannot log in, because {KEY} {}", logins.join(", "), needs(format_level));
    (withholds_logins(format_level) && !logins.is_empty()).then_some(why)
}

/// The condition with that message. It only warns, so it hides no outage and holds up neither a rollout nor scaling.
pub fn withheld_warning(cluster: &StreamCluster, message: String, now: Now) -> Condition {
    raised_on(cluster, LOGINS_WITHHELD, "FormatLevelTooLow", message, now)
}
