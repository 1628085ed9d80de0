//! Reconciles streams and consumers with their manifests through the admin API, for `dev` and `demo`.

mod fleet;
mod reconciler;

pub(crate) use fleet::Fleet;
pub(crate) use headwater_admin_client::{AdminClient, AdminToken, ClientError, Member};
pub(crate) use reconciler::{Outcome, Pass, Reconciler};

use headwater_server::now;
