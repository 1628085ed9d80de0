//! Whether the object that owns a stream or consumer still exists.

use kube_client::Api;
use kube_client::core::PartialObjectMeta;

use headwater_crds::{AdoptionPolicy, UpdatePolicy};
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, StreamView};

use crate::reconciler::context::Context;
use crate::reconciler::kind::Object;

/// An object that cannot be read is assumed to exist.
pub(crate) async fn is_gone<K: Object>(context: &Context, namespace: &str, name: &str) -> bool {
    matches!(metadata::<K>(context, namespace, name).await, Ok(None))
}

/// `None` if the object certainly does not exist.
pub(super) async fn metadata<K: Object>(
    context: &Context,
    namespace: &str,
    name: &str,
) -> kube_client::Result<Option<PartialObjectMeta<K>>> {
    let objects: Api<K> = Api::namespaced(context.quick.clone(), namespace);
    match objects.get_metadata(name).await {
        Err(error) if says_gone(&error, name) => Ok(None),
        found => found.map(Some),
    }
}

/// The other object that owns the stream, if adoption depends on whether that object still exists.
pub(crate) fn conflicting_owner<'a>(desired: &Desired, entry: &'a StreamView) -> Option<&'a Owner> {
    let StreamView::Present(server) = entry else { return None };
    let adopts = desired.adoption == AdoptionPolicy::IfUnowned
        && desired.update != UpdatePolicy::ObserveOnly
        && !desired.deleting
        && !desired.paused;
    server.owner.as_ref().filter(|owner| adopts && !owner.same(&desired.owner))
}

/// Whether the API server reports that no object has this name. It also returns 404, but without a name, for a kind
/// that it does not know, as right after its start.
fn says_gone(error: &kube_client::Error, name: &str) -> bool {
    let kube_client::Error::Api(status) = error else { return false };
    status.code == 404 && status.details.as_ref().is_some_and(|details| details.name == name)
}

#[cfg(test)]
mod tests {
    use headwater_plan::ServerStream;

    use super::*;

    #[test]
    fn only_a_404_that_names_the_object_says_that_it_is_gone() {
        let response = |code: u16, details: serde_json::Value| {
            let status = serde_json::json!({"status": "Failure", "code": code, "details": details});
            kube_client::Error::Api(serde_json::from_value(status).unwrap())
        };
        let named = serde_json::json!({"name": "nat", "group": "headwater.dev", "kind": "streams"});
        assert!(says_gone(&response(404, named.clone()), "nat"));
        assert!(!says_gone(&response(403, named.clone()), "nat"), "a caller without permission cannot know");
        assert!(!says_gone(&response(500, named), "nat"));
        assert!(!says_gone(&response(404, serde_json::json!({})), "nat"), "the kind is not known");
        assert!(!says_gone(&response(404, serde_json::Value::Null), "nat"));
        assert!(!says_gone(&kube_client::Error::LinesCodecMaxLineLengthExceeded, "nat"));
    }

    #[test]
    fn the_owner_is_looked_up_only_if_adoption_depends_on_it() {
        let object = |name: &str, spec: serde_json::Value| {
            let manifest = serde_json::json!({
                "apiVersion": "headwater.dev/v1alpha1",
                "kind": "Stream",
                "metadata": {"name": name, "namespace": "default", "uid": name},
                "spec": spec,
            });
            Desired::from_stream(&serde_json::from_value(manifest).unwrap()).unwrap()
        };
        let nat = object("nat", serde_json::json!({}));
        let owned_by = |owner| {
            let config = nat.new_config().unwrap().clone();
            StreamView::Present(ServerStream { config, owner, generation: 1, created: String::new() })
        };
        let entry = owned_by(Some(nat.owner.clone()));
        let asks = |object: &Desired| conflicting_owner(object, &entry).is_some();
        assert!(asks(&object("nat2", serde_json::json!({"name": "nat"}))));
        assert!(!asks(&nat));
        for spec in [
            serde_json::json!({"name": "nat", "adoptionPolicy": "Always"}),
            serde_json::json!({"name": "nat", "adoptionPolicy": "Never"}),
            serde_json::json!({"name": "nat", "updatePolicy": "ObserveOnly"}),
        ] {
            assert!(!asks(&object("nat2", spec)));
        }
        assert_eq!(conflicting_owner(&object("nat2", serde_json::json!({"name": "nat"})), &owned_by(None)), None);
    }
}
