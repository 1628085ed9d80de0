//! The watch caches that auth files are rendered from, and the clusters whose inputs have changed.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use kube_client::Resource;
use kube_runtime::reflector::{ObjectRef, Store};
use kube_runtime::watcher::{self, Event};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::Notify;

use headwater_crds::{Account, Consumer, KeyValue, ObjectStore, Stream, StreamCluster, User};
use headwater_plan::access::Targets;

use crate::kubernetes::served;
use crate::kubernetes::watches::Guarded;
use crate::observer::ClusterKey;

/// Set when the kind's first listing is complete. A later listing replaces the content in one step.
type Cache<K> = OnceLock<Store<Guarded<K>>>;

/// The kinds whose first listing is not complete.
#[derive(Debug, PartialEq, Eq, Error)]
#[error("the operator cannot list {} objects: check their CRDs and its RBAC", .0.join(", "))]
pub(crate) struct Unlisted(Vec<&'static str>);

/// A kind that auth files depend on.
pub(crate) trait Input: Resource<DynamicType = ()> + Clone + Send + Sync + 'static {
    fn cache(inputs: &Inputs) -> &Cache<Self>;
    fn cluster_name(&self) -> &str;
    fn cluster_namespace(&self) -> &str;
    /// The part of the status that matters besides the spec.
    fn relevant_status(&self) -> impl PartialEq;
}

macro_rules! inputs {
    ($($field:ident: $kind:ty => |$this:ident| ($cluster:expr, $namespace:expr, $status:expr);)+) => {
        #[derive(Default)]
        pub(crate) struct Inputs {
            $($field: Cache<$kind>,)+
            changed: Mutex<HashSet<ClusterKey>>,
            wake: Notify,
        }

        impl Inputs {
            /// A kind without a CRD has no objects, so it holds nothing up.
            fn unlisted(&self) -> Vec<&'static str> {
                [$((self.$field.get().is_none() && !served::is_absent::<$kind>()).then_some(stringify!($kind))),+]
                    .into_iter()
                    .flatten()
                    .collect()
            }
        }

        $(impl Input for $kind {
            fn cache(inputs: &Inputs) -> &Cache<Self> {
                &inputs.$field
            }

            fn cluster_name(&self) -> &str {
                let $this = self;
                $cluster
            }

            fn cluster_namespace(&self) -> &str {
                let $this = self;
                let named: Option<&str> = $namespace;
                named.or($this.metadata.namespace.as_deref()).unwrap_or_default()
            }

            fn relevant_status(&self) -> impl PartialEq {
                self.status.as_ref().map($status)
            }
        })+
    };
}

inputs! {
    clusters: StreamCluster => |it| (
        it.metadata.name.as_deref().unwrap_or_default(), None, |status| (&status.operator, status.format_level)
    );
    streams: Stream => |it| (
        &it.spec.cluster_ref.name, it.spec.cluster_ref.namespace.as_deref(), |status| (&status.subjects, &status.account)
    );
    consumers: Consumer => |it| (
        &it.spec.cluster_ref.name, it.spec.cluster_ref.namespace.as_deref(), |status| &status.account
    );
    key_values: KeyValue => |it| (
        &it.spec.cluster_ref.name, it.spec.cluster_ref.namespace.as_deref(), |status| &status.account
    );
    object_stores: ObjectStore => |it| (
        &it.spec.cluster_ref.name, it.spec.cluster_ref.namespace.as_deref(), |status| &status.account
    );
    accounts: Account => |it| (&it.spec.cluster_ref.name, None, |_| ());
    users: User => |it| (&it.spec.cluster_ref.name, it.spec.cluster_ref.namespace.as_deref(), |_| ());
}

fn version<K: Input>(object: &Guarded<K>) -> Option<impl PartialEq> {
    let object = object.0.as_ref().ok()?;
    Some((&object.meta().uid, object.meta().generation, object.relevant_status()))
}

/// An object that is being deleted counts as gone, so that no finalizer delays a revocation.
fn live<K: Input>(object: &Guarded<K>) -> Option<&K> {
    object.0.as_ref().ok().filter(|object| object.meta().deletion_timestamp.is_none())
}

impl Inputs {
    /// Follows a watch. It must see each event directly before `store` does.
    pub(crate) fn track<K: Input>(
        self: &Arc<Self>,
        store: Store<Guarded<K>>,
    ) -> impl Fn(&watcher::Result<Event<Guarded<K>>>) + use<K> {
        let inputs = Arc::clone(self);
        move |event| match event {
            Ok(Event::Apply(object)) => {
                let old = store.get(&ObjectRef::from_obj(object));
                if old.as_deref().and_then(version) != version(object) {
                    inputs.touch(object);
                }
            }
            Ok(Event::Delete(object) | Event::InitApply(object)) => inputs.touch(object),
            Ok(Event::InitDone) => {
                // Objects that were deleted while the watch was down have no event.
                K::cache(&inputs).get_or_init(|| store.clone()).state().iter().for_each(|old| inputs.touch(old));
            }
            Ok(Event::Init) | Err(_) => {}
        }
    }

    fn touch<K: Input>(&self, object: &Guarded<K>) {
        let Ok(object) = &object.0 else { return };
        let key = ClusterKey { namespace: object.cluster_namespace().into(), name: object.cluster_name().into() };
        self.changed.lock().insert(key);
        self.wake.notify_one();
    }

    /// An object from the watch cache.
    pub(super) fn cached<K: Input>(&self, namespace: &str, name: &str) -> Option<Arc<Guarded<K>>> {
        K::cache(self).get()?.get(&ObjectRef::new(name).within(namespace))
    }

    /// Waits for changes, and returns their clusters.
    pub(crate) async fn changed(&self) -> HashSet<ClusterKey> {
        self.wake.notified().await;
        std::mem::take(&mut *self.changed.lock())
    }

    /// The objects of one cluster.
    ///
    /// # Errors
    /// While some kind has not been listed: a file rendered then would revoke what is merely unknown.
    pub(crate) fn of<'a>(&'a self, key: &'a ClusterKey) -> Result<Objects<'a>, Unlisted> {
        match self.unlisted() {
            kinds if kinds.is_empty() => Ok(Objects { inputs: self, key, namespace: &key.namespace }),
            kinds => Err(Unlisted(kinds)),
        }
    }
}

/// A cluster's view of caches that are complete.
pub(crate) struct Objects<'a> {
    inputs: &'a Inputs,
    key: &'a ClusterKey,
    /// Where grants are looked up.
    namespace: &'a str,
}

impl Objects<'_> {
    /// Those that name the cluster, from any namespace, whether or not it allows them.
    pub(crate) fn all<K: Input>(&self) -> Vec<K> {
        let is_member =
            |object: &&K| object.cluster_name() == self.key.name && object.cluster_namespace() == self.key.namespace;
        let everywhere = K::cache(self.inputs).get().map(Store::state).unwrap_or_default();
        everywhere.iter().filter_map(|object| live(object).filter(is_member).cloned()).collect()
    }

    fn get<K: Input>(&self, name: &str) -> Option<K> {
        let object = K::cache(self.inputs).get()?.get(&ObjectRef::new(name).within(self.namespace))?;
        live(&object).cloned()
    }
}

impl Targets for Objects<'_> {
    fn stream(&self, name: &str) -> Option<Stream> {
        self.get(name)
    }

    fn consumer(&self, name: &str) -> Option<Consumer> {
        self.get(name)
    }

    fn key_value(&self, name: &str) -> Option<KeyValue> {
        self.get(name)
    }

    fn object_store(&self, name: &str) -> Option<ObjectStore> {
        self.get(name)
    }

    fn of_namespace<'a>(&'a self, namespace: &'a str) -> Box<dyn Targets + 'a> {
        Box::new(Objects { inputs: self.inputs, key: self.key, namespace })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kube_client::core::DeserializeGuard;

    use super::*;

    fn watch<K: Input>(inputs: &Arc<Inputs>) -> impl FnMut(Event<Guarded<K>>) {
        let (reader, mut writer) = kube_runtime::reflector::store();
        let track = inputs.track(reader);
        move |event| {
            track(&Ok(event.clone()));
            writer.apply_watcher_event(&event);
        }
    }

    #[test]
    fn a_partial_listing_is_never_visible() {
        let (inputs, key) = (Arc::default(), ClusterKey { namespace: "shop".into(), name: "headwater".into() });
        watch::<StreamCluster>(&inputs)(Event::InitDone);
        watch::<Stream>(&inputs)(Event::InitDone);
        watch::<Consumer>(&inputs)(Event::InitDone);
        watch::<KeyValue>(&inputs)(Event::InitDone);
        watch::<ObjectStore>(&inputs)(Event::InitDone);
        watch::<Account>(&inputs)(Event::InitDone);
        let user = |namespace: &str| {
            let mut user = User::new("ann", headwater_crds::UserSpec::default());
            user.metadata.namespace = Some(namespace.to_owned());
            DeserializeGuard(Ok(user))
        };
        let count = || inputs.of(&key).map(|objects| objects.all::<User>().len());
        let is_touched = || inputs.changed().now_or_never().is_some_and(|keys| keys.contains(&key));
        let mut users = watch::<User>(&inputs);
        users(Event::InitApply(user("shop")));
        users(Event::InitApply(user("other")));
        assert!(count().unwrap_err().to_string().contains("cannot list User objects"));
        users(Event::InitDone);
        assert_eq!((count(), is_touched()), (Ok(1), true));
        users(Event::Apply(user("shop")));
        users(Event::Init);
        assert_eq!((count(), is_touched()), (Ok(1), false));
        users(Event::InitDone);
        assert_eq!((count(), is_touched()), (Ok(0), true));
    }
}
