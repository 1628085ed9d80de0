//! Lists and watches the objects that `rollout status` follows.

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use futures::StreamExt as _;
use futures::stream::{LocalBoxStream, SelectAll};
use k8s_openapi::NamespaceResourceScope;
use kube_client::api::ListParams;
use kube_client::{Api, Error, Resource, ResourceExt as _};
use kube_runtime::reflector::{self, Store};
use kube_runtime::{WatchStreamExt as _, watcher};
use serde::de::DeserializeOwned;

use headwater_crds::{KeyValue, ObjectStore, Stream, StreamCluster};

use super::StatusArgs;
use crate::objects::{Kubernetes, as_stream};

/// Each kind, and the other names that kubectl has for it.
const KINDS: [(&str, [&str; 2]); 4] = [
    ("stream", ["streams", "stm"]),
    ("keyvalue", ["keyvalues", "hkv"]),
    ("objectstore", ["objectstores", "hos"]),
    ("streamcluster", ["streamclusters", "stc"]),
];
/// Each watch is renewed this often, so that a dead connection is noticed (s).
const WATCH_SECONDS: u32 = 20;

/// An object on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Name {
    kind: &'static str,
    name: String,
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (written, name) = text.split_once('/').unwrap_or(("stream", text));
        let lower = written.to_lowercase();
        let short = lower.trim_end_matches(".headwater.dev");
        let found = KINDS.into_iter().find(|(kind, others)| *kind == short || others.contains(&short));
        let (kind, _) =
            found.ok_or_else(|| format!("{written} is not stream, keyvalue, objectstore or streamcluster"))?;
        Ok(Self { kind, name: name.to_owned() })
    }
}

/// As the plugin shows it: without its kind if it is a Stream.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind == "stream" { f.write_str(&self.name) } else { write!(f, "{}/{}", self.kind, self.name) }
    }
}

/// The objects at one moment. A bucket is among the streams.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) streams: Vec<Arc<Stream>>,
    pub(super) clusters: Vec<Arc<StreamCluster>>,
}

impl Objects {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.clusters.is_empty()
    }
}

/// A kind, and whether its event completes a listing.
type Event = (String, watcher::Result<bool>);

#[derive(Default)]
struct Watches {
    events: SelectAll<LocalBoxStream<'static, Event>>,
    unlisted: BTreeSet<String>,
    last_warning: String,
}

pub(super) struct Watched {
    watches: Watches,
    /// False with `--watch=false`.
    is_watching: bool,
    streams: Store<Stream>,
    key_values: Store<KeyValue>,
    object_stores: Store<ObjectStore>,
    clusters: Store<StreamCluster>,
}

impl Watches {
    /// The cache of one kind. It stays empty if no name asks for the kind, or if the user can do without it and may not
    /// list it.
    async fn add<K>(&mut self, kubernetes: &Kubernetes, args: &StatusArgs) -> anyhow::Result<Store<K>>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
        K: Send + Sync + 'static,
    {
        let (reader, writer) = reflector::store::<K>();
        let kind = K::kind(&()).into_owned();
        let is_named = args.names.iter().any(|name| name.kind.eq_ignore_ascii_case(&kind));
        if !is_named && !args.names.is_empty() {
            return Ok(reader);
        }
        let client = kubernetes.client.clone();
        let api: Api<K> =
            if args.wide.all_namespaces { Api::all(client) } else { Api::namespaced(client, &kubernetes.namespace) };
        let selector = args.selector.as_deref().unwrap_or_default();
        let is_optional = !is_named && kind != "Stream";
        match api.list(&ListParams::default().labels(selector).limit(1)).await {
            Ok(_) => {}
            Err(Error::Api(status)) if is_optional && status.code == 404 => return Ok(reader),
            Err(Error::Api(status)) if is_optional && status.code == 403 => {
                crate::print_stderr(&format!("warning: {kind}s are not followed: {}\n", status.message));
                return Ok(reader);
            }
            Err(error) => return Err(error).with_context(|| format!("{kind}s cannot be listed")),
        }
        self.unlisted.insert(kind.clone());
        let config = watcher::Config::default().labels(selector).timeout(WATCH_SECONDS);
        let events = watcher(api, config).default_backoff().reflect(writer);
        let events = events.map(move |event| (kind.clone(), event.map(|it| matches!(it, watcher::Event::InitDone))));
        self.events.push(events.boxed_local());
        Ok(reader)
    }
}

/// Whether a failure of a kind's first listing ends the command. A watch outlasts those that may pass.
pub(super) fn ends_first_listing(error: &watcher::Error, is_watching: bool) -> bool {
    match error {
        watcher::Error::InitialListFailed(Error::Api(status)) if [401, 403, 404].contains(&status.code) => true,
        _ => !is_watching,
    }
}

impl Watched {
    pub(super) async fn start(kubernetes: &Kubernetes, args: &StatusArgs) -> anyhow::Result<Self> {
        let mut watches = Watches::default();
        let streams = watches.add(kubernetes, args).await?;
        let key_values = watches.add(kubernetes, args).await?;
        let object_stores = watches.add(kubernetes, args).await?;
        let clusters = watches.add(kubernetes, args).await?;
        Ok(Self { watches, is_watching: args.watch, streams, key_values, object_stores, clusters })
    }

    /// Whether every kind has been listed, so that no object is overlooked.
    pub(super) fn is_listed(&self) -> bool {
        self.watches.unlisted.is_empty()
    }

    /// Takes in one event. A watch that fails is resumed, unless the user may not watch or [`ends_first_listing`].
    pub(super) async fn advance(&mut self) -> anyhow::Result<()> {
        let (kind, event) = self.watches.events.next().await.context("the watches have ended")?;
        match event {
            Ok(true) => drop(self.watches.unlisted.remove(&kind)),
            Ok(false) => {}
            Err(error) if self.watches.unlisted.contains(&kind) && ends_first_listing(&error, self.is_watching) => {
                let cause = match error {
                    watcher::Error::InitialListFailed(cause) => anyhow::Error::from(cause),
                    other => anyhow::Error::from(other),
                };
                return Err(cause.context(format!("{kind}s cannot be listed")));
            }
            Err(
                watcher::Error::InitialListFailed(Error::Api(status))
                | watcher::Error::WatchStartFailed(Error::Api(status))
                | watcher::Error::WatchFailed(Error::Api(status))
                | watcher::Error::WatchError(status),
            ) if [401, 403].contains(&status.code) => bail!("{kind}s cannot be watched: {}", status.message),
            // The watcher lists again by itself.
            Err(watcher::Error::WatchError(status)) if status.code == 410 => {}
            Err(error) => {
                let warning = format!("warning: {error}; retrying\n");
                if warning != self.watches.last_warning {
                    crate::print_stderr(&warning);
                    self.watches.last_warning = warning;
                }
            }
        }
        Ok(())
    }

    /// The objects with these names, or all if there are no names.
    ///
    /// # Errors
    /// If a name has no object in `place`.
    pub(super) fn objects(&self, names: &[Name], place: &str) -> anyhow::Result<Objects> {
        let mut objects = Objects { streams: self.streams.state(), clusters: self.clusters.state() };
        objects.streams.extend(self.key_values.state().iter().map(|bucket| Arc::new(as_stream(&**bucket))));
        objects.streams.extend(self.object_stores.state().iter().map(|bucket| Arc::new(as_stream(&**bucket))));
        if !names.is_empty() {
            let mut missing: BTreeSet<String> = names.iter().map(ToString::to_string).collect();
            objects.streams.retain(|stream| missing.remove(&stream.name_any()));
            objects.clusters.retain(|cluster| missing.remove(&format!("streamcluster/{}", cluster.name_any())));
            let missing: Vec<String> = missing.into_iter().collect();
            ensure!(
                missing.is_empty(),
                "there is no {} in {place}; use a name that `kubectl headwater status` lists",
                crate::show::some_of(&missing)
            );
        }
        Ok(objects)
    }
}
