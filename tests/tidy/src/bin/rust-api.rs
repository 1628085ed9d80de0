//! Prints the snapshot of a source tree's public Rust API, or what the tree breaks in a snapshot.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use headwater_tidy::api::Api;

/// The text of the snapshots in a source tree.
#[expect(clippy::disallowed_methods, reason = "reads the sources, not a store")]
fn earlier_snapshots(root: &Path) -> std::io::Result<String> {
    let files = std::fs::read_dir(root.join("tests/tidy/api")).into_iter().flatten();
    files.map(|file| std::fs::read_to_string(file?.path())).collect()
}

fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    match arguments {
        [root] => {
            let api = Api::read(Path::new(root))?;
            api.unexpanded().iter().for_each(|call| eprintln!("not expanded: {call}"));
            match api.snapshot(&earlier_snapshots(Path::new(root))?) {
                snapshot if snapshot.is_empty() => return Err(format!("{root} has no libraries").into()),
                snapshot => print!("{snapshot}"),
            }
        }
        [root, file] => {
            let snapshot = std::fs::read(file).map_err(|error| format!("{file}: {error}"))?;
            let breaks = Api::read(Path::new(root))?.breaks(&String::from_utf8(snapshot)?);
            if !breaks.is_empty() {
                return Err(breaks.join("\n").into());
            }
        }
        _ => return Err("usage: rust-api SOURCE [SNAPSHOT]".into()),
    }
    Ok(())
}

fn main() -> ExitCode {
    let result = run(&std::env::args().skip(1).collect::<Vec<_>>());
    result.inspect_err(|error| eprintln!("{error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
