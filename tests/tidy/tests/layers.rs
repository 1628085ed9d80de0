//! The server's top-level modules are layers: each uses only those before it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const LAYERS: [&str; 10] =
    ["runtime", "config", "peer", "store", "meta", "shard", "cluster", "jetstream", "admin", "boot"];

#[test]
fn each_server_layer_uses_only_those_before_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/server/src");
    let (mut seen, mut offenders) = (BTreeSet::new(), Vec::new());
    for path in sources(&root) {
        let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
        if file != "lib.rs" {
            seen.insert(module_path(file)[0].to_owned());
            let code = String::from_utf8(std::fs::read(&path).unwrap()).unwrap();
            offenders.extend(upward_uses(file, &code).iter().map(|used| format!("{file} uses {used}")));
        }
    }
    assert_eq!(seen, LAYERS.map(str::to_owned).into());
    assert!(offenders.is_empty(), "the order is {LAYERS:?}: {offenders:#?}");
}

#[test]
fn an_upward_use_is_found_in_every_spelling() {
    for (file, code, found) in [
        ("meta/a.rs", "use crate::shard::Shard;", "shard"),
        ("meta/a.rs", "fn f() { crate::admin::g() }", "admin"),
        ("meta/a.rs", "use crate::{config::{A, B},\n boot};", "boot"),
        ("meta/a.rs", "use super::super::cluster;", "cluster"),
        ("meta/mod.rs", "use super::{peer, jetstream::X};", "jetstream"),
        ("meta/a.rs", "use crate::reexported;", "reexported"),
        ("meta/a.rs", "use crate::*;", "*"),
        ("meta/a.rs", "use crate::{meta, store::{a, admin}}; use super::shard;\n// crate::boot", ""),
    ] {
        assert_eq!(upward_uses(file, code).join(" "), found, "{code}");
    }
}

/// The items of the crate root that `code` names, other than its own layer and those before it.
fn upward_uses(file: &str, code: &str) -> Vec<String> {
    let module = module_path(file);
    let rank = LAYERS.iter().position(|layer| *layer == module[0]).unwrap_or_else(|| panic!("{file} is in no layer"));
    let lines: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    // An indented `use super::*` belongs to an inline test module, which is one level deeper than its file.
    let code = lines.join("\n").replace("    use super::*;", "").replace(&"super::".repeat(module.len()), "crate::");
    let used = code.split("crate::").skip(1).flat_map(first_segments);
    used.filter(|name| !LAYERS[..=rank].contains(&name.as_str())).collect()
}

/// The first segment of a path, or of each path in a `{...}` group.
fn first_segments(path: &str) -> Vec<String> {
    let word =
        |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || "_*".contains(*c)).collect();
    let (mut names, mut depth): (Vec<String>, i32) = (vec![word(path)], 0);
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => names.push(word(&path[at + 1..])),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

fn module_path(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

fn sources(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| sources(&entry.path())).collect(),
        Err(_) if path.extension().is_some_and(|extension| extension == "rs") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}
