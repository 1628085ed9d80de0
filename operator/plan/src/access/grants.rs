//! The subjects that a User's grants stand for.

use std::collections::BTreeSet;

use thiserror::Error;

use headwater_crds::user::BucketAccess;
use headwater_crds::{Bucket as _, ClusterRef, Consumer, KeyValue, ObjectStore, Stream, User};
use headwater_protocol::subject;

use crate::tenancy::{Member, Tenant};

/// A stream without acknowledgments can store these, but publishing to them is a request to the server.
const SERVER_SUBJECTS: [&str; 4] = ["$JS.API.>", "$JS.ACK.>", "$JS.FC.>", "$SYS.REQ.>"];

/// The objects of the User's namespace, by name.
pub trait Targets {
    /// A Stream.
    fn stream(&self, name: &str) -> Option<Stream>;
    /// A Consumer.
    fn consumer(&self, name: &str) -> Option<Consumer>;
    /// A KeyValue.
    fn key_value(&self, name: &str) -> Option<KeyValue>;
    /// An ObjectStore.
    fn object_store(&self, name: &str) -> Option<ObjectStore>;
    /// The objects of another namespace, for the Users there. The default has none.
    fn of_namespace<'a>(&'a self, _namespace: &'a str) -> Box<dyn Targets + 'a> {
        Box::new(Empty)
    }
}

struct Empty;

impl Targets for Empty {
    fn stream(&self, _: &str) -> Option<Stream> {
        None
    }

    fn consumer(&self, _: &str) -> Option<Consumer> {
        None
    }

    fn key_value(&self, _: &str) -> Option<KeyValue> {
        None
    }

    fn object_store(&self, _: &str) -> Option<ObjectStore> {
        None
    }
}

/// Why a grant gives nothing. The text follows the name of the grant's object.
#[derive(Debug, Error)]
enum Unresolved {
    #[error("does not exist")]
    Missing,
    #[error("belongs to StreamCluster {theirs}, not {own}")]
    OtherCluster { theirs: String, own: String },
    #[error("is in account {theirs}, not {own}")]
    OtherAccount { theirs: String, own: String },
    #[error("has no status.subjects yet")]
    NoSubjects,
    #[error("has the subject {0:?}, which covers requests to the server; use spec.permissions")]
    CoversRequests(String),
    #[error("has a wildcard in its deliverSubject")]
    WildcardDelivery,
}

pub(super) struct Granted<'a> {
    user: &'a User,
    pub(super) account: &'a str,
    pub(super) publish: BTreeSet<String>,
    pub(super) subscribe: BTreeSet<String>,
    /// The grants that give nothing, and why.
    pub(super) unresolved: Vec<String>,
}

pub(super) fn resolve<'a>(user: &'a User, account: &'a str, targets: &dyn Targets) -> Granted<'a> {
    let own = user.tenant().map(|tenant| targets.of_namespace(tenant.namespace()));
    let targets = match &own {
        Some(own) => &**own,
        None => targets,
    };
    let mut granted =
        Granted { user, account, publish: BTreeSet::new(), subscribe: BTreeSet::new(), unresolved: Vec::new() };
    granted.subscribe.insert(format!("{}.>", user.inbox_prefix()));
    if user.spec.private_inbox != Some(true) {
        granted.subscribe.insert("_INBOX.>".to_owned());
    }
    let Some(grants) = &user.spec.grants else { return granted };
    for name in &grants.publish {
        granted.add(("publish", "Stream", name), targets.stream(name), Granted::publish_to);
    }
    for name in &grants.consume {
        granted.add(("consume", "Consumer", name), targets.consumer(name), Granted::consume_from);
    }
    for grant in &grants.key_values {
        granted.add(("keyValues", "KeyValue", &grant.name), targets.key_value(&grant.name), |granted, bucket| {
            granted.use_bucket(bucket.to_stream(), grant.access)
        });
    }
    for grant in &grants.object_stores {
        let bucket = targets.object_store(&grant.name);
        granted.add(("objectStores", "ObjectStore", &grant.name), bucket, |granted, bucket| {
            granted.use_bucket(bucket.to_stream(), grant.access)
        });
    }
    granted
}

impl Granted<'_> {
    fn add<T>(
        &mut self,
        (field, kind, name): (&str, &str, &str),
        target: Option<T>,
        grant: impl FnOnce(&mut Self, T) -> Result<(), Unresolved>,
    ) {
        match target.ok_or(Unresolved::Missing).and_then(|target| grant(self, target)) {
            // Some SDKs ask this before anything else.
            Ok(()) => self.publish.extend(["$JS.API.INFO".to_owned()]),
            Err(why) => self.unresolved.push(format!("spec.grants.{field}: {kind} {name} {why}")),
        }
    }

    /// Requires the User's own cluster and account. In any other, the same names and subjects belong to other streams.
    fn check_scope(&self, target: &impl Member, cluster: &ClusterRef, named: Option<&str>) -> Result<(), Unresolved> {
        let name = |tenant: Option<Tenant<'_>>, cluster: &ClusterRef| {
            tenant.map_or_else(|| cluster.name.clone(), |tenant| tenant.cluster_name())
        };
        let (theirs, own) = (name(target.tenant(), cluster), name(self.user.tenant(), &self.user.spec.cluster_ref));
        if theirs != own {
            return Err(Unresolved::OtherCluster { theirs, own });
        }
        let default = target.tenant().map_or(crate::ACCOUNT, |it| it.recorded_account().unwrap_or(self.account));
        let account = named.unwrap_or(default);
        if account != self.account {
            return Err(Unresolved::OtherAccount { theirs: account.to_owned(), own: self.account.to_owned() });
        }
        Ok(())
    }

    /// Follows the server and not the spec, which may omit an adopted stream's subjects or claim another stream's.
    fn publish_to(&mut self, stream: Stream) -> Result<(), Unresolved> {
        self.check_scope(&stream, &stream.spec.cluster_ref, stream.spec.account.as_deref())?;
        let subjects = stream.status.map(|status| status.subjects).unwrap_or_default();
        if subjects.is_empty() {
            return Err(Unresolved::NoSubjects);
        }
        let is_for_server =
            |own: &&String| SERVER_SUBJECTS.iter().any(|other| subject::overlaps(own.as_bytes(), other.as_bytes()));
        if let Some(wide) = subjects.iter().find(is_for_server) {
            return Err(Unresolved::CoversRequests(wide.clone()));
        }
        self.publish.extend(subjects);
        Ok(())
    }

    fn consume_from(&mut self, consumer: Consumer) -> Result<(), Unresolved> {
        self.check_scope(&consumer, &consumer.spec.cluster_ref, consumer.spec.account.as_deref())?;
        let spec = consumer.spec;
        let (stream, name) = (spec.stream_name, spec.durable_name.or(consumer.metadata.name).unwrap_or_default());
        match spec.deliver_subject {
            Some(deliver) if !subject::is_valid_literal(deliver.as_bytes()) => {
                return Err(Unresolved::WildcardDelivery);
            }
            Some(deliver) => {
                self.subscribe.insert(deliver);
                self.publish.insert(format!("$JS.FC.{stream}.{name}.*"));
            }
            None => self.publish.extend([format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}")]),
        }
        self.publish.extend([
            format!("$JS.API.STREAM.INFO.{stream}"),
            format!("$JS.API.CONSUMER.INFO.{stream}.{name}"),
            format!("$JS.ACK.{stream}.{name}.>"),
        ]);
        Ok(())
    }

    fn use_bucket(&mut self, bucket: Stream, access: BucketAccess) -> Result<(), Unresolved> {
        self.check_scope(&bucket, &bucket.spec.cluster_ref, bucket.spec.account.as_deref())?;
        let stream = bucket.spec.name.unwrap_or_default();
        // SDKs list, watch and download through temporary consumers.
        for request in ["STREAM.INFO", "STREAM.MSG.GET", "DIRECT.GET", "CONSUMER.CREATE"] {
            self.publish.insert(format!("$JS.API.{request}.{stream}"));
        }
        for request in ["DIRECT.GET", "CONSUMER.CREATE", "CONSUMER.INFO", "CONSUMER.DELETE", "CONSUMER.MSG.NEXT"] {
            self.publish.insert(format!("$JS.API.{request}.{stream}.>"));
        }
        self.publish.insert(format!("$JS.FC.{stream}.*.*"));
        // Some look the stream up by subject first.
        self.publish.insert("$JS.API.STREAM.NAMES".to_owned());
        if access == BucketAccess::ReadWrite {
            self.publish.extend(bucket.spec.subjects.unwrap_or_default());
            self.publish.insert(format!("$JS.API.STREAM.PURGE.{stream}"));
        }
        Ok(())
    }
}
