//! The shipped binaries contain no test-only code.

use std::process::Command;

const TEST_ONLY: [(&str, &str); 3] =
    [("tokio", "test-util"), ("headwater-storage", "sim"), ("headwater-runtime", "sim")];

/// The test-only features in a build of `packages`. `cargo metadata` would report those of the whole workspace.
fn test_only_features(packages: &[&str]) -> Vec<(&'static str, &'static str)> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--locked", "--edges", "normal", "--prefix", "none", "--format", "{p} {f}"]);
    let output = tree.args(packages.iter().flat_map(|package| ["-p", package])).output().expect("cargo tree");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    let is_enabled = |(package, feature): &(&str, &str)| {
        let mut lines = tree.lines().map(|line| line.split([' ', ',']));
        lines.any(|mut words| words.next() == Some(package) && words.any(|word| word == *feature))
    };
    TEST_ONLY.into_iter().filter(is_enabled).collect()
}

#[test]
fn only_the_simulator_enables_test_only_features() {
    assert_eq!(test_only_features(&["headwater", "headwater-operator", "kubectl-headwater"]), []);
    assert_eq!(test_only_features(&["headwater-sim"]), TEST_ONLY);
}
