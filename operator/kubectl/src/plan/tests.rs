use serde_json::{Value, json};

use headwater_crds::StreamCluster;
use headwater_manifest::File;

use super::affected::{cut_off, loses_account, unchecked};
use super::fields::{Change, LAST_APPLIED, changes, client_side_patch, kept};
use super::input::{self, Id, Input, Kind};
use super::report::{self, Action, Entry};
use super::values::change_lines;

const STREAM: &str = "apiVersion: headwater.dev/v1alpha1\nkind: Stream\n";

fn read(text: &str) -> Result<Input, Vec<String>> {
    input::read(&[File { name: "a.yaml".to_owned(), content: Ok(text.into()) }], "shop", true)
}

#[test]
fn client_side_apply_removes_only_what_the_last_manifest_had() {
    let last = json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"maxAge": "1h", "placement": {"tags": []}}});
    let stored = json!({
        "metadata": {"annotations": {LAST_APPLIED: last.to_string(), "a": "b", "by-hand": "c"}},
        "spec": {"maxAge": "1h", "placement": {"tags": []}, "syncMode": "noWait"},
    });
    let manifest = json!({"metadata": {}, "spec": {"replicas": 3}});
    assert_eq!(
        client_side_patch(&stored, &manifest),
        json!({"metadata": {"annotations": {"a": null}}, "spec": {"replicas": 3, "maxAge": null, "placement": null}})
    );
    let result = json!({
        "metadata": {"annotations": {"by-hand": "c"}},
        "spec": {"replicas": 3, "syncMode": "noWait", "clusterRef": {"name": "headwater"}},
    });
    assert_eq!(kept(&manifest, &result).iter().map(|it| &it.field).collect::<Vec<_>>(), ["spec.syncMode"]);
    let changed: Vec<String> = changes(&stored, &result).into_iter().map(|change| change.field).collect();
    let spec = ["spec.clusterRef.name", "spec.maxAge", "spec.placement.tags", "spec.replicas"];
    assert_eq!(changed, [&spec[..], &["metadata.annotations.a"]].concat());
}

#[test]
fn other_kinds_are_listed_and_values_are_sent_as_written() {
    let nack = "apiVersion: jetstream.nats.io/v1beta2\nkind: Stream\nmetadata: {name: old}";
    let input =
        read(&format!("{STREAM}metadata: {{name: a}}\nspec: {{description: 5, maxAge: null}}\n---\n{nack}")).unwrap();
    assert_eq!(input.manifests[0].object["spec"], json!({"description": 5, "maxAge": null}));
    assert_eq!(input.manifests[0].object["metadata"]["namespace"], "shop");
    assert_eq!(input.others[0].name, "old");
}

#[test]
fn what_cannot_be_planned_is_an_error_with_its_place() {
    for (rest, expected) in [
        ("metadata: {name: 'a?dryRun='}".to_owned(), "document 1: metadata.name"),
        ("spec: {}".to_owned(), "document 1: metadata.name"),
        ("metadata: {name: a, namespace: other}".to_owned(), "differs from --namespace shop"),
        (format!("metadata: {{name: a}}\n---\n{STREAM}metadata: {{name: a}}"), "document 2: Stream a is also in"),
        ("metadata: {name: a}\n---\nb: c".to_owned(), "document 2: apiVersion and kind"),
    ] {
        let problems = read(&format!("{STREAM}{rest}")).unwrap_err().join("\n");
        assert!(problems.contains(expected), "{problems}");
    }
}

#[test]
fn objects_with_the_same_outcome_share_a_paragraph() {
    let entry = |n: usize| {
        let id = Id { kind: Kind::Stream, namespace: "shop".to_owned(), name: format!("s{n}") };
        let changes = changes(&json!({"spec": {}}), &json!({"spec": {"maxAge": if n < 999 { "1h" } else { "2h" }}}));
        Entry { changes, ..Entry::new(id, Action::Update) }
    };
    insta::assert_snapshot!(report::text(&(0..1_000).map(entry).collect::<Vec<_>>(), &[]), @r"
    update 999 Streams: s0, s1, s2, s3, s4 and 994 more
      spec.maxAge: unset → 1h
      no pod restarts

    update Stream: s999
      spec.maxAge: unset → 2h
      no pod restarts

    plan: 1000 update; nothing was applied
    ");
}

/// A cluster that binds namespace shop to this account, or does not allow it.
fn shared(account: Option<&str>) -> StreamCluster {
    let allowed: Vec<Value> = account.into_iter().map(|it| json!({"name": "shop", "account": it})).collect();
    let object = json!({"metadata": {"name": "hw", "namespace": "platform"}, "spec": {"allowedNamespaces": allowed}});
    serde_json::from_value(object).unwrap()
}

/// The entry of an object in namespace shop, when the namespace's account changes from `shop` to `account`.
fn rebound(kind: Kind, status: &Value, account: Option<&str>) -> Option<Entry> {
    let object = json!({
        "metadata": {"name": "app", "namespace": "shop"},
        "spec": {"clusterRef": {"name": "hw", "namespace": "platform"}},
        "status": status,
    });
    let id = Id { kind, namespace: "shop".to_owned(), name: "app".to_owned() };
    cut_off(id, &object, &shared(Some("shop")), &shared(account))
}

#[test]
fn consumers_and_users_are_cut_off_when_their_namespace_is_removed_or_rebound() {
    let status = json!({"account": "shop"});
    for (account, is_cut_off) in [(None, true), (Some("other"), true), (Some("shop"), false)] {
        assert_eq!(loses_account("shop", &shared(Some("shop")).spec, &shared(account).spec), is_cut_off);
        for kind in [Kind::Consumer, Kind::User] {
            let entry = rebound(kind, &status, account);
            assert_eq!(entry.is_some_and(|entry| entry.fails()), is_cut_off, "{kind:?} {account:?}");
        }
    }
    assert!(!loses_account("shop", &shared(None).spec, &shared(Some("shop")).spec));
}

#[test]
fn a_revoked_login_is_named_even_if_its_user_is_stalled_already() {
    let mut status = json!({"account": "shop", "conditions": [{
        "type": "Stalled", "status": "True", "reason": "AuthFileUnavailable", "message": "",
        "observedGeneration": 1, "lastTransitionTime": "2026-01-01T00:00:00Z",
    }]});
    assert!(rebound(Kind::User, &status, None).is_none());
    status["entry"] = json!({"hash": "0", "revision": 1});
    let text = report::text(&[rebound(Kind::User, &status, None).unwrap()], &[]);
    assert!(text.starts_with("affected User: app\n") && text.contains("login shop__app is revoked"), "{text}");
}

#[test]
fn a_kind_that_cannot_be_listed_gets_one_note() {
    assert_eq!(unchecked(Kind::User, &[]), None);
    let failures = ["bank", "shop"].map(|namespace| (namespace.to_owned(), "404 page not found\n".to_owned()));
    assert_eq!(
        unchecked(Kind::User, &failures).unwrap(),
        "the Users in bank, shop cannot be listed, so more may be affected: 404 page not found"
    );
}

fn change(from: &Value, to: &Value) -> Change {
    Change { field: "f".to_owned(), from: from.clone(), to: to.clone() }
}

#[test]
fn a_long_list_shows_the_entries_that_are_removed_and_added() {
    let teams = |numbers: &[u8]| -> Value { numbers.iter().map(|n| json!({"name": format!("team-{n}")})).collect() };
    let old = teams(&[1, 2, 3, 4, 5, 6]);
    assert_eq!(
        change_lines(&change(&old, &teams(&[1, 2, 3, 4, 5, 7]))),
        ["f: 1 removed, 1 added", r#"  - {"name":"team-6"}"#, r#"  + {"name":"team-7"}"#]
    );
    assert_eq!(change_lines(&change(&old, &teams(&[1, 2, 3, 4, 6, 5]))), ["f: only the order changes"]);
    assert_eq!(change_lines(&change(&old, &teams(&[1, 2, 3, 4, 5, 6, 6])))[0], "f: 0 removed, 1 added");
    assert_eq!(change_lines(&change(&old, &Value::Null))[0], "f: 6 removed, 0 added");
    assert_eq!(change_lines(&change(&json!([1]), &json!([2]))), ["f: [1] → [2]"]);
}

#[test]
fn a_long_value_is_cut_around_its_first_difference_except_in_json() {
    let (long, near, rest) = ("é".repeat(100), "é".repeat(20), "é".repeat(59));
    let (old, new) = (json!(format!("{long}a{long}")), json!(format!("{long}b")));
    assert_eq!(change_lines(&change(&old, &new)), [format!("f: …{near}a{rest}… → …{near}b")]);
    let with_newline = change(&json!(long), &json!(format!("{long}\n")));
    assert_eq!(change_lines(&with_newline), [format!("f: …{near}\" → …{near}\\n\"")]);

    let id = Id { kind: Kind::Stream, namespace: "shop".to_owned(), name: "s".to_owned() };
    let entry = Entry { changes: vec![change(&old, &new)], ..Entry::new(id, Action::Update) };
    assert_eq!(report::json(&[entry], &[])["items"][0]["changes"], json!([{"field": "f", "from": old, "to": new}]));
}

#[test]
fn objects_that_are_not_planned_have_their_namespaces_where_those_differ() {
    let text = |namespace: &str| {
        let user = "apiVersion: headwater.dev/v1alpha1\nkind: Widget\nmetadata:\n  name: app\n";
        let unscoped = "apiVersion: v1\nkind: Namespace\nmetadata: {name: bank}";
        let input = read(&format!("{user}---\n{user}  namespace: {namespace}\n---\n{unscoped}")).unwrap();
        report::text(&[], &input.others)
    };
    let (same, different) = (text("shop"), text("bank"));
    assert!(same.contains(") app, app\n"), "{same}");
    assert!(different.contains(") shop/app, bank/app\n") && different.contains("(v1) bank\n"), "{different}");
}
