//! What no tracked file may hold, and what every invariant must have.

use std::path::Path;
use std::process::Command;

#[expect(clippy::disallowed_methods, reason = "reads the sources, not a store")]
fn tracked() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let out = Command::new("git").args(["ls-files", "-z"]).current_dir(&root).output().expect("git ls-files");
    let names = String::from_utf8(out.stdout).expect("names are text");
    names
        .split('\0')
        .filter(|n| !n.is_empty() && !n.starts_with("tests/tidy/"))
        .filter_map(|n| Some((n.to_owned(), std::fs::read_to_string(root.join(n)).ok()?)))
        .collect()
}

#[test]
fn no_code_waits_to_be_written() {
    // In two parts each, so that a search of the tree for these words finds nothing.
    let banned = [
        concat!("to", "do!("),
        concat!("unimple", "mented!("),
        concat!("#[ig", "nore"),
        concat!("FIX", "ME"),
        concat!("XX", "X "),
    ];
    let mut found = Vec::new();
    for (name, text) in tracked().iter().filter(|(n, _)| n.ends_with(".rs")) {
        for (i, line) in text.lines().enumerate() {
            if banned.iter().any(|b| line.contains(b)) {
                found.push(format!("{name}:{}: {}", i + 1, line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Words that the project does not use, each with the field's term for it.
const PRIVATE_WORDS: [(&str, &str); 12] = [
    ("a person", "an administrator"),
    ("anew", "again, or recreated"),
    ("catalogue", "catalog"),
    ("folder", "directory"),
    ("folders", "directories"),
    ("for good", "permanently"),
    ("goes on", "continues"),
    ("kept out", "quarantined"),
    ("mend", "fix"),
    ("patience", "timeout"),
    ("room", "capacity, free space or backpressure"),
    ("stands still", "stalls"),
];

/// The first private word in a comment line. Code spans are exempt, because released names keep their spelling.
fn private_word(line: &str) -> Option<(&'static str, &'static str)> {
    let prose = line.trim_start().strip_prefix("//")?.split('`').step_by(2).collect::<Vec<_>>().join(" ");
    let words = prose.split(|c: char| !c.is_alphanumeric() && !"_/".contains(c)).collect::<Vec<_>>();
    let prose = format!(" {} ", words.join(" ").to_lowercase());
    PRIVATE_WORDS.into_iter().find(|(word, _)| prose.contains(&format!(" {word} ")))
}

#[test]
fn comments_use_the_standard_terms() {
    assert_eq!(private_word("    /// Stands still, for now."), Some(("stands still", "stalls")));
    assert_eq!(private_word("// `room` is in docs/formats/catalogue.md, as we recommend."), None);
    let mut found = Vec::new();
    for (name, text) in tracked().iter().filter(|(name, _)| name.ends_with(".rs")) {
        let uses = text.lines().zip(1..).filter_map(|(line, number)| Some((private_word(line)?, number)));
        found.extend(uses.map(|((word, term), number)| format!("{name}:{number}: write {term}, not {word}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn only_the_disk_module_names_std_fs_in_storage() {
    let offenders: Vec<_> = tracked()
        .into_iter()
        .filter(|(n, t)| n.starts_with("node/storage/src/") && !n.contains("/disk/") && t.contains("std::fs"))
        .map(|(n, _)| n)
        .collect();
    assert!(offenders.is_empty(), "std::fs belongs to disk/real.rs: {offenders:?}");
}

/// The items of rustix that shipped code may use outside `node/platform`. Add one only if macOS has it with the same meaning.
const PORTABLE: &str = "fs FlockOperation Mode flock stat statvfs io Errno pwritev param page_size system uname process Pid \
    Resource Signal geteuid getpid getppid getrlimit kill_process umask";

/// The first text in `code` that ties it to an operating system.
fn platform_specific(code: &str) -> Option<&str> {
    let banned = ["\"/proc", "\"/sys", "target_os", "target_vendor", "os::linux", "libc::", "socket2", "custom_flags"];
    let mut items = code.split("rustix::").skip(1).flat_map(|rest| {
        let is_in_word = |c: char| c.is_alphanumeric() || c == '_' || c == '*';
        let path = rest.split(|c| !is_in_word(c) && c != ':').next().unwrap_or_default();
        // A list of imports, or else a module and one item.
        let (text, count) = if path.is_empty() || path.ends_with(':') { (rest, usize::MAX) } else { (path, 2) };
        let words = text.split(';').next().unwrap_or_default().split(move |c| !is_in_word(c));
        words.filter(|word| !word.is_empty()).take(count)
    });
    let unlisted = items.find(|item| !PORTABLE.split(' ').any(|portable| portable == *item));
    // Both branches of a `cfg!` compile on every system.
    let code = code.replace("cfg!(target_os", "");
    unlisted.or_else(|| banned.into_iter().find(|text| code.contains(text)))
}

#[test]
fn only_the_platform_crate_depends_on_the_operating_system() {
    assert_eq!(platform_specific("use rustix::fs::{\n    flock, fallocate,\n};"), Some("fallocate"));
    assert_eq!(platform_specific("rustix::fs::fsync(file)"), Some("fsync"));
    assert_eq!(platform_specific("read(\"/proc/self/stat\")"), Some("\"/proc"));
    let is_checked = |name: &str| {
        ["node/", "operator/", "crds/", "tests/audit/"].iter().any(|dir| name.starts_with(dir))
            && name.ends_with(".rs")
            && !name.contains("/tests")
            && !name.starts_with("node/platform/")
    };
    let mut found = Vec::new();
    for (name, text) in tracked().iter().filter(|(name, _)| is_checked(name)) {
        let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        found.extend(platform_specific(shipped).map(|text| format!("{name}: {text}")));
    }
    assert!(found.is_empty(), "move these behind `Platform` in node/platform:\n{}", found.join("\n"));
}

#[test]
fn every_invariant_is_mentioned_by_code() {
    let files = tracked();
    let page = &files.iter().find(|(n, _)| n == "docs/ARCHITECTURE.md").expect("docs/ARCHITECTURE.md").1;
    let ids: Vec<&str> = page.lines().filter_map(|l| l.strip_prefix("- **I-")?.split("**").next()).collect();
    assert!(ids.len() >= 10, "the page lists its invariants as `- **I-n**`");
    let missing: Vec<_> = ids
        .iter()
        .filter(|id| {
            let needle = format!("I-{id}");
            !files.iter().any(|(n, t)| {
                n.ends_with(".rs")
                    && t.match_indices(&needle)
                        .any(|(at, _)| !t[at + needle.len()..].starts_with(|c: char| c.is_ascii_digit()))
            })
        })
        .collect();
    assert!(missing.is_empty(), "no code mentions I-{missing:?}");
}
