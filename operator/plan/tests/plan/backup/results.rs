//! What the status makes of the command's results.

use super::*;

fn status_after(code: i32, output: &str) -> RunStatus {
    let (job, pod) = run(1, if code == 0 { "Complete" } else { "Failed" }, &exited(code, output));
    report(&Task::from(&restore("")), None, &[job], &[pod], hour(2))
}

fn translated(message: &str) -> String {
    let result = json!({"error": {"reason": "Rejected", "message": message}});
    status_after(3, &result.to_string()).last_failure.unwrap().message
}

#[test]
fn errors_name_fields_instead_of_flags() {
    assert_eq!(translated("use --as or --skip-existing"), "use spec.newName or spec.skipExisting");
    assert_eq!(translated("--as: bad; name one with --id"), "spec.newName: bad; name one with spec.backupID");
    assert_eq!(translated("stream é a--as, --ask"), "stream é a--as, --ask");
}

#[test]
fn every_flag_of_the_commands_has_a_translation() {
    let manual = include_str!("../../../../../docs/reference/cli.md");
    let is_run = |section: &&str| ["create\n", "restore\n"].iter().any(|verb| section.starts_with(verb));
    let words = manual.split("### headwater backup ").filter(is_run).flat_map(|text| text.split(['`', ' ', '=']));
    let flags: Vec<&str> = words
        .filter(|word| word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_alphabetic)))
        .collect();
    assert!(flags.contains(&"--keep-last") && flags.contains(&"--no-origins"), "{flags:?}");
    for flag in flags {
        assert!(!translated(flag).contains("--"), "{flag}");
    }
}

#[test]
fn an_image_that_lacks_a_flag_is_named() {
    let status = status_after(2, "error: unexpected argument '--if-exists' found\n\nUsage: headwater");
    let expected = "the image is too old for spec.ifBackupExists; upgrade spec.image of StreamCluster headwater";
    assert_eq!(status.last_failure.unwrap().message, expected);
}

#[test]
fn a_restore_says_when_it_found_no_backup_or_older_streams() {
    let none = status_after(0, r#"{"id": null, "no_backup": true, "from_earlier": [], "from_earlier_count": 0}"#);
    assert_eq!(none.conditions[0].message, "Job j1 found no backup in spec.storage, and restored nothing");
    let mixed = status_after(0, r#"{"no_backup": false, "from_earlier": [{"stream": "S"}], "from_earlier_count": 1}"#);
    assert!(mixed.conditions[0].message.contains("the backup was partial"));
    assert_eq!(mixed.last_success.unwrap().from_earlier, ["S"]);
}

#[test]
fn a_restore_names_the_streams_that_it_skipped() {
    let message = |names: &[&str], count: u32| {
        let result = json!({"skipped": names, "skipped_count": count});
        status_after(0, &result.to_string()).conditions[0].message.clone()
    };
    assert_eq!(message(&[], 0), "Job j1 succeeded");
    assert_eq!(
        message(&["shop/A"], 1),
        "Job j1 succeeded; spec.skipExisting skipped 1 existing stream, so its data was not restored: shop/A"
    );
    let many = message(&["A", "B", "C", "D"], 900);
    assert!(many.ends_with("900 existing streams, so their data was not restored: A, B, C and 897 more"), "{many}");
}

#[test]
fn a_partial_backup_is_a_failure_from_its_first_attempt_until_a_complete_one() {
    let result = json!({
        "id": "b.partial", "partial": true, "missing_count": 2, "missing": [{"stream": "shop/S"}],
        "error": {"reason": "ClusterUnavailable", "message": "it lacks 2 streams"},
    });
    let partial =
        json!({"terminated": {"exitCode": 1, "finishedAt": hour(1).to_string(), "message": result.to_string()}});
    for condition in ["", "Failed"] {
        let backup = &mut backup("schedule: '@daily'");
        let found = observe(backup, &[run(1, condition, &partial)], 2);
        assert_eq!(found, "Failed: Job j1 failed: Partial: it lacks 2 streams");
        let status = backup.status.clone().unwrap();
        assert_eq!(status.last_success, None);
        let lacks = status.last_failure.unwrap().partial.unwrap();
        assert_eq!((&*lacks.id, lacks.missing_count, lacks.missing.join(" ")), ("b.partial", 2, "shop/S".to_owned()));
        assert_eq!(observe(backup, &[run(3, "Complete", &exited(0, "{}"))], 4), "Succeeded: Job j3 succeeded");
    }
}
