//! Objects whose StreamCluster is in another namespace.

use headwater_crds::conditions::AccessReason;
use headwater_crds::{Consumer, KeyValue, Stream, StreamCluster, User};
use headwater_plan::access::{Obstacle, settings};
use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::tenancy::{Member, missing_local_cluster, obstacle_for};
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, Now, ServerStream, StreamView, assemble, plan, render, status};
use serde::de::DeserializeOwned;

const NOW: Now = Now::from_unix_ms(1_000);
const SHARED: &str = "allowedNamespaces: [{name: shop, account: A}, {name: bank, account: B}]";
const APPLIED: &str = "lastApplied: {configHash: x, time: t}, created: t";

fn object<K: DeserializeOwned>(spec: &str, status: &str) -> K {
    let spec = format!("clusterRef: {{namespace: platform}}, streamName: S, {spec}");
    serde_yaml::from_str(&format!("{{metadata: {{name: x, namespace: shop}}, spec: {{{spec}}}, status: {{{status}}}}}"))
        .unwrap()
}

fn cluster(spec: &str, status: &str) -> StreamCluster {
    serde_yaml::from_str(&format!("{{metadata: {{name: headwater}}, spec: {{{spec}}}, status: {{{status}}}}}")).unwrap()
}

fn not_ready(reason: &str) -> String {
    format!("conditions: [{{type: Ready, status: 'False', reason: {reason}, message: B/PAY, lastTransitionTime: t}}]")
}

/// The account, or the field that the refusal names.
fn answer(object: &impl Member, cluster: &StreamCluster) -> String {
    let field = |obstacle: Obstacle| obstacle.why.split(':').next().unwrap().to_owned();
    object.tenant().unwrap().admit(Some(cluster)).map_or_else(field, str::to_owned)
}

#[test]
fn an_object_gets_the_bound_account_and_never_moves_to_another() {
    let shared = cluster(SHARED, "");
    let [no_account, no_stream, creating] = ["AccountNotFound", "StreamMissing", "Creating"].map(not_ready);
    for (spec, status, expected) in [
        ("", String::new(), "A"),
        ("account: A", "account: A".to_owned(), "A"),
        ("account: B", String::new(), "spec.account"),
        ("account: $G", String::new(), "spec.account"),
        ("", "account: OLD".to_owned(), "status.account"),
        ("", format!("account: OLD, {creating}"), "status.account"),
        ("", format!("account: OLD, {APPLIED}, {no_account}"), "status.account"),
        // A misspelled binding can be corrected.
        ("", format!("account: TYPO, {no_account}"), "A"),
        ("", format!("account: TYPO, {no_stream}"), "A"),
    ] {
        assert_eq!(answer(&object::<Stream>(spec, &status), &shared), expected, "{spec} {status}");
        assert_eq!(answer(&object::<Consumer>(spec, &status), &shared), expected, "{spec} {status}");
    }
    let local = cluster(SHARED, "operator: platform/headwater-operator-local");
    assert_eq!(answer(&object::<Stream>("", ""), &local), "spec.clusterRef.namespace");
}

#[test]
fn a_namespace_that_is_not_allowed_learns_nothing_of_the_cluster() {
    let user: User = object("", "");
    let missing = obstacle_for(&user, None, &Obstacle::new(AccessReason::ClusterNotFound, "it does not exist"));
    assert_eq!(missing.reason, AccessReason::NotAllowed);
    let broken = Obstacle::new(AccessReason::AuthFileUnavailable, "Secret own is invalid");
    let closed = cluster("allowedNamespaces: [{name: bank, account: B}]", "operator: p/headwater-operator-local");
    assert_eq!(obstacle_for(&user, Some(&closed), &broken), missing);

    let unrevoked = obstacle_for(&object("", "entry: {hash: h, revision: 1}"), Some(&closed), &broken);
    assert!(unrevoked.reason == broken.reason && !unrevoked.why.contains("Secret own"), "{unrevoked:?}");
    let conditions = cluster(SHARED, &not_ready("Unreachable")).status.unwrap().conditions;
    let trouble = user.tenant().unwrap().cluster_trouble(&conditions).unwrap();
    assert!(trouble.contains("Unreachable") && !trouble.contains("PAY"), "{trouble}");
}

#[test]
fn every_kind_acts_in_its_recorded_account_and_keeps_the_record() {
    let mut stream: Stream = object("", "account: A");
    let desired = Desired::from_stream(&stream).unwrap();
    let bucket = Desired::from_bucket(&object::<KeyValue>("", "account: A")).unwrap();
    let consumer = DesiredConsumer::new(&object("", "account: A")).unwrap();
    assert_eq!([&desired.account, &bucket.account, &consumer.object.account], ["A"; 3]);

    let observed = assemble("A", "x", &[], StreamView::Absent, NOW);
    let reported = status::report(&desired, &observed, &plan(&desired, &observed, NOW), stream.status.as_ref(), NOW);
    let refused = status::obstructed(1, &Obstacle::new(AccessReason::NotAllowed, "no"), Some(&reported), NOW);
    assert_eq!(refused.account.as_deref(), Some("A"));
    assert!(refused.conditions.iter().all(|condition| condition.reason == "NotAllowed"), "{refused:?}");

    stream.metadata.namespace = Some("platform".to_owned());
    assert_eq!(Desired::from_stream(&stream).unwrap().account, "$G", "its own namespace binds nothing");
}

#[test]
fn another_namespaces_stream_is_neither_adopted_nor_deleted() {
    let stream: Stream = object("adoptionPolicy: Always, deletionPolicy: Delete", "account: A");
    let mut desired = Desired::from_stream(&stream).unwrap();
    let config = desired.new_config().unwrap().clone();
    let server = ServerStream { config, owner: Some(Owner::hidden()), generation: 1, created: String::new() };
    let observed = assemble("A", "x", &[], StreamView::Present(server), NOW);
    let text = render::plan(&plan(&desired, &observed, NOW));
    assert!(text.starts_with("wait: the stream belongs to an object in another namespace"), "{text}");
    desired.deleting = true;
    assert!(plan(&desired, &observed, NOW).is_done());
}

#[test]
fn an_operator_of_one_namespace_speaks_only_until_another_has() {
    for (reason, speaks) in [("NotReconciled", true), ("ClusterNotFound", true), ("NotAllowed", false)] {
        let stream: Stream = object("", &not_ready(reason));
        let (tenant, conditions) = (stream.tenant().unwrap(), &stream.status.as_ref().unwrap().conditions);
        assert_eq!(tenant.unwatched(conditions, Some(1), Some(2)).is_some(), speaks, "{reason}");
        assert!(tenant.unwatched(conditions, Some(2), Some(2)).is_none(), "{reason}");
    }
}

#[test]
fn a_cluster_warns_of_sharing_that_is_incomplete() {
    let warning = |spec: &str, status: &str| Some(status::sharing_warning(&cluster(spec, status), NOW)?.reason);
    assert_eq!((warning("", "operator: p/headwater-operator-local"), warning(SHARED, "")), (None, None));
    assert_eq!(warning(SHARED, "operator: p/headwater-operator-local").unwrap(), "NamespacesNotWatched");
}

#[test]
fn a_missing_cluster_names_the_namespace_field_to_the_kinds_that_may_use_it() {
    let local = Obstacle::new(AccessReason::ClusterNotFound, missing_local_cluster("headwater", "shop"));
    assert!(local.why.contains("spec.clusterRef.name ") && !local.why.contains("clusterRef.namespace"), "{local:?}");
    let stream = status::cluster_not_found(1, "headwater", "shop", None, NOW);
    let message = &stream.conditions[0].message;
    assert!(message.starts_with(&local.why) && message.contains("spec.clusterRef.namespace"), "{message}");
    let mut user: User = object("", "");
    user.spec.cluster_ref.namespace = None;
    assert_eq!(obstacle_for(&user, None, &local), Obstacle::new(local.reason, message.as_str()));
}

#[test]
fn a_cluster_that_accepts_no_users_is_named_with_its_namespace_only_to_those_it_allows() {
    let user: User = object("", "");
    let told = |cluster: &StreamCluster| {
        obstacle_for(&user, Some(cluster), &settings("headwater", &cluster.spec).unwrap_err()).why
    };
    let (allowed, outsider) = (told(&cluster(SHARED, "")), told(&cluster("", "")));
    assert!(allowed.starts_with("StreamCluster platform/headwater does not accept"), "{allowed}");
    assert!(outsider.contains("does not exist or does not allow"), "{outsider}");
}
