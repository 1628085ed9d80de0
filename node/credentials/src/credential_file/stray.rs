//! Recognizes the text that gets pasted into a credential file along with a credential.
//!
//! Such a line is easy to guess, so it must not authenticate. A credential can have any shape, though, and a wrong
//! verdict locks its owner out. So a line with a random-looking word is rarely stray, and one that could be a weak
//! credential is stray only beside a better candidate.

use super::notes::{date_or_address, prompt_user};

/// What a credential is called.
const CREDENTIAL_WORDS: &str = "token secret password passphrase credential key";
/// Other words of titles and column headers.
const TITLE_WORDS: &str = "headwater nats admin administrator api bearer access auth cluster peer node operator shared \
    file list new old current previous production staging name user value id note comment description created expires";
/// Words of sentences, which generated passphrases lack.
const SENTENCE_WORDS: &str = "the this these is are for of to on by in with and not do per one below here";
/// Ends of here-documents, and what tools print for a missing value.
const NON_VALUES: [&str; 9] = ["EOF", "EOT", "EOL", "EOM", "END", "null", "None", "nil", "undefined"];
const PROMPT: &str = "a shell prompt";

/// An assigned value of this length is hard to guess even if it consists of words.
const PASSPHRASE_BYTES_MIN: usize = 24;

/// What a line is, judged without the rest of its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Credential,
    /// A credential, but perhaps not the one that its author means.
    Decorated(&'static str),
    /// A credential only if the file has no better one.
    Doubtful(&'static str),
    Stray(&'static str),
}

/// Judges a line that is neither blank nor a comment.
pub(super) fn judge(raw: &str) -> Verdict {
    let line = raw.trim();
    let is_nested = raw.starts_with(char::is_whitespace) && line.contains(char::is_whitespace);
    if line.contains('\r') {
        return Verdict::Decorated("several lines that end in CR alone");
    }
    if line.starts_with("<<<<<<< ") || line.starts_with(">>>>>>> ") {
        return Verdict::Stray("a conflict marker");
    }
    if line.strip_prefix('"').and_then(|rest| rest.split_once("\":")).is_some_and(|(key, _)| is_name(key)) {
        return Verdict::Stray("JSON");
    }
    if let Some(user) = prompt_user(line) {
        // A credential precedes the user's name if the file that was printed has no final line feed.
        return if has_random_word(user) { Verdict::Decorated(PROMPT) } else { Verdict::Doubtful(PROMPT) };
    }
    let verdict = syntax(line).map(Verdict::Stray).or_else(|| date_or_address(line).map(Verdict::Doubtful));
    let verdict = verdict.or_else(|| setting(line, is_nested)).or_else(|| prose(line));
    match verdict {
        Some(Verdict::Stray(what)) if is_nested => Verdict::Stray(what),
        Some(Verdict::Stray(what) | Verdict::Doubtful(what)) if has_random_word(line) => Verdict::Decorated(what),
        Some(verdict) => verdict,
        None if is_between(line, "\"'`“‘", "\"'`”’,") => Verdict::Decorated("a quoted value"),
        None => Verdict::Credential,
    }
}

fn syntax(line: &str) -> Option<&'static str> {
    let first_word = line.split_whitespace().next().unwrap_or_default();
    let variable = line.strip_prefix('$').or_else(|| line.strip_prefix('%')?.strip_suffix('%'));
    let is_substitution = line.starts_with('$') && is_between(&line[1..], "{(", "})");
    Some(match line {
        _ if line.starts_with("```") || line.starts_with("~~~") => "a Markdown fence",
        _ if is_punctuation(line) => "punctuation",
        _ if NON_VALUES.contains(&line) => "a keyword",
        _ if is_substitution || is_between(line, "<", ">") => "a placeholder or a tag",
        _ if variable.is_some_and(|name| is_variable(name) && names_credential(name)) => "a placeholder",
        _ if is_variable(line) && is_instruction(line) => "a placeholder",
        _ if is_between(line, "*_", "*_") && line.contains(char::is_alphabetic) && is_title(line) => "a Markdown title",
        _ if is_between(line, "{", "}") && line.contains([' ', '"', '.', ':']) => "JSON or a template",
        _ if is_between(line, "[", "]") && is_name(line.trim_matches(['[', ']'])) => "a section header",
        _ if line.strip_suffix(':').is_some_and(is_name) => "a label",
        _ if line.contains(" <<") || line.starts_with("cat ") && line.contains('>') => "a shell command",
        _ if is_punctuation(first_word) || ["$", "%", "REM"].contains(&first_word) && line != first_word => "markup",
        _ => return None,
    })
}

/// `key: value`, `key = value` or `KEY=value`. Without spaces, most such lines are credentials: `user:pass`, `YQ==`.
fn setting(line: &str, is_nested: bool) -> Option<Verdict> {
    let is_known = |key: &str| is_listed(CREDENTIAL_WORDS, key) || is_listed(TITLE_WORDS, key);
    let assignment = line.strip_prefix("export ").unwrap_or(line).split_once('=');
    let assignment = assignment.filter(|(key, _)| is_known(key) || is_variable(key) && key.contains('_'));
    let spaced = [": ", ":\t", " = "].into_iter().find_map(|separator| line.split_once(separator));
    let (key, value) = assignment.or(spaced).filter(|(key, _)| is_name(key))?;
    let has_value = value.contains(char::is_alphanumeric) && syntax(value.trim()).is_none();
    let is_sentence = key.trim().contains(' ') && !key.starts_with("Error");
    let may_be_meant =
        has_value && !is_nested && (names_credential(key) || is_sentence || assignment.is_some_and(|_| is_known(key)));
    Some(match may_be_meant {
        true if assignment.is_some() && value.len() >= PASSPHRASE_BYTES_MIN => Verdict::Decorated("a setting"),
        true => Verdict::Doubtful("a setting"),
        false => Verdict::Stray("a setting"),
    })
}

fn prose(line: &str) -> Option<Verdict> {
    let words = line.split(|c: char| c.is_whitespace() || c == ',' || c == ';');
    let words = words.map(|word| word.trim_matches(|c: char| !c.is_alphanumeric())).filter(|word| !word.is_empty());
    let words: Vec<&str> = words.collect();
    let is_common = |word: &&str| [CREDENTIAL_WORDS, TITLE_WORDS, SENTENCE_WORDS].iter().any(|it| is_listed(it, word));
    let first = words.first().filter(|word| word.chars().all(char::is_alphabetic))?;
    let is_capitalized = first.starts_with(char::is_uppercase);
    if words.len() == 1 {
        // `secret` and `password` are common in tests, and rare as a header.
        let is_header = is_capitalized || line.ends_with('s') || line == "token";
        let is_note = is_capitalized && (is_listed(TITLE_WORDS, line) || ["TODO", "TBD"].contains(&line));
        return (is_note || is_header && is_listed(CREDENTIAL_WORDS, line)).then_some(Verdict::Doubtful("a title"));
    }
    if words.iter().all(is_common) {
        return Some(if is_capitalized { Verdict::Stray("a title") } else { Verdict::Doubtful("a title") });
    }
    let has_spaces = line.contains(char::is_whitespace);
    let is_sentence = words.len() <= 3 || words.iter().any(is_common);
    match (has_spaces, is_capitalized && is_sentence) {
        (true, true) => Some(Verdict::Doubtful("a title or a sentence")),
        (true, false) if !has_random_word(line) => Some(Verdict::Decorated("words")),
        _ => None,
    }
}

/// `YOUR_TOKEN_HERE` or `REPLACE_ME`, but not `CHANGE_ME`, which development setups really use.
fn is_instruction(line: &str) -> bool {
    ["YOUR_", "REPLACE_", "PASTE_", "INSERT_"].iter().any(|start| line.starts_with(start)) || line.ends_with("_HERE")
}

/// Whether the line has only words of titles, ignoring the punctuation between them.
fn is_title(line: &str) -> bool {
    let mut words = line.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.all(|word| is_listed(CREDENTIAL_WORDS, word) || is_listed(TITLE_WORDS, word))
}

/// Also matches a plural.
fn is_listed(list: &str, word: &str) -> bool {
    let singular = word.strip_suffix(['s', 'S']).unwrap_or(word);
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word) || listed.eq_ignore_ascii_case(singular))
}

fn names_credential(key: &str) -> bool {
    let key = key.trim().to_ascii_lowercase();
    CREDENTIAL_WORDS.split(' ').any(|word| key.ends_with(word))
}

fn is_name(text: &str) -> bool {
    text.contains(char::is_alphanumeric) && text.chars().all(|c| c.is_alphanumeric() || " _-./@,()'\"".contains(c))
}

fn is_variable(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
}

fn is_between(text: &str, openers: &str, closers: &str) -> bool {
    let mut chars = text.chars();
    chars.next().is_some_and(|c| openers.contains(c)) && chars.next_back().is_some_and(|c| closers.contains(c))
}

/// Brackets, rules and invisible characters. A password of symbols alone has more kinds of them.
fn is_punctuation(text: &str) -> bool {
    let mut kinds = std::collections::BTreeSet::new();
    text.chars().filter(|c| !c.is_whitespace()).all(|c| {
        kinds.insert(c);
        kinds.len() <= 4 && (c.is_ascii() && !c.is_ascii_alphanumeric() || ('\u{2000}'..'\u{2600}').contains(&c))
    })
}

/// Whether a word changes between digits, small and capital letters more often than names do, or is a long number.
pub(super) fn has_random_word(line: &str) -> bool {
    let is_change = |pair: &&[u8]| {
        pair[0].is_ascii_digit() != pair[1].is_ascii_digit()
            || pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase()
    };
    line.split(|c: char| c.is_whitespace() || ":=\"".contains(c)).any(|word| {
        let letters: Vec<u8> = word.bytes().filter(u8::is_ascii_alphanumeric).collect();
        letters.windows(2).filter(is_change).count() >= 4
            || word.split(|c: char| !c.is_ascii_digit()).any(|digits| digits.len() >= 10)
    })
}
