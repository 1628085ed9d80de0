//! How `tests/run` counts a tier.

use std::process::Command;

fn tally(log: &str, status: &str) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/tally");
    let output = Command::new("sh").args(["-c", r#"echo "$1" | "$0" - "$2""#, script, log, status]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn a_tier_that_ran_no_test_fails() {
    for log in
        ["", "sdk: 0 passed, 0 failed", "test result: ok. 0 passed; 0 failed; 9 filtered out", "ok: after 3 passed"]
    {
        assert_eq!(tally(log, "0"), "0 1 0", "{log:?}");
    }
}

#[test]
fn a_tier_fails_by_its_status_or_by_its_count() {
    assert_eq!(tally("e2e: 7 passed, 0 failed", "0"), "7 0 0");
    assert_eq!(tally("e2e: 7 passed, 0 failed", "124"), "7 1 0");
    assert_eq!(tally("   Summary [ 9.1s] 9 tests run: 7 passed (1 slow), 2 failed, 3 skipped", "0"), "7 2 0");
}

#[test]
fn the_tests_that_a_tier_skips_are_counted() {
    assert_eq!(tally("backup: 7 passed, 0 failed, 2 skipped", "0"), "7 0 2");
}
