//! Accounts and Users, judged by what the node's parser makes of the rendered file.

mod connection_types;
mod tenants;

use headwater_crds::cluster::AllowedNamespace;
use headwater_crds::conditions::AccessReason::{self, *};
use headwater_crds::{AccessStatus, Consumer, KeyValue, ObjectStore, Stream, StreamStatus, UserSettings};
use headwater_credentials::auth_file::{self, AuthFile};
use headwater_plan::access::{self, Admitted, Credentials, Progress, Rendered, Report, Sources, Targets, Verdict};
use headwater_plan::{Now, StreamView, status};
use headwater_protocol::subject;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const NOW: Now = Now::from_unix_ms(1_000);

#[derive(Default)]
struct Namespace {
    settings: UserSettings,
    base: &'static str,
    objects: Vec<Value>,
    allowed: Vec<AllowedNamespace>,
    format_level: Option<i32>,
    /// Where objects are looked up by name; `None` is the cluster's namespace.
    scope: Option<String>,
}

impl Namespace {
    fn add(&mut self, kind: &str, name: &str, spec: &str) -> &mut Value {
        let created = Now::from_unix_ms(1_000 * i64::try_from(self.objects.len()).unwrap()).to_string();
        self.objects.push(json!({
            "apiVersion": "headwater.dev/v1alpha1", "kind": kind,
            "metadata": {"name": name, "uid": "uid", "creationTimestamp": created},
            "spec": serde_yaml::from_str::<Value>(&format!("{{{spec}}}")).unwrap(),
        }));
        self.objects.last_mut().unwrap()
    }

    fn all<K: DeserializeOwned>(&self, kind: &str, name: Option<&str>) -> Vec<K> {
        let is_named = |it: &Value, name| it["name"] == name && it["namespace"].as_str() == self.scope.as_deref();
        let is_wanted = |it: &&Value| it["kind"] == kind && name.is_none_or(|name| is_named(&it["metadata"], name));
        self.objects.iter().filter(is_wanted).map(|it| K::deserialize(it).unwrap()).collect()
    }

    fn render(&self) -> (Rendered, AuthFile) {
        let (accounts, users) = (&self.all("Account", None), &self.all("User", None));
        let Self { settings, base, .. } = self;
        let sources = Sources { settings, base, accounts, users, targets: self, credentials: self };
        let rendered = access::render_shared(&sources, &self.allowed, self.format_level).unwrap();
        let file = auth_file::parse(&rendered.succeed("", 7).1).unwrap();
        (rendered, file)
    }
}

impl Targets for Namespace {
    fn stream(&self, name: &str) -> Option<Stream> {
        self.all("Stream", Some(name)).pop()
    }

    fn consumer(&self, name: &str) -> Option<Consumer> {
        self.all("Consumer", Some(name)).pop()
    }

    fn key_value(&self, name: &str) -> Option<KeyValue> {
        self.all("KeyValue", Some(name)).pop()
    }

    fn object_store(&self, name: &str) -> Option<ObjectStore> {
        self.all("ObjectStore", Some(name)).pop()
    }

    fn of_namespace<'a>(&'a self, namespace: &'a str) -> Box<dyn Targets + 'a> {
        Box::new(Self { objects: self.objects.clone(), scope: Some(namespace.to_owned()), ..Self::default() })
    }
}

impl Credentials for Namespace {
    fn password(&self, uid: &str, login: &str) -> String {
        format!("{uid}/{login}")
    }

    fn validate(&self, file: &str) -> Result<(), String> {
        auth_file::parse(file).map(drop).map_err(|why| why.to_string())
    }
}

fn logins(file: &AuthFile) -> Vec<&str> {
    file.users.iter().map(|user| user.name.as_str()).collect()
}

fn rejections(verdicts: &[Verdict]) -> Vec<Option<AccessReason>> {
    verdicts.iter().map(|verdict| Some(verdict.as_ref().err()?.reason)).collect()
}

fn permissions<'a>(file: &'a AuthFile, login: &str) -> &'a auth_file::Permissions {
    file.users.iter().find(|user| user.name == login).unwrap().permissions.as_ref().unwrap()
}

fn may_publish(file: &AuthFile, login: &str, to: &str) -> bool {
    let allowed = permissions(file, login).publish.allow.as_ref().unwrap();
    allowed.iter().any(|filter| subject::matches(filter.as_bytes(), to.as_bytes()))
}

#[test]
fn the_clusters_own_file_is_kept_in_any_notation() {
    for base in [
        "token = 't'\nno_auth_user = 'old'\n[accounts.OLD]\nmax_streams = 3\n[[users]]\nuser = 'old' # no newline",
        "revision = 1\ntoken = 't'\nno_auth_user = 'old'\naccounts = {OLD = {max_streams = 3}}\nusers = [{user = 'old'}]",
    ] {
        let mut namespace = Namespace { base, ..Namespace::default() };
        namespace.add("Account", "global", "name: $G, maxStorage: 1Ki, maxMemory: -1, maxConnections: 2");
        namespace.add("User", "ann", "account: OLD");
        let (_, file) = namespace.render();
        assert_eq!(logins(&file), ["_admin", "old", "ann"]);
        assert_eq!((file.revision, file.no_auth_user.as_deref(), file.token.is_some()), (Some(7), Some("old"), true));
        assert_eq!(file.accounts["OLD"].max_streams, Some(3));
        let global = file.accounts["$G"];
        assert_eq!((global.max_storage, global.max_memory, global.max_connections), (Some(1024), None, Some(2)));
    }
}

#[test]
fn a_bad_object_is_left_out_alone() {
    let base = "[accounts.OLD]\n[[users]]\nuser = 'old'\npassword = 'p'";
    let mut namespace = Namespace { base, ..Namespace::default() };
    namespace.add("Account", "shop", "maxStreams: 1");
    namespace.add("Account", "a-later-twin", "name: shop");
    namespace.add("Account", "old", "name: OLD");
    namespace.add("Account", "broken", "maxStreams: 0");
    namespace.add("User", "old", "");
    namespace.add("User", "orphan", "account: broken");
    namespace.add("User", "root", "account: $SYS");
    namespace.add("User", "typo", "permissions: {publish: {deny: [a.>.b]}}");
    namespace.add("User", "quotes", r#"account: shop, permissions: {publish: {allow: ["a\"]'''\\#"]}}"#);
    let (rendered, file) = namespace.render();
    assert_eq!(rejections(&rendered.accounts), [None, Some(NameTaken), Some(NameTaken), Some(InvalidSpec)]);
    let expected = [Some(NameTaken), Some(AccountNotFound), Some(NotAllowed), Some(InvalidSpec), None];
    assert_eq!(rejections(&rendered.users), expected);
    assert!(rendered.users[3].as_ref().unwrap_err().why.starts_with("permissions.publish: \"a.>.b\""));
    assert_eq!((logins(&file), file.accounts["shop"].max_streams), (vec!["_admin", "old", "quotes"], Some(1)));
    assert!(may_publish(&file, "quotes", "a\"]'''\\#"));
}

#[test]
fn anonymous_and_system_access_are_opt_in() {
    let mut namespace = Namespace::default();
    namespace.add("User", "root", "account: $SYS");
    let (_, file) = namespace.render();
    assert_eq!((logins(&file), file.no_auth_user.is_some()), (vec!["_admin"], false));
    namespace.settings = UserSettings { enabled: true, allow_anonymous: Some(true), allow_system_account: Some(true) };
    let (_, file) = namespace.render();
    assert_eq!((logins(&file), file.no_auth_user.is_some()), (vec!["_admin", "_anonymous", "root"], true));
}

#[test]
fn a_publish_grant_gives_only_what_the_stream_stores() {
    let mut namespace = Namespace::default();
    for (name, spec, stored) in [
        ("good", "subjects: [claimed]", "good.>"),
        ("account", "account: other", "a"),
        ("cluster", "clusterRef: {name: other}", "c"),
        ("wide", "", ">"),
    ] {
        namespace.add("Stream", name, spec)["status"] = json!({"subjects": [stored]});
    }
    namespace.add("Stream", "new", "subjects: [n]");
    namespace.add("User", "ann", "grants: {publish: [good, account, cluster, wide, new, missing]}");
    let (rendered, file) = namespace.render();
    assert_eq!(permissions(&file, "ann").publish.allow.as_deref().unwrap(), ["$JS.API.INFO", "good.>"]);
    let unresolved = rendered.users[0].clone().unwrap().unresolved.unwrap();
    assert_eq!(unresolved.why.matches("spec.grants.publish: Stream").count(), 5, "{}", unresolved.why);
}

#[test]
fn consumer_and_bucket_grants_use_the_names_on_the_server() {
    let mut namespace = Namespace::default();
    namespace.add("Consumer", "pull", "streamName: S, durableName: C");
    namespace.add("Consumer", "push", "streamName: S, deliverSubject: out");
    namespace.add("Consumer", "wide", "streamName: S, deliverSubject: '>'");
    namespace.add("KeyValue", "kv", "bucket: K");
    namespace.add("ObjectStore", "os", "");
    let buckets = "keyValues: [{name: kv, access: Read}], objectStores: [{name: os, access: ReadWrite}]";
    namespace.add("User", "a.b", &format!("privateInbox: true, grants: {{consume: [pull, push, wide], {buckets}}}"));
    namespace.add("User", "nothing", "");
    let (_, file) = namespace.render();
    for to in ["$JS.API.CONSUMER.MSG.NEXT.S.C", "$JS.FC.S.push.1", "$JS.API.DIRECT.GET.KV_K.$KV.K.a", "$O.os.M.a"] {
        assert!(may_publish(&file, "a.b", to) && !may_publish(&file, "nothing", to), "{to}");
    }
    for to in ["$JS.API.CONSUMER.DELETE.S.C", "$JS.ACK.S.wide.1", "$KV.K.a", "$JS.API.STREAM.PURGE.KV_K"] {
        assert!(!may_publish(&file, "a.b", to), "{to}");
    }
    assert_eq!(permissions(&file, "a.b").subscribe.allow.as_deref().unwrap(), ["_INBOX_a_b.>", "out"]);
}

#[test]
fn rotation_keeps_at_most_the_previous_login() {
    let mut namespace = Namespace::default();
    namespace.add("User", "a", "rotation: {version: 1, keepPrevious: true}");
    namespace.add("User", "b", "rotation: {version: 2, keepPrevious: true}");
    namespace.add("User", "c", "rotation: {version: 3}");
    assert_eq!(logins(&namespace.render().1), ["_admin", "a", "b_2", "b", "c_3"]);
}

#[test]
fn a_full_file_keeps_the_users_that_it_has() {
    let large = |bytes: usize| format!("permissions: {{publish: {{allow: [{}]}}}}", "x".repeat(bytes));
    let mut namespace = Namespace::default();
    namespace.add("User", "huge", &large(70_000));
    for n in 0..17 {
        namespace.add("User", &format!("u{n}"), &large(60_000));
    }
    let (rendered, _) = namespace.render();
    assert_eq!(rejections(&rendered.users)[0], Some(InvalidSpec));
    for (object, verdict) in namespace.objects.iter_mut().zip(rendered.users).skip(1) {
        object["status"] = json!({"entry": {"hash": verdict.unwrap().hash, "revision": 1}});
    }
    namespace.objects[0]["spec"] = namespace.objects[1]["spec"].clone();
    let (rendered, file) = namespace.render();
    assert_eq!((rejections(&rendered.users)[0], file.users.len()), (Some(AuthFileFull), 18));
}

#[test]
fn the_revision_rises_only_with_a_change() {
    let mut namespace = Namespace::default();
    namespace.add("User", "ann", "");
    namespace.add("User", "bob", "");
    let (_, stored) = namespace.render().0.succeed("", 100);
    namespace.objects.reverse();
    assert_eq!(namespace.render().0.succeed(&stored, 200), (100, stored.clone()));
    namespace.objects.pop();
    assert_eq!([50, 200].map(|now| namespace.render().0.succeed(&stored, now).0), [101, 200]);
}

#[test]
fn an_object_is_ready_once_every_reachable_node_has_its_entry() {
    let mut status = AccessStatus::default();
    for (hash, revision, nodes, is_ready) in [
        ("a", 5, &[][..], false),
        ("a", 5, &[5, 0], false),
        ("a", 5, &[5, 99], false),
        ("a", 5, &[5, 5], true),
        ("a", 6, &[5, 6], true),
        ("a", 6, &[], true),
        ("b", 7, &[], false),
        ("b", 8, &[6, 8], false),
        ("b", 8, &[7, 8], true),
    ] {
        let progress = Progress { revision, nodes: nodes.iter().map(|loaded| ("node".to_owned(), *loaded)).collect() };
        let report = Report::new(&Ok(Admitted { hash: hash.to_owned(), unresolved: None }), &status, &progress);
        assert_eq!((report.is_loaded, report.obstacle.is_none()), (is_ready, is_ready), "{hash} {progress:?}");
        status.conditions = access::conditions(report.obstacle.as_ref(), 1, &status.conditions, NOW);
        status.entry = report.entry;
    }
}

#[test]
fn an_outage_keeps_the_subjects_that_grants_follow() {
    let known = StreamStatus { subjects: vec!["a".to_owned()], ..StreamStatus::default() };
    assert_eq!(status::unreachable(1, "", Some(&known), NOW).subjects, ["a"]);
    let mut next = StreamStatus::default();
    status::add_subjects(&mut next, &StreamView::Unknown { why: String::new() }, Some(&known));
    assert_eq!(next.subjects, ["a"]);
    status::add_subjects(&mut next, &StreamView::Absent, Some(&known));
    assert!(next.subjects.is_empty());
}

#[test]
fn a_secret_belongs_to_the_oldest_user_unless_another_has_written_it() {
    let mut namespace = Namespace::default();
    namespace.add("User", "checkout", "");
    namespace.add("User", "billing", "secretName: checkout-nats");
    let (rendered, file) = namespace.render();
    assert_eq!(logins(&file), ["_admin", "checkout"]);
    assert_eq!(rendered.users[1].as_ref().unwrap_err().why, "Secret checkout-nats belongs to User checkout");
    namespace.objects[1]["status"] = json!({"secretName": "checkout-nats"});
    assert_eq!(rejections(&namespace.render().0.users), [Some(NameTaken), None]);
}
