//! Values and their changes as text, shortened so that the difference stays visible.

use serde_json::Value;

use super::fields::Change;

/// The longest value that is shown whole (characters).
const VALUE_CHARS_MAX: usize = 80;
/// The least that is shown on each side of where two long values start to differ (characters).
const CONTEXT_CHARS: usize = 20;

fn needs_quotes(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.is_empty() || text.contains('\n'))
}

fn whole(value: &Value, is_quoted: bool) -> String {
    match value {
        Value::Null => "unset".to_owned(),
        Value::String(text) if !is_quoted => text.clone(),
        other => other.to_string(),
    }
}

/// As much of `text` as is shown, without its first `skipped` characters.
fn cut(text: &str, skipped: usize) -> String {
    let mut rest = text.chars().skip(skipped);
    let part: String = rest.by_ref().take(VALUE_CHARS_MAX).collect();
    let (before, after) = (if skipped > 0 { "…" } else { "" }, if rest.next().is_some() { "…" } else { "" });
    format!("{before}{part}{after}")
}

pub(super) fn shown(value: &Value) -> String {
    cut(&whole(value, needs_quotes(value)), 0)
}

/// A list's entries. A list that is unset has none.
fn entries(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(entries) => Some(entries.as_slice()),
        Value::Null => Some(&[]),
        _ => None,
    }
}

pub(super) fn change_lines(change: &Change) -> Vec<String> {
    let Change { field, from, to } = change;
    if [from, to].into_iter().all(|value| whole(value, needs_quotes(value)).chars().count() <= VALUE_CHARS_MAX) {
        return vec![format!("{field}: {} → {}", shown(from), shown(to))];
    }
    if let (Some(from), Some(to)) = (entries(from), entries(to)) {
        return list_lines(field, from, to);
    }
    // Quotes around only one of them would count as the first difference.
    let is_quoted = needs_quotes(from) || needs_quotes(to);
    let (from, to) = (whole(from, is_quoted), whole(to, is_quoted));
    let common = from.chars().zip(to.chars()).take_while(|(old, new)| old == new).count();
    let skipped = if common + CONTEXT_CHARS > VALUE_CHARS_MAX { common - CONTEXT_CHARS } else { 0 };
    vec![format!("{field}: {} → {}", cut(&from, skipped), cut(&to, skipped))]
}

/// Entries are never cut, because one that is edited can differ from its old self anywhere.
fn list_lines(field: &str, from: &[Value], to: &[Value]) -> Vec<String> {
    let mut added: Vec<&Value> = to.iter().collect();
    let mut removed = Vec::new();
    for entry in from {
        if let Some(at) = added.iter().position(|other| *other == entry) {
            added.remove(at);
        } else {
            removed.push(entry);
        }
    }
    if removed.is_empty() && added.is_empty() {
        return vec![format!("{field}: only the order changes")];
    }
    let line = |sign: char, entry: &Value| format!("  {sign} {}", whole(entry, needs_quotes(entry)));
    let mut lines = vec![format!("{field}: {} removed, {} added", removed.len(), added.len())];
    lines.extend(removed.into_iter().map(|entry| line('-', entry)));
    lines.extend(added.into_iter().map(|entry| line('+', entry)));
    lines
}
