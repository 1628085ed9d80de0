use super::*;

#[test]
fn every_problem_is_reported_at_once_and_names_its_flag() {
    let args = NodeArgs {
        name: Some("n 1".into()),
        listen: Some("localhost".into()),
        http: Some("127.0.0.1:1".into()),
        cluster_listen: Some("127.0.0.1:1".into()),
        peers: Some("n2=127.0.0.1:6222,nope,n2=127.0.0.1:7,n3=127.0.0.1:6222".into()),
        client_advertise: Some("x".into()),
        store_dir: Some(String::new()),
        wal_dir: Some(String::new()),
        existing_wal: Some("copy".into()),
        max_payload: Some("-5".into()),
        min_free_space: Some("1 lot".into()),
        scrub_rate: Some("-1".into()),
        scrub_every: Some("0s".into()),
        snapshot_rate: Some("fast".into()),
        memory_streams: Some("ram".into()),
        min_sync_mode: Some("never".into()),
        min_replicas: Some("6".into()),
        format_level: Some("0".into()),
        threads: Some("0".into()),
        ..NodeArgs::default()
    };
    let problems = load(args).unwrap_err();
    for flag in [
        "--name",
        "--listen",
        "--cluster-listen",
        "--store-dir",
        "--wal-dir",
        "--existing-wal",
        "--client-advertise",
        "--max-payload",
        "--min-free-space",
        "--scrub-rate",
        "--scrub-every",
        "--snapshot-rate",
        "--memory-streams",
        "--min-sync-mode",
        "--min-replicas",
        "--format-level",
        "--threads",
    ] {
        assert!(problems.iter().any(|p| p.starts_with(flag)), "{flag} in {problems:?}");
    }
    assert_eq!(problems.iter().filter(|p| p.starts_with("--peers")).count(), 3, "{problems:?}");
}

#[test]
fn a_node_that_is_not_in_peers_needs_an_address_to_advertise() {
    let args = |listen: &str, advertise: Option<&str>| NodeArgs {
        name: Some("n4".into()),
        store_dir: Some("/d".into()),
        peers: Some("n1=n1.nodes:6222,n2=n2.nodes:6222".into()),
        cluster_listen: Some(listen.into()),
        cluster_advertise: advertise.map(str::to_owned),
        ..NodeArgs::default()
    };
    let problems = load(args("0.0.0.0:6222", None)).unwrap_err();
    assert!(problems.len() == 1 && problems[0].starts_with("--cluster-advertise: missing"), "{problems:?}");
    assert_eq!(load(args("0.0.0.0:6222", Some("n4.nodes:6222"))).unwrap().cluster_advertise, "n4.nodes:6222");
    assert_eq!(load(args("127.0.0.1:6222", None)).unwrap().cluster_advertise, "127.0.0.1:6222");
    let listed = NodeArgs { name: Some("n2".into()), ..args("0.0.0.0:6222", None) };
    assert_eq!(load(listed).unwrap().cluster_advertise, "n2.nodes:6222");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a settings file, not a store")]
fn flags_win_over_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("n.toml");
    std::fs::write(&path, "name = \"file\"\nlisten = \"127.0.0.1:5000\"\nstore-dir = \"/d\"\nmax-payload = 4096\nmin-free-space = 77\nscrub-rate = 0\nscrub-every = \"90m\"\nsnapshot-rate = 5000\nformat-level = 1\n")
            .unwrap();
    let config = load(NodeArgs { config: Some(path), name: Some("flag".into()), ..NodeArgs::default() }).unwrap();
    assert_eq!((config.name.as_str(), config.listen.port(), config.max_payload), ("flag", 5000, 4096));
    assert_eq!((config.min_free_space, config.format_level), (Some(77), FormatLevel::ONE));
    assert_eq!((config.scrub_rate, config.scrub_every), (0, Duration::from_secs(90 * 60)));
    assert_eq!(config.snapshot_rate, 5000);
}

/// On Kubernetes, the operator generates a new token if its Secret is deleted.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a settings file, not a store")]
async fn a_changed_admin_token_needs_no_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("token");
    let args = || NodeArgs {
        name: Some("n1".into()),
        store_dir: Some("/d".into()),
        admin_token_file: Some(path.display().to_string()),
        ..NodeArgs::default()
    };
    std::fs::write(&path, "\n").unwrap();
    let problems = load(args()).unwrap_err();
    assert_eq!(problems, [format!("--admin-token-file {}: the file is empty", path.display())]);
    std::fs::write(&path, "old\n").unwrap();
    let tokens = load(args()).unwrap().admin_tokens.unwrap();
    let mut changes = tokens.subscribe();
    let following = tokio::spawn(tokens.clone().follow());
    std::fs::write(&path, "new\n").unwrap();
    changes.changed().await.unwrap();
    assert!(tokens.now().admit("new") && !tokens.now().admit("old"));
    following.abort();
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a settings file, not a store")]
fn a_problem_in_the_file_hides_no_other_problem() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("n.toml");
    let problems = |text: &str| {
        std::fs::write(&path, text).unwrap();
        load(NodeArgs { config: Some(path.clone()), http: Some("x".into()), ..NodeArgs::default() }).unwrap_err()
    };
    let found =
        problems("name = 5\nlisten = \"foo\"\nbogus = true\nmax-payload = [1]\nstore_dir = \"/tmp/x\"\n[nats]\n");
    for (part, count) in [
        (": name: must be text in quotes, not integer", 1),
        (": max-payload: must be a number, not array", 1),
        (": bogus: unknown key; there are name, listen, ", 1),
        (": store_dir: unknown key", 1),
        (": nats: unknown key", 1),
        ("--listen \"foo\"", 1),
        ("--http \"x\"", 1),
        ("--store-dir: missing", 1),
        ("--name", 0),
        ("--max-payload", 0),
    ] {
        assert_eq!(found.iter().filter(|p| p.contains(part)).count(), count, "{part} in {found:#?}");
    }
    let found = problems("= = =");
    assert!(found.len() == 2 && found[0].starts_with("--config") && found[1].starts_with("--http"), "{found:#?}");
}

#[test]
fn a_negative_number_is_a_value_and_reported_with_the_rest() {
    use clap::Parser;
    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        node: NodeArgs,
    }
    let cli = Cli::try_parse_from(["headwater", "--max-payload", "-1", "--listen", "x", "--peers", "a=b:1"]).unwrap();
    let problems = load(cli.node).unwrap_err();
    for flag in ["--max-payload \"-1\"", "--listen \"x\"", "--name"] {
        assert!(problems.iter().any(|p| p.starts_with(flag)), "{flag} in {problems:?}");
    }
}

#[test]
fn the_wal_directory_must_be_outside_the_store() {
    let problems = |dir: &str| {
        let args = NodeArgs { store_dir: Some("/d".into()), wal_dir: Some(dir.into()), ..NodeArgs::default() };
        load(args).err().unwrap_or_default().into_iter().filter(|problem| problem.starts_with("--wal-dir")).count()
    };
    assert_eq!(["/d", "/d/", "/d/./wal", "/data", "/"].map(problems), [1, 1, 1, 0, 0]);
}

#[test]
fn the_message_browser_is_off_by_default_and_needs_an_admin_token() {
    let with =
        |value: Option<&str>| load(NodeArgs { console_messages: value.map(str::to_owned), ..NodeArgs::default() });
    assert!(!with(None).unwrap().admin_port.shows_messages);
    assert_eq!(with(Some("true")).unwrap_err(), ["--admin-token-file: missing; --console-messages needs it"]);
    assert_eq!(with(Some("yes")).unwrap_err(), ["--console-messages \"yes\": use true or false"]);
}
