//! The objects that a controller has yet to be told about.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A namespace and a name.
type Key = (Option<String>, Option<String>);

/// A queue that holds each name at most once, so the number of objects bounds it (I-14). Adding never waits.
#[derive(Default)]
pub(super) struct Pending {
    names: Mutex<BTreeSet<Key>>,
    added: Notify,
}

impl Pending {
    pub(super) fn add(&self, object: &ObjectMeta) {
        self.names.lock().insert((object.namespace.clone(), object.name.clone()));
        self.added.notify_one();
    }

    /// Yields each name at least once after it was added. There must be only one such stream.
    pub(super) fn stream(self: Arc<Self>) -> BoxStream<'static, ObjectMeta> {
        // Taking all names at once keeps one that is added again and again from starving the others.
        let batches = futures::stream::unfold(self, |this| async move {
            this.added.notified().await;
            let names = std::mem::take(&mut *this.names.lock());
            Some((futures::stream::iter(names), this))
        });
        batches.flatten().map(|(namespace, name)| ObjectMeta { namespace, name, ..ObjectMeta::default() }).boxed()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_name_is_queued_once_and_again_after_it_was_taken() {
        let pending = Arc::new(Pending::default());
        let add = |name: &str| pending.add(&ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() });
        let mut names = Arc::clone(&pending).stream();
        let mut next = || names.next().now_or_never().flatten().and_then(|object| object.name);
        assert_eq!(next(), None);
        for _ in 0..1000 {
            add("a");
            add("b");
        }
        assert_eq!(next().as_deref(), Some("a"));
        add("a");
        assert_eq!([next(), next(), next()], [Some("b".to_owned()), Some("a".to_owned()), None]);
    }
}
