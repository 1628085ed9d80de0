//! Renders a cluster's auth file as the operator would after the apply, to find the Accounts and Users that it leaves
//! out.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde_json::Value;

use headwater_admin_client::auth_file;
use headwater_crds::conditions::AccessReason;
use headwater_crds::{Account, Consumer, KeyValue, ObjectStore, Stream, StreamCluster, User};
use headwater_plan::access::{self, Credentials, Obstacle, Sources, Targets};
use headwater_plan::tenancy::Member;

use super::clusters::{Cluster, admitted, cluster_of};
use super::dry_run::Edit;
use super::input::{Id, Kind};
use crate::objects::{ClusterKey, Kubernetes};

/// What keeps the Accounts and Users of one cluster from being ready.
#[derive(Default)]
pub(super) struct Access {
    pub(super) obstacles: BTreeMap<Id, Obstacle>,
    /// What could not be checked.
    pub(super) notes: Vec<String>,
}

impl Access {
    /// Reads nothing unless the edits have an Account or a User of that cluster.
    pub(super) async fn load(kubernetes: &Kubernetes, key: &ClusterKey, cluster: &Cluster, edits: &[Edit<'_>]) -> Self {
        let accepted = edits.iter().filter_map(|edit| Some((&edit.manifest.id, edit.result.as_ref().ok()?)));
        let edited: Vec<_> = accepted.filter(|(id, object)| cluster_of(id, object) == *key).collect();
        let logins = edited.iter().filter(|(id, _)| matches!(id.kind, Kind::Account | Kind::User));
        let namespaces: BTreeSet<&String> = logins.map(|(id, _)| &id.namespace).collect();
        let Some(applied) = cluster.applied.as_ref().filter(|_| !namespaces.is_empty()) else { return Self::default() };

        let (mut objects, mut unlisted) = (BTreeMap::new(), BTreeSet::new());
        let kinds = [Kind::User, Kind::Stream, Kind::KeyValue, Kind::ObjectStore, Kind::Consumer];
        let lists = namespaces.into_iter().flat_map(|namespace| kinds.map(|kind| (kind, namespace)));
        for (kind, namespace) in lists.chain([(Kind::Account, &key.namespace)]) {
            match kind.list(&kubernetes.client, namespace).await {
                Ok(listed) => objects.extend(listed.into_iter().filter(|(id, object)| cluster_of(id, object) == *key)),
                Err(_) => _ = unlisted.insert(kind),
            }
        }
        objects.extend(edited.into_iter().map(|(id, object)| (id.clone(), object.clone())));
        let mut obstacles = Objects { all: &objects, cluster, namespace: &key.namespace }.obstacles(&key.name, applied);

        let mut notes: Vec<String> =
            unlisted.iter().map(|kind| format!("the {kind}s cannot be listed, and are not checked")).collect();
        notes.extend(applied.spec.auth.as_ref().map(|_| "the file of auth.secretName is not checked".to_owned()));
        // What seems to be missing may be among those.
        obstacles.retain(|_, obstacle| match obstacle.reason {
            AccessReason::AccountNotFound => applied.spec.auth.is_none() && !unlisted.contains(&Kind::Account),
            AccessReason::GrantUnresolved => unlisted.is_empty(),
            _ => true,
        });
        Self { obstacles, notes }
    }
}

/// A cluster's objects, as a User of one namespace sees them.
#[derive(Clone, Copy)]
struct Objects<'a> {
    all: &'a BTreeMap<Id, Value>,
    cluster: &'a Cluster,
    namespace: &'a str,
}

impl Objects<'_> {
    fn of_kind<K: DeserializeOwned>(self, kind: Kind) -> (Vec<Id>, Vec<K>) {
        let objects = self.all.iter().filter(|(id, _)| id.kind == kind);
        objects.filter_map(|(id, object)| Some((id.clone(), K::deserialize(object).ok()?))).unzip()
    }

    fn get<K: Member + DeserializeOwned>(self, kind: Kind, name: &str) -> Option<K> {
        let id = Id { kind, namespace: self.namespace.to_owned(), name: name.to_owned() };
        admitted(self.all.get(&id)?, self.cluster).ok()
    }

    fn obstacles(self, name: &str, cluster: &StreamCluster) -> BTreeMap<Id, Obstacle> {
        let (account_ids, accounts) = self.of_kind::<Account>(Kind::Account);
        let (user_ids, users) = self.of_kind::<User>(Kind::User);
        let ids = account_ids.into_iter().chain(user_ids);
        let rendered = access::settings(name, &cluster.spec).and_then(|settings| {
            let sources = Sources {
                settings,
                base: "",
                accounts: &accounts,
                users: &users,
                targets: &self,
                credentials: &Parser,
            };
            let level = cluster.status.as_ref().and_then(|status| status.format_level);
            access::render_shared(&sources, &cluster.spec.allowed_namespaces, level)
                .map_err(|why| Obstacle::new(AccessReason::AuthFileUnavailable, why))
        });
        match rendered {
            Ok(rendered) => {
                let verdicts = ids.zip(rendered.accounts.into_iter().chain(rendered.users));
                verdicts
                    .filter_map(|(id, verdict)| Some((id, verdict.map_or_else(Some, |it| it.unresolved)?)))
                    .collect()
            }
            Err(obstacle) => ids.map(|id| (id, obstacle.clone())).collect(),
        }
    }
}

impl Targets for Objects<'_> {
    fn stream(&self, name: &str) -> Option<Stream> {
        self.get(Kind::Stream, name)
    }

    fn consumer(&self, name: &str) -> Option<Consumer> {
        self.get(Kind::Consumer, name)
    }

    fn key_value(&self, name: &str) -> Option<KeyValue> {
        self.get(Kind::KeyValue, name)
    }

    fn object_store(&self, name: &str) -> Option<ObjectStore> {
        self.get(Kind::ObjectStore, name)
    }

    fn of_namespace<'a>(&'a self, namespace: &'a str) -> Box<dyn Targets + 'a> {
        Box::new(Objects { all: self.all, cluster: self.cluster, namespace })
    }
}

/// The node's parser. The file is never stored, so its passwords need only the length of real ones.
struct Parser;

impl Credentials for Parser {
    fn password(&self, _: &str, _: &str) -> String {
        "0".repeat(64)
    }

    fn validate(&self, file: &str) -> Result<(), String> {
        auth_file::parse(file).map(drop).map_err(|why| why.to_string())
    }
}
