use std::time::Duration;

use super::*;

const ANN: &str = "[[users]]\nuser = \"ann\"\npassword = \"hunter2\"\n";

#[test]
fn users_get_their_accounts_permissions_and_limits() {
    let key = nkeys::KeyPair::new_user().public_key();
    let text = format!(
        r#"no_auth_user = "guest"
map_certificates = true
[accounts.SHOP]
max_storage = "1GiB"
max_memory = 0
max_streams = 3
{ANN}account = "SHOP"
permissions.publish.deny = ["a.>"]
permissions.subscribe.allow = ["jobs  workers", "b"]
permissions.allow_responses = {{ max = -1, expires = "1m30s" }}
[[users]]
user = "guest"
[[users]]
nkey = "{key}"
account = "$SYS"
[[users]]
user = "app.example.com"
"#
    );
    let file = parse(&text).unwrap();
    let limits =
        AccountLimits { max_storage: Some(1 << 30), max_memory: Some(0), max_streams: Some(3), ..Default::default() };
    assert_eq!(file.accounts.keys().collect::<Vec<_>>(), ["$G", "$SYS", "SHOP"]);
    assert!(file.accounts["SHOP"] == limits && file.accounts["$SYS"].lacks_jetstream);
    let permissions = Permissions {
        publish: Lists { allow: Some(vec![]), deny: vec!["a.>".into()] },
        subscribe: Lists { allow: Some(vec!["jobs workers".into(), "b".into()]), deny: vec![] },
        responses: Some(Responses { max: u64::MAX, expires: Duration::from_secs(90) }),
    };
    assert_eq!(file.users[0].permissions, Some(permissions));
    let proofs: Vec<_> = file.users.iter().map(|user| &user.proof).collect();
    assert!(matches!(proofs[..], [Proof::Password(_), Proof::None, Proof::Nkey, Proof::Certificate(_)]));
}

#[test]
fn an_error_names_its_line_and_quotes_no_secret() {
    let seed = nkeys::KeyPair::new_user().seed().unwrap();
    let ann = |more: &str| format!("{ANN}{more}");
    for (text, why) in [
        (String::new(), "no client could connect: add a token"),
        ("users = []".to_owned(), "no client could connect"),
        ("token = \"\"".to_owned(), "line 1: token: is empty"),
        ("\ntokens = \"hunter2\"".to_owned(), "line 2: unknown field `tokens`"),
        ("token = \"hunter2".to_owned(), "line 1: "),
        ("token = hunter2".to_owned(), "line 1: "),
        ("users = \"hunter2\"".to_owned(), "line 1: invalid type: string, expected a sequence"),
        ("users = [\"x, expected hunter2\"]".to_owned(), "line 1: invalid type: string, expected a [[users]] table"),
        ("token = 7654321".to_owned(), "line 1: invalid type: integer, expected a string"),
        ("token = 76543217654321765432176543217".to_owned(), "line 1: "),
        ("\n[[users]]\nuser = \"a\"\n".to_owned(), "line 2: users: a: missing field `password`"),
        ("[[users]]\npassword = \"hunter2\"".to_owned(), "line 1: users: entry 1 needs `user` or `nkey`"),
        (ann("admin = true"), "line 4: unknown field `admin`"),
        (format!("{ANN}no_password = true"), "line 1: users: an entry with no_password takes no password"),
        (ANN.replace("hunter2", ""), "line 3: users: ann: password: is empty"),
        (ANN.replace("ann", ""), "line 2: users: entry 1 has an empty name"),
        (ann(ANN), "line 4: users: duplicate user ann"),
        (ANN.replace("hunter2", "$2a$hunter2"), "line 3: users: ann: password: invalid bcrypt hash"),
        (format!("[[users]]\nnkey = \"{seed}\""), "line 2: nkey: this is a secret seed"),
        ("[[users]]\nnkey = \"Uhunter2\"".to_owned(), "line 2: nkey: not a user's public key"),
        (ann("nkey = \"U\""), "line 4: users: an entry with nkey takes no user"),
        (format!("no_auth_user = \"hunter2\"\n{ANN}"), "line 1: no_auth_user: no entry"),
        (ann("account = \"a.b\""), "line 4: account: use 1 to 64 letters"),
        (ann("permissions.publish = [\"a\"]"), "line 4: invalid type: sequence, expected a table with allow or deny"),
        (ann("permissions.publish.alow = [\"a\"]"), "line 4: unknown field `alow`"),
        (
            ann("permissions.publish.deny = [\n\"a\",\n\"a..b\"]"),
            "line 6: permissions.publish: \"a..b\" is not a subject",
        ),
        (ann("permissions.publish.deny = [\"a q\"]"), "line 4: permissions.publish: \"a q\" names a queue group"),
        (ann("permissions.allow_responses.max = 0"), "line 4: allow_responses.max: use a positive number"),
        (ann("permissions.allow_responses.expires = \"5\""), "line 4: allow_responses.expires: use a time"),
        (ann("[accounts.A]\nmax_storage = \"1G\""), "line 5: max_storage: use a number of bytes"),
        (ann("[accounts.A]\nmax_streams = 0"), "line 5: max_streams: use a number from 1"),
        (ann("[accounts.A]\njetstream = false\nmax_streams = 1"), "line 4: accounts: an account without JetStream"),
        (ann("[accounts.\"$SYS\"]\njetstream = true"), "line 4: accounts: $SYS cannot have JetStream"),
        (ann("[accounts.A]\nexports = []"), "line 5: exports: account exports are not supported"),
        (ann("[[accounts.A.imports]]"), "line 4: imports: account imports are not supported"),
        (format!("operator = \"hunter2\"\n{ANN}"), "line 1: operator: JWT operator mode is not supported"),
        (ann("[auth_callout]"), "line 4: auth_callout: auth callout is not supported"),
    ] {
        let message = parse(&text).err().unwrap_or_else(|| panic!("{text:?} is accepted")).to_string();
        assert!(message.starts_with(why), "{message:?} for {text:?}");
        assert!(["hunter2", "7654321", &seed].iter().all(|secret| !message.contains(secret)), "{message:?}");
    }
}

#[test]
fn likely_mistakes_are_named_with_their_line() {
    let shop = |more: &str| format!("[accounts.SHOP]\n{ANN}account = \"SHOP\"\n{more}");
    assert!(warnings(&shop("permissions.subscribe.deny = [\"a.*.> *.dev\"]\n[accounts.\"$G\"]")).is_empty());
    for (text, why) in [
        (shop("[accounts.IDLE]"), "line 6: account \"IDLE\" has no users"),
        (shop(&(ANN.replace("ann", "b") + "account = \"shop\"")), "line 9: \"shop\" and \"SHOP\" differ only in case"),
        (shop(&ANN.replace("ann", "Ann")), "line 7: \"Ann\" and \"ann\" differ only in case"),
        (shop("permissions.publish.deny = [\"a.>,b.>\"]"), "line 6: permissions.publish: \"a.>,b.>\" is one subject"),
        (shop("permissions.subscribe.deny = [\"a, b\"]"), "line 6: permissions.subscribe: \"a, b\" is one subject"),
        (shop("permissions.publish.allow = [\"a*\"]"), "line 6: permissions.publish: \"a*\" has a literal *"),
    ] {
        let message = warnings(&text);
        assert!(parse(&text).is_ok() && matches!(&message[..], [only] if only.starts_with(why)), "{message:?}");
    }
}

#[test]
fn a_rejected_edit_removes_users_and_grants_nothing() {
    let (bob, eve) = (ANN.replace("ann", "bob"), ANN.replace("ann", "eve"));
    let loaded = format!("token = \"t\"\nno_auth_user = \"bob\"\n{ANN}permissions.publish.deny = [\"a\"]\n{bob}");
    let left = |rejected: &str| apply_removals(&loaded, rejected);

    let edit = format!("no_auth_user = \"bob\"\n{ANN}permisions.publish.deny = [\"bob\"]\n{eve}");
    let file = parse(&left(&edit).unwrap().text).unwrap();
    assert!(file.token.is_none() && file.no_auth_user.is_none());
    assert!(matches!(&file.users[..], [ann] if ann.name == "ann" && ann.permissions.is_some()));
    assert!(left("users = []").is_some_and(|it| !it.has_logins && it.text.is_empty()));
    let misspelled = loaded.replace("[[users]]\nuser = \"bob", "[[user]]\nname = \"bob");
    for unrelated in [misspelled, String::new(), format!("{ANN}\"cut"), format!("{eve}bogus = 1")] {
        assert!(left(&unrelated).is_none(), "{unrelated}");
    }
}

#[test]
fn the_cause_of_a_pasted_files_syntax_error_is_named() {
    for (text, why) in [
        (format!("```toml\n{ANN}```"), "line 1: a Markdown fence"),
        (ANN.replace("= \"ann", "=\u{a0}\"ann"), "line 2: a non-breaking space"),
        (ANN.replace("\"ann\"", "“ann”"), "line 2: curly quotes"),
    ] {
        let message = parse(&text).err().unwrap().to_string();
        assert!(message.starts_with(why), "{message}");
    }
}

#[test]
fn a_hash_needs_only_the_shape_of_bcrypt() {
    let read = |hash: &str| match classify(Spanned::new(0..0, hash.to_owned()), "password") {
        Ok(Password::Bcrypt(hash)) => Some(hash),
        _ => None,
    };
    let (locked, rest) = (format!("$2a$11${}", "!".repeat(53)), "a".repeat(53));
    assert_eq!(read(&locked).as_ref(), Some(&locked));
    assert_eq!(read(&format!("$2a$4${rest}")), Some(format!("$2a$04${rest}")));
    assert_eq!([format!("$2a$x${rest}"), format!("$2a$04${rest}a")].map(|hash| read(&hash)), [None, None]);
}
