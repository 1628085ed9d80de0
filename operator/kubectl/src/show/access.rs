//! Accounts and Users in `status` and `why-blocked`.

use headwater_admin::table::Table;
use headwater_crds::{AccessStatus, Account, Condition, User};

use super::{Objects, awaits, causes, ready};

pub(super) fn conditions(status: Option<&AccessStatus>) -> &[Condition] {
    status.map_or(&[], |status| &status.conditions)
}

/// Tables that follow those of `objects`; none for a kind without objects.
pub(crate) fn status(objects: &Objects, accounts: &[Account], users: &[User]) -> String {
    let row = |metadata, account: &str, status| {
        let [is_ready, reason] = ready(conditions(status));
        vec![objects.name(metadata), account.to_owned(), is_ready, reason, awaits(conditions(status))]
    };
    let mut of_accounts = Table::kubectl(&["ACCOUNT", "NAME-ON-SERVER", "READY", "STATUS", "AWAITS"]);
    for account in accounts {
        of_accounts.row(row(&account.metadata, account.account_name(), account.status.as_ref()));
    }
    let mut of_users = Table::kubectl(&["USER", "ACCOUNT", "READY", "STATUS", "AWAITS"]);
    for user in users {
        let bound = user.status.as_ref().and_then(|status| status.account.as_deref());
        of_users.row(row(&user.metadata, bound.unwrap_or(user.spec.account()), user.status.as_ref()));
    }
    let tables = [of_accounts, of_users];
    tables.iter().filter(|table| !table.is_empty()).map(|table| format!("\n{}", table.render())).collect()
}

pub(crate) fn blocked(objects: &Objects, accounts: &[Account], users: &[User]) -> String {
    let accounts = accounts.iter().map(|each| ("Account", &each.metadata, each.status.as_ref()));
    let all = accounts.chain(users.iter().map(|each| ("User", &each.metadata, each.status.as_ref())));
    causes(all.map(|(kind, metadata, status)| (format!("{kind} {}", objects.name(metadata)), conditions(status))))
}
