//! From a cluster's `Account` and `User` objects to its auth file, and to their statuses.
//!
//! Types that hold passwords have no `Debug`, to keep them out of logs.

mod connection_types;
mod entries;
mod file;
mod grants;
mod shares;
mod status;

use headwater_crds::conditions::AccessReason;
use headwater_crds::{StreamClusterSpec, UserSettings};

#[doc(hidden)]
pub use self::connection_types::{withheld_logins, withheld_warning, withholds_logins};
#[doc(hidden)]
pub use self::file::render_shared;
pub use self::file::{ADMIN_LOGIN, Admitted, Credentials, Rendered, Sources, Verdict, render};
pub use self::grants::Targets;
pub use self::status::{NodeRevision, Progress, Report, conditions};

/// Why an object is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The reason of its conditions.
    pub reason: AccessReason,
    /// Their message.
    pub why: String,
}

impl Obstacle {
    /// An obstacle with its message.
    pub fn new(reason: AccessReason, why: impl Into<String>) -> Self {
        Self { reason, why: why.into() }
    }

    /// Whether waiting cannot help. Objects are applied in any order, so a missing one may still appear.
    pub fn needs_administrator(&self) -> bool {
        use AccessReason::{AccountNotFound, ClusterNotFound, GrantUnresolved, Propagating};
        ![Propagating, ClusterNotFound, AccountNotFound, GrantUnresolved].contains(&self.reason)
    }
}

/// The settings under which a StreamCluster accepts Accounts and Users.
///
/// # Errors
/// Why it accepts none.
pub fn settings<'a>(cluster: &str, spec: &'a StreamClusterSpec) -> Result<&'a UserSettings, Obstacle> {
    spec.enabled_users().ok_or_else(|| {
        let why = match spec.external {
            Some(_) => "is external: define accounts and users in its nodes' auth file",
            None => "does not accept Accounts and Users: set its spec.users.enabled",
        };
        Obstacle::new(AccessReason::NotAllowed, format!("StreamCluster {cluster} {why}"))
    })
}

/// The name of the Secret with a cluster's rendered auth file.
pub fn auth_file_secret(cluster: &str) -> String {
    format!("{cluster}-auth-file")
}
