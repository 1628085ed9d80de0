//! Query parameters of the monitoring pages, with the spellings that nats-server accepts. An empty value is no value.

use std::str::FromStr;

use headwater_broker::Broker;
use headwater_broker::stats::{Paging, Subs};
use headwater_core::ids::Account;

use super::error::Refusal;

pub(crate) fn invalid(name: &str, value: &str, expected: &str) -> Refusal {
    Refusal::bad("bad_parameter", format!("parameter {name} is {value:?}, expected {expected}"))
}

pub(crate) fn text(value: &str) -> Option<&str> {
    Some(value).filter(|value| !value.is_empty())
}

pub(crate) fn flag(name: &str, value: &str) -> Result<bool, Refusal> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "" | "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err(invalid(name, value, "true or false")),
    }
}

pub(crate) fn number<T: FromStr + Default>(name: &str, value: &str) -> Result<T, Refusal> {
    text(value).map_or(Ok(T::default()), str::parse).map_err(|_| invalid(name, value, "an integer in range"))
}

/// Zero and negative values mean the default.
pub(crate) fn paging(offset: &str, limit: &str) -> Result<Paging, Refusal> {
    let positive = |name, value| number::<i64>(name, value).map(|n| usize::try_from(n).ok().filter(|n| *n > 0));
    Ok(Paging {
        offset: positive("offset", offset)?.unwrap_or(0),
        limit: positive("limit", limit)?.unwrap_or(Paging::default().limit),
    })
}

pub(crate) fn subs(value: &str) -> Result<Subs, Refusal> {
    match flag("subs", value) {
        Ok(true) => Ok(Subs::Subjects),
        Ok(false) => Ok(Subs::Count),
        Err(_) if value.eq_ignore_ascii_case("detail") => Ok(Subs::Detail),
        Err(_) => Err(invalid("subs", value, "true, false or detail")),
    }
}

pub(crate) fn account(broker: &Broker, value: &str) -> Option<Account> {
    text(value).map(|name| broker.account_named(name))
}
