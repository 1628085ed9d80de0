//! The TOML of one Account or User, in a form that can be appended to an auth file.

use std::collections::BTreeSet;

use headwater_crds::user::SubjectLists;
use headwater_crds::{Account, User};
use toml::{Table, Value};

use super::connection_types;
use super::grants::Granted;

/// A table of the keys that have a value.
pub(super) fn table<const N: usize>(keys: [(&str, Option<Value>); N]) -> Table {
    keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

pub(super) fn account(account: &Account) -> String {
    let spec = &account.spec;
    let size = |bytes: Option<i64>| bytes.filter(|bytes| *bytes != -1).map(Value::from);
    let limits = table([
        ("jetstream", spec.jetstream.map(Value::from)),
        ("max_connections", spec.max_connections.map(Value::from)),
        ("max_streams", spec.max_streams.map(Value::from)),
        ("max_consumers", spec.max_consumers.map(Value::from)),
        ("max_storage", size(spec.max_storage)),
        ("max_memory", size(spec.max_memory)),
    ]);
    format!("\n[accounts.{}]\n{limits}", Value::from(account.account_name()))
}

pub(super) fn login(user: &User, granted: &Granted<'_>, name: &str, password: &str) -> String {
    let raw = user.spec.permissions.clone().unwrap_or_default();
    let responses = raw.allow_responses.map(|responses| {
        table([("max", responses.max.map(Value::from)), ("expires", responses.expires.map(Value::from))]).into()
    });
    let permissions = Value::from(table([
        ("publish", Some(lists(&granted.publish, raw.publish))),
        ("subscribe", Some(lists(&granted.subscribe, raw.subscribe))),
        ("allow_responses", responses),
    ]));
    let [name, password, account] = [name, password, granted.account].map(Value::from);
    let types = table([(connection_types::KEY, connection_types::restriction(user))]);
    format!(
        "\n[[users]]\nuser = {name}\npassword = {password}\naccount = {account}\npermissions = {permissions}\n{types}"
    )
}

/// `allow` is written even when empty, because a node reads its absence as "everything".
fn lists(granted: &BTreeSet<String>, raw: Option<SubjectLists>) -> Value {
    let SubjectLists { mut allow, deny } = raw.unwrap_or_default();
    allow.extend(granted.iter().cloned());
    table([("allow", Some(allow.into())), ("deny", (!deny.is_empty()).then(|| deny.into()))]).into()
}
