//! Keeps streams and consumers as their manifests say, for `dev` and `demo`, through the admin API.

mod fleet;
mod reconciler;

pub(crate) use fleet::Fleet;
pub(crate) use headwater_admin_client::{AdminClient, AdminToken, ClientError, Member};
pub(crate) use reconciler::{Pass, Reconciler, Taken};

use headwater_server::now;
