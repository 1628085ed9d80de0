//! The forecast for an Account or a User.

use headwater_crds::{Account, User};

use super::Forecast;
use crate::access::Obstacle;

/// How an object changes.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a, K> {
    Create(&'a K),
    Update { old: &'a K, new: &'a K },
    Delete(&'a K),
}

/// `obstacle` is what the rendered auth file says of the object.
pub fn account(change: Change<'_, Account>, obstacle: Option<&Obstacle>) -> Forecast {
    let mut forecast = obstructed(obstacle);
    let (account, text) = match change {
        Change::Update { old, new } if old.spec == new.spec => return forecast,
        _ if forecast.stalled.is_some() => return forecast,
        Change::Create(new) => (new, "add it to the auth file, which the nodes load without a restart"),
        Change::Update { new, .. } => (new, "change its limits in the auth file; a lower limit removes nothing"),
        Change::Delete(old) => (old, "remove it from the auth file, which locks out its Users; its streams stay"),
    };
    forecast.push("WriteAuthFile", format!("account {}: {text}", account.account_name()));
    forecast
}

/// `obstacle` is what the rendered auth file says of the object.
pub fn user(change: Change<'_, User>, obstacle: Option<&Obstacle>) -> Forecast {
    let mut forecast = obstructed(obstacle);
    let (old, new) = match change {
        Change::Update { old, new } if old.spec == new.spec => return forecast,
        Change::Create(new) => (None, Some(new)),
        Change::Update { old, new } => (Some(old), Some(new)),
        Change::Delete(old) => (Some(old), None),
    };
    // A stalled User is left out of the file, and so loses the logins that it had.
    let new = new.filter(|_| forecast.stalled.is_none());
    let old = old.filter(|old| old.status.as_ref().is_some_and(|status| status.entry.is_some()));
    let logins = |user: Option<&User>| -> Vec<String> {
        user.into_iter().flat_map(|user| std::iter::once(user.login()).chain(user.previous_login())).collect()
    };
    let (before, after) = (logins(old), logins(new));
    for login in &after {
        let verb = if before.contains(login) { "update" } else { "add" };
        forecast.push("WriteAuthFile", format!("{verb} login {login} in the auth file"));
    }
    for login in before.iter().filter(|login| !after.contains(login)) {
        forecast.push("RevokeLogin", format!("revoke login {login}, which disconnects its clients"));
    }
    let secret = |user: &User| (user.login(), user.secret_name());
    if let Some(new) = new.filter(|new| old.map(secret) != Some(secret(new))) {
        forecast.push("WriteSecret", format!("write Secret {}, once the nodes know the login", new.secret_name()));
    }
    forecast
}

fn obstructed(obstacle: Option<&Obstacle>) -> Forecast {
    match obstacle {
        Some(obstacle) if obstacle.needs_administrator() => Forecast::stalled(obstacle.why.clone()),
        other => Forecast { waits: other.map(|it| it.why.clone()).into_iter().collect(), ..Forecast::default() },
    }
}
