//! Users whose cluster is in another namespace. Objects without a namespace are in the cluster's.

use super::*;

fn shared(bindings: &[(&str, &str)]) -> Namespace {
    let allowed = bindings.iter().map(|(name, account)| json!({"name": name, "account": account}));
    let mut cluster = Namespace { allowed: serde_json::from_value(allowed.collect()).unwrap(), ..Namespace::default() };
    for account in ["A", "B"] {
        cluster.add("Account", &account.to_lowercase(), &format!("name: {account}"));
    }
    cluster
}

impl Namespace {
    fn add_in(&mut self, namespace: &str, kind: &str, name: &str, spec: &str) -> &mut Value {
        let object = self.add(kind, name, spec);
        object["metadata"]["namespace"] = namespace.into();
        object["spec"]["clusterRef"]["namespace"] = "platform".into();
        object
    }
}

#[test]
fn users_of_one_name_get_their_own_login_inbox_account_and_secret() {
    let mut cluster = shared(&[("a", "A"), ("b", "B")]);
    // Without the doubled separator, both would be `a_2`.
    cluster.add("User", "a", "rotation: {version: 2}");
    cluster.add_in("a", "User", "2", "");
    cluster.add_in("platform", "User", "app", "");
    cluster.add_in("b", "User", "app", "account: B");
    cluster.add_in("a", "User", "app", "rotation: {version: 2}");
    let (rendered, file) = cluster.render();
    let found: Vec<_> = file.users.iter().map(|user| format!("{} {}", user.name, user.account)).collect();
    assert_eq!(found, ["_admin $G", "a__2 A", "a_2 $G", "a__app_2 A", "b__app B", "app $G"]);
    assert_eq!(permissions(&file, "b__app").subscribe.allow.as_deref().unwrap(), ["_INBOX.>", "_INBOX_b__app.>"]);
    let (_, stored) = rendered.succeed("", 1);
    cluster.objects.reverse();
    assert_eq!(cluster.render().0.succeed(&stored, 2).0, 1, "the order of the objects changed the file");
}

#[test]
fn only_the_bound_account_admits_a_user() {
    let mut cluster = shared(&[("a", "A"), ("global", "$G"), ("system", "$SYS"), ("early", "C")]);
    cluster.settings.allow_system_account = Some(true);
    for account in ["B", "$G", "$SYS"] {
        cluster.add_in("a", "User", &format!("u{}", account.len()), &format!("account: {account}"));
    }
    for namespace in ["unlisted", "global", "system"] {
        cluster.add_in(namespace, "User", "app", "");
    }
    cluster.add_in("a", "User", "rebound", "")["status"] = json!({"account": "B"});
    cluster.add_in("a", "User", "forged", "account: B")["status"] = json!({"account": "B"});
    cluster.add_in("early", "User", "app", "");
    let (rendered, file) = cluster.render();
    assert_eq!(logins(&file), ["_admin"]);
    assert_eq!(rejections(&rendered.users), [vec![Some(NotAllowed); 8], vec![Some(AccountNotFound)]].concat());
}

#[test]
fn grants_name_only_objects_beside_the_user() {
    let mut cluster = shared(&[("a", "A"), ("b", "B")]);
    let status = |account: &str, subject: &str| json!({"account": account, "subjects": [subject]});
    cluster.add("Stream", "admins", "account: A")["status"] = json!({"subjects": ["admins"]});
    cluster.add_in("a", "Stream", "sales", "")["status"] = status("A", "ours");
    cluster.add_in("b", "Stream", "sales", "")["status"] = status("B", "theirs");
    cluster.add_in("b", "Stream", "other", "")["status"] = status("B", "other");
    cluster.add_in("a", "Stream", "rebound", "")["status"] = status("OLD", "rebound");
    let local = cluster.add_in("a", "Stream", "local", "account: A");
    local["spec"]["clusterRef"] = json!({});
    local["status"] = json!({"subjects": ["local"]});
    cluster.add_in("a", "User", "app", "grants: {publish: [sales, admins, other, rebound, local]}");
    let (rendered, file) = cluster.render();
    assert_eq!(permissions(&file, "a__app").publish.allow.as_deref().unwrap(), ["$JS.API.INFO", "ours"]);
    let why = rendered.users[0].clone().unwrap().unresolved.unwrap().why;
    for text in ["admins does not exist", "other does not exist", "in account OLD", "headwater, not platform/headwater"]
    {
        assert!(why.contains(text), "{why}");
    }
}

#[test]
fn a_namespace_that_fills_the_file_leaves_the_others_their_share() {
    let large = format!("permissions: {{publish: {{allow: [{}]}}}}", "x".repeat(60_000));
    let mut cluster = shared(&[("a", "A"), ("b", "B")]);
    for n in 0..20 {
        cluster.add_in("a", "User", &format!("u{n}"), &large);
    }
    let (rendered, file) = cluster.render();
    assert_eq!(file.users.len(), 18, "space that nobody else needs is not wasted");
    for (object, verdict) in cluster.objects.iter_mut().skip(2).zip(rendered.users) {
        if let Ok(admitted) = verdict {
            object["status"] = json!({"entry": {"hash": admitted.hash, "revision": 1}});
        }
    }
    cluster.add("User", "admin", &large);
    for n in 0..8 {
        cluster.add_in("b", "User", &format!("u{n}"), &large);
    }
    let verdicts = rejections(&cluster.render().0.users);
    assert_eq!(verdicts[..20], [vec![None; 8], vec![Some(AuthFileFull); 12]].concat()[..]);
    assert_eq!(verdicts[20..], [None; 9]);
}
