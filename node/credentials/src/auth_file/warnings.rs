//! Mistakes that leave an auth file valid, but not what its author meant.

use std::collections::{HashMap, HashSet};

use toml::Spanned;

use super::errors::Problem;
use super::{File, GLOBAL_ACCOUNT};

const WARNINGS_MAX: usize = 50;

/// Likely mistakes in a valid auth file, each with its line. No secret is quoted.
pub fn warnings(text: &str) -> Vec<String> {
    let Ok(file) = toml::from_str::<File>(text) else { return Vec::new() };
    let used = || file.users.iter().filter_map(|user| user.get_ref().account.as_ref());
    let mut found = case_twins("account", file.accounts.keys().chain(used()));
    found.extend(case_twins("user", file.users.iter().filter_map(|user| user.get_ref().user.as_ref())));
    let used: HashSet<&str> = used().map(|name| name.get_ref().as_str()).chain([GLOBAL_ACCOUNT]).collect();
    for name in file.accounts.keys().filter(|name| !used.contains(name.get_ref().as_str())) {
        found.push(Problem::at(name.span(), format!("account {:?} has no users", name.get_ref())));
    }
    for permissions in file.users.iter().filter_map(|user| user.get_ref().permissions.as_ref()) {
        found.extend(permissions.warnings());
    }
    let more = found.len().checked_sub(WARNINGS_MAX).filter(|more| *more > 0);
    let listed = found.into_iter().take(WARNINGS_MAX).map(|problem| problem.locate(text).to_string());
    listed.chain(more.map(|more| format!("{more} more warnings"))).collect()
}

fn case_twins<'a>(kind: &str, names: impl Iterator<Item = &'a Spanned<String>>) -> Vec<Problem> {
    let mut twins = CaseTwins::default();
    names.filter_map(|name| Some(Problem::at(name.span(), twins.add(kind, name.get_ref())?))).collect()
}

/// Finds names that differ only in case.
#[derive(Default)]
pub struct CaseTwins<'a> {
    seen: HashSet<&'a str>,
    by_lowercase: HashMap<String, &'a str>,
}

impl<'a> CaseTwins<'a> {
    /// Returns a warning for each new spelling of an earlier name. `kind` is "account" or "user".
    pub fn add(&mut self, kind: &str, name: &'a str) -> Option<String> {
        let first = *self.by_lowercase.entry(name.to_lowercase()).or_insert(name);
        (self.seen.insert(name) && first != name)
            .then(|| format!("{name:?} and {first:?} differ only in case, and are two separate {kind}s"))
    }
}
