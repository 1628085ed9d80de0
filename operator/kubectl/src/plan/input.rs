//! Sorts the objects of the manifest files into those that are planned and the others.

use std::collections::BTreeMap;

use kube_client::api::ListParams;
use kube_client::core::Request;
use kube_client::{Client, Resource as _};
use serde_json::Value;

use headwater_crds::{
    Account, Backup, Consumer, GROUP, KeyValue, ObjectStore, Restore, Stream, StreamCluster, User, VERSION,
};
use headwater_manifest::{File, Object, schema};

/// A kind that a plan reports on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum Kind {
    StreamCluster,
    Stream,
    KeyValue,
    ObjectStore,
    Consumer,
    Account,
    User,
    Backup,
    Restore,
}

impl Kind {
    const ALL: [Self; 9] = [
        Self::StreamCluster,
        Self::Stream,
        Self::KeyValue,
        Self::ObjectStore,
        Self::Consumer,
        Self::Account,
        Self::User,
        Self::Backup,
        Self::Restore,
    ];

    /// The path of this kind's objects in one namespace, or in all.
    pub(super) fn path(self, namespace: Option<&str>) -> String {
        match self {
            Self::StreamCluster => StreamCluster::url_path(&(), namespace),
            Self::Stream => Stream::url_path(&(), namespace),
            Self::KeyValue => KeyValue::url_path(&(), namespace),
            Self::ObjectStore => ObjectStore::url_path(&(), namespace),
            Self::Consumer => Consumer::url_path(&(), namespace),
            Self::Account => Account::url_path(&(), namespace),
            Self::User => User::url_path(&(), namespace),
            Self::Backup => Backup::url_path(&(), namespace),
            Self::Restore => Restore::url_path(&(), namespace),
        }
    }

    pub(super) async fn list(self, client: &Client, namespace: &str) -> anyhow::Result<Vec<(Id, Value)>> {
        let request = Request::new(self.path(Some(namespace))).list(&ListParams::default())?;
        let Value::Array(items) = client.request::<Value>(request).await?["items"].take() else {
            return Ok(Vec::new());
        };
        let named = |object: Value| {
            let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            (Id { kind: self, namespace: namespace.to_owned(), name }, object)
        };
        Ok(items.into_iter().map(named).collect())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    pub(super) kind: Kind,
    pub(super) namespace: String,
    pub(super) name: String,
}

/// An object that is planned.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) id: Id,
    /// As kubectl would send it.
    pub(super) object: Value,
    /// What the manifest reader found, with line numbers. The API server decides what is refused.
    pub(super) findings: Vec<String>,
}

/// An object of a kind that is not planned.
#[derive(Debug)]
pub(super) struct Other {
    pub(super) api_version: String,
    pub(super) kind: String,
    /// `None` if the manifest names none, and its kind may have none.
    pub(super) namespace: Option<String>,
    pub(super) name: String,
}

#[derive(Debug, Default)]
pub(super) struct Input {
    pub(super) manifests: Vec<Manifest>,
    pub(super) others: Vec<Other>,
}

impl Input {
    pub(super) fn creates_namespace(&self, name: &str) -> bool {
        self.others.iter().any(|other| other.kind == "Namespace" && other.name == name)
    }
}

/// Reads all files. `namespace` is that of objects that name none; `is_explicit` says that it came from `--namespace`.
///
/// # Errors
/// Everything that cannot be read, each with its place.
pub(super) fn read(files: &[File], namespace: &str, is_explicit: bool) -> Result<Input, Vec<String>> {
    let (mut input, mut problems, mut places) = (Input::default(), Vec::new(), BTreeMap::new());
    for found in files.iter().flat_map(headwater_manifest::read) {
        let object = match found {
            Ok(object) if !object.kind.is_empty() && !object.api_version.is_empty() => object,
            Ok(object) => {
                problems.push(format!("{}: apiVersion and kind are required", object.place));
                continue;
            }
            Err(unreadable) => {
                problems.push(format!("{}: {}", unreadable.place, unreadable.message));
                continue;
            }
        };
        let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.to_string() == object.kind && object.group() == GROUP)
        else {
            let name = object.metadata("name").unwrap_or_default().to_owned();
            let written = object.metadata("namespace").filter(|written| !written.is_empty());
            let namespace = written.or((object.group() == GROUP).then_some(namespace)).map(str::to_owned);
            input.others.push(Other { api_version: object.api_version, kind: object.kind, namespace, name });
            continue;
        };
        match manifest(kind, &object, namespace, is_explicit) {
            Ok(manifest) => match places.insert(manifest.id.clone(), object.place.clone()) {
                None => input.manifests.push(manifest),
                Some(first) => {
                    let (place, name) = (&object.place, &manifest.id.name);
                    problems.push(format!("{place}: {kind} {name} is also in {first}; remove one"));
                }
            },
            Err(why) => problems.push(format!("{}: {why}", object.place)),
        }
    }
    if problems.is_empty() { Ok(input) } else { Err(problems) }
}

fn manifest(kind: Kind, object: &Object, default: &str, is_explicit: bool) -> Result<Manifest, String> {
    if object.api_version != format!("{GROUP}/{VERSION}") {
        return Err(format!("apiVersion: must be {GROUP}/{VERSION}"));
    }
    let name = object.metadata("name").unwrap_or_default();
    let namespace = object.metadata("namespace").filter(|written| !written.is_empty()).unwrap_or(default);
    // Both become part of a URL, ahead of the parameter that makes the request a dry run.
    for (field, value) in [("name", name), ("namespace", namespace)] {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        if !value.starts_with(|c: char| c.is_ascii_alphanumeric()) || !value.chars().all(is_allowed) {
            return Err(format!("metadata.{field}: {value:?} must be lowercase letters, digits, - and ."));
        }
    }
    if is_explicit && namespace != default {
        return Err(format!("metadata.namespace: {namespace} differs from --namespace {default}"));
    }
    // Without a schema, every value stays as it was written.
    let written = serde_json::to_value(object.conform(&Value::Null).0);
    let mut written = written.map_err(|why| format!("cannot be sent as JSON: {why}"))?;
    written["metadata"]["namespace"] = namespace.into();
    let findings = schema(&kind.to_string()).map(|schema| object.conform(schema).1).unwrap_or_default();
    Ok(Manifest {
        id: Id { kind, namespace: namespace.to_owned(), name: name.to_owned() },
        object: written,
        findings: findings.iter().map(|finding| format!("{}: {finding}", object.place)).collect(),
    })
}
