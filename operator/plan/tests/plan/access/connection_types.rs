//! `connection_types` reaches the auth file only when every node accepts it.

use super::*;

const OWN: &str = "no_auth_user = 'guest'\n[[users]]\nuser = 'guest'\nconnection_types = ['websocket']\n\
                   [[users]]\nuser = 'old'\npassword = 'p'";

fn namespace(format_level: Option<i32>) -> Namespace {
    let mut namespace = Namespace { base: OWN, format_level, ..Namespace::default() };
    namespace.add("User", "any", "connectionTypes: [WebSocket, Standard]");
    namespace.add("User", "browser", "connectionTypes: [WebSocket], rotation: {version: 2, keepPrevious: true}");
    namespace.add("User", "service", "connectionTypes: [Standard]");
    namespace
}

#[test]
fn from_level_4_each_login_has_its_connection_types() {
    let (rendered, file) = namespace(Some(4)).render();
    assert_eq!(rejections(&rendered.users), [None, None, None]);
    assert_eq!(file.no_auth_user.as_deref(), Some("guest"));
    let written: toml::Table = rendered.succeed("", 7).1.parse().unwrap();
    let users = written["users"].as_array().unwrap();
    let types: Value =
        users.iter().filter_map(|user| Some((user["user"].as_str()?, json!(user.get("connection_types")?)))).collect();
    let expected =
        json!({"guest": ["websocket"], "browser": ["websocket"], "browser_2": ["websocket"], "service": ["standard"]});
    assert_eq!(types, expected);
    assert_eq!(access::withheld_logins(OWN, 4), None);
}

#[test]
fn below_level_4_the_file_has_neither_the_key_nor_a_login_that_needs_it() {
    for (level, reason) in [(Some(3), NotAllowed), (None, Propagating)] {
        let (rendered, file) = namespace(level).render();
        assert_eq!(rejections(&rendered.users), [None, Some(reason), Some(reason)]);
        assert_eq!((logins(&file), file.no_auth_user.is_some()), (vec!["_admin", "old", "any"], false));
        assert!(!rendered.succeed("", 7).1.contains("connection_types"));
    }
    let why = access::withheld_logins(OWN, 3).unwrap();
    assert!(why.starts_with("auth.secretName: guest cannot log in") && why.contains("at level 3"), "{why}");
}

#[test]
fn the_name_of_a_login_that_is_left_out_goes_to_no_other() {
    let mut namespace = namespace(Some(3));
    namespace.add("User", "guest", "");
    assert_eq!(rejections(&namespace.render().0.users)[3], Some(NameTaken));
    let base = "[[users]]\nuser = '_admin'\npassword = 'p'\nconnection_types = ['standard']";
    let (_, file) = Namespace { base, ..Namespace::default() }.render();
    assert_eq!(logins(&file), ["_placeholder"]);
}

/// Another entry would make every User unready at an upgrade of the operator.
#[test]
fn a_user_without_a_restriction_keeps_its_entry() {
    let mut namespace = Namespace::default();
    namespace.add("User", "ann", "");
    let text = namespace.render().0.succeed("", 7).1;
    assert!(text.ends_with("}\n") && text.lines().last().unwrap().starts_with("permissions = "), "{text}");
}
