//! Names the cause of TOML syntax errors that the parser's message does not explain. Most come from text that was
//! pasted from a web page, a chat or a word processor. Nothing here quotes the file, which may hold secrets.

const FANCY_QUOTES: [char; 10] = ['“', '”', '„', '‘', '’', '‚', '«', '»', '″', '´'];
const CURLY_QUOTES_CAUSE: &str = "curly quotes; use plain ones";

/// The likely cause of a syntax error at this byte offset. It quotes nothing.
pub fn likely_cause(text: &str, offset: usize) -> Option<&'static str> {
    let (before, _) = text.split_at_checked(offset)?;
    let mut lines = text[before.rfind('\n').map_or(0, |at| at + 1)..].lines();
    let line = lines.next()?;
    let is_fence = |line: &str| ["```", "~~~"].iter().any(|fence| line.trim_start().starts_with(fence));
    if is_fence(line) {
        return Some("a Markdown fence; remove it");
    }
    if !line.contains('=') && lines.any(is_fence) {
        return Some("text before a Markdown fence; keep only what is between the fences");
    }
    pasted_character(line)
}

/// A syntax error with its line and likely cause. The parser's own rendering would quote the line.
#[doc(hidden)]
pub fn describe(error: &toml::de::Error, text: &str) -> String {
    // This message quotes the number, which may be a password without its quotes.
    let is_too_large = error.message().starts_with("invalid type: integer");
    let message = if is_too_large { "the number is too large" } else { error.message() };
    let Some(offset) = error.span().map(|span| span.start) else { return message.to_owned() };
    let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    format!("line {line}: {}", likely_cause(text, offset).unwrap_or(message))
}

/// Finds the first look-alike or invisible character outside the line's strings and comment.
fn pasted_character(line: &str) -> Option<&'static str> {
    let (mut chars, mut open_quote, mut has_fancy_quote) = (line.chars(), None, false);
    while let Some(c) = chars.next() {
        match (open_quote, c) {
            (Some('"'), '\\') => {
                chars.next();
            }
            (Some(quote), _) if c == quote => open_quote = None,
            (Some(_), _) => has_fancy_quote |= FANCY_QUOTES.contains(&c),
            (None, '"' | '\'') => (open_quote, has_fancy_quote) = (Some(c), false),
            (None, '#') => break,
            (None, '`') => return Some("backticks; use plain quotes"),
            (None, '\u{2010}'..='\u{2015}' | '\u{2212}') => return Some("a typographic dash; use a plain hyphen"),
            (
                None,
                '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}',
            ) => {
                return Some("an invisible character, such as a zero-width space; retype the line");
            }
            (None, _) if FANCY_QUOTES.contains(&c) => return Some(CURLY_QUOTES_CAUSE),
            (None, _) if c.is_whitespace() && !c.is_ascii() => return Some("a non-breaking space; use a plain one"),
            (None, _) => {}
        }
    }
    // A string that a plain quote opens and a curly one closes. A multi-line string may stay open.
    let is_multi_line = line.contains("\"\"\"") || line.contains("'''");
    (open_quote.is_some() && has_fancy_quote && !is_multi_line).then_some(CURLY_QUOTES_CAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(text: &str) -> String {
        describe(&text.parse::<toml::Table>().unwrap_err(), text)
    }

    #[test]
    fn pasted_text_is_named_and_never_quoted() {
        for (text, expected) in [
            ("```toml\na = \"hunter2\"\n```", "line 1: a Markdown fence"),
            ("a = \"hunter2\"\n~~~", "line 2: a Markdown fence"),
            ("Use this file:\n```\na = \"hunter2\"\n```", "line 1: text before a Markdown fence"),
            ("a =\u{a0}\"hunter2\"", "line 1: a non-breaking space"),
            ("a = [\"hunter2\",\u{202f}\"b\"]", "line 1: a non-breaking space"),
            ("a = \"hunter2\"\u{200b}", "line 1: an invisible character"),
            ("a = “hunter2”", "line 1: curly quotes"),
            ("a = \"hunter2”", "line 1: curly quotes"),
            ("a = [\n  “hunter2”,\n]", "line 2: curly quotes"),
            ("a = { b = [«hunter2»] }", "line 1: curly quotes"),
            ("[accounts.“A”]", "line 1: curly quotes"),
            ("a = `hunter2`", "line 1: backticks"),
            ("store–dir = \"hunter2\"", "line 1: a typographic dash"),
            ("a = 76543217654321765432176543217", "line 1: the number is too large"),
        ] {
            let error = error_of(text);
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error:?} for {text:?}");
        }
    }

    #[test]
    fn characters_in_strings_and_comments_are_not_blamed() {
        for line in ["a = \"“b”\u{a0}\\\"–\"", "a = '`b`' # “c”\u{a0}", "a = \"\"\"“b”"] {
            assert_eq!(likely_cause(line, 0), None, "{line:?}");
        }
    }
}
