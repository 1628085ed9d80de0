//! `make mutants` patches source text, so moving or rewording that code must update the patches. A new fsync
//! must name the test that notices its omission.

#[test]
fn every_mutant_still_applies_and_every_fsync_has_a_witness() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../mutants/run");
    let output = std::process::Command::new(script).arg("--check").output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
