//! Which tiers `make gate` runs for a change.

use std::process::Command;

fn affected(paths: &str) -> Vec<String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/affected");
    let output = Command::new("sh").args(["-c", r#"printf '%s\n' $1 | "$0" -"#, script, paths]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().map(str::to_owned).collect()
}

#[test]
fn a_change_selects_the_tiers_that_it_can_affect() {
    for (paths, selected, spared) in [
        ("docs/sizing.md README.md", "build tidy", "unit cluster e2e"),
        ("docs/formats/wal.md", "unit", "cluster"),
        ("node/storage/src/wal.rs", "clippy unit cluster stores", "apiserver e2e"),
        ("node/server/src/admin/mod.rs", "cluster apiserver e2e", "tidy"),
        ("operator/src/main.rs", "unit apiserver e2e", "cluster sdk"),
        ("tests/node/differential/compare.py", "differential twins lint", "unit"),
        ("node/raft/src/lib.rs charts/headwater/values.yaml", "cluster charts e2e", "tidy"),
    ] {
        let tiers = affected(paths);
        let has = |tier: &str| tiers.iter().any(|found| found == tier);
        assert!(selected.split(' ').all(has) && !spared.split(' ').any(has), "{paths}: {tiers:?}");
    }
}

#[test]
fn a_shared_or_unknown_file_selects_every_tier_that_the_suite_starts() {
    let starts = include_str!("../../run").lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| ["tier", "enqueue", "begin"].contains(word))?;
        words.next().filter(|name| !name.starts_with('"'))
    });
    let starts: Vec<&str> = starts.collect();
    assert!(starts.len() > 25, "{starts:?}");
    for path in ["Cargo.lock", "tests/lib/client.py", "tests/node/tools/run", "somewhere/new"] {
        let tiers = affected(path);
        assert!(starts.iter().all(|tier| tiers.iter().any(|found| found == tier)), "{path}: {tiers:?}");
    }
}
