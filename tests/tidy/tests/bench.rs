//! The parts of the benchmark driver that need no server.

use std::process::Command;

#[test]
fn the_benchmark_driver_passes_its_own_tests() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/selftest.py");
    let output = Command::new(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
