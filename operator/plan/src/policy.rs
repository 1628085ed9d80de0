//! What the update and adoption policies allow for a stream, bucket or consumer that exists.

use headwater_crds::{AdoptionPolicy, UpdatePolicy};

use crate::desired::Desired;
use crate::observed::ServerStream;
use crate::wire::Owner;

pub(crate) enum Allowed {
    /// Differences are only reported.
    Report,
    /// Differences are corrected.
    Update,
    /// The object becomes the owner.
    Adopt {
        previous: Option<Owner>,
        /// An earlier object of this name created it under `CreateOnly`, so differences stay.
        unchanged: bool,
    },
    /// It may not be adopted.
    Nothing { owner: Option<Owner> },
}

pub(crate) fn allowed(desired: &Desired, server: &ServerStream) -> Allowed {
    match (desired.update, desired.manages(server)) {
        (UpdatePolicy::ObserveOnly, _) | (UpdatePolicy::CreateOnly, true) => return Allowed::Report,
        (UpdatePolicy::Enforce, true) => return Allowed::Update,
        (_, false) => {}
    }
    // An owner with this object's name is a deleted predecessor, since names are unique.
    let other = server.owner.clone().filter(|owner| !owner.same(&desired.owner));
    let may_adopt = match desired.adoption {
        AdoptionPolicy::Never => false,
        AdoptionPolicy::IfUnowned => other.is_none(),
        AdoptionPolicy::Always => !other.as_ref().is_some_and(Owner::is_hidden),
    };
    if !may_adopt {
        return Allowed::Nothing { owner: other };
    }
    let unchanged = desired.update == UpdatePolicy::CreateOnly && server.owner.is_some() && other.is_none();
    Allowed::Adopt { previous: other, unchanged }
}

/// Whether unset fields keep the server's values instead of taking their defaults.
pub(crate) fn is_adopted(desired: &Desired, server: &ServerStream) -> bool {
    !desired.manages(server) || server.owner.as_ref().is_some_and(|owner| owner.adopted)
}
