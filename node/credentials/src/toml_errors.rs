//! Names the cause of TOML syntax errors that the parser's message does not explain.

/// The likely cause of a syntax error at this byte offset. It quotes nothing.
pub fn likely_cause(text: &str, offset: usize) -> Option<&'static str> {
    let (before, after) = text.split_at_checked(offset)?;
    let line = text[before.rfind('\n').map_or(0, |at| at + 1)..].lines().next()?;
    let value = line.split_once('=').map_or("", |(_, value)| value.trim_start_matches([' ', '[']));
    let has_wide_space = |text: &str| text.contains(|c: char| c.is_whitespace() && !c.is_ascii());
    Some(match line {
        _ if line.trim_start().starts_with("```") => "a Markdown fence; remove it",
        _ if has_wide_space(line.split(['"', '\'', '#']).next()?) || after.starts_with('\u{a0}') => {
            "a non-breaking space; use a plain one"
        }
        _ if value.starts_with(['“', '”', '‘', '’', '„']) => "curly quotes; use plain ones",
        _ => return None,
    })
}
