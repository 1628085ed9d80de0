use serde_json::json;

use headwater_manifest::File;

use super::fields::{LAST_APPLIED, changes, client_side_patch, kept};
use super::input::{self, Id, Input, Kind};
use super::report::{self, Action, Entry};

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
