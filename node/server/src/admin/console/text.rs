//! Turns users' bytes into text of a bounded length that cannot pose as other text.

use std::fmt::Write as _;

/// The limit for names, subjects, header values and settings.
const LINE_BYTES_MAX: usize = 512;

/// One line. An ellipsis marks a cut.
pub(super) fn line(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    let shown = prefix(bytes, LINE_BYTES_MAX);
    escape(shown, &[]) + if shown.len() < bytes.len() { "…" } else { "" }
}

/// Text that keeps its line breaks and tabs.
pub(super) fn block(bytes: &[u8]) -> String {
    escape(bytes, &['\n', '\t'])
}

/// At most `max` bytes. The cut does not split a UTF-8 character.
pub(super) fn prefix(bytes: &[u8], max: usize) -> &[u8] {
    let is_boundary = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (max.saturating_sub(3)..=max).rev().find(is_boundary).unwrap_or(max);
    &bytes[..end.min(bytes.len())]
}

fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if kept.contains(&c) || !is_invisible(c) {
                text.push(c);
            } else if c.is_ascii() {
                let _ = write!(text, "\\x{:02x}", u32::from(c));
            } else {
                text.extend(c.escape_unicode());
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Control characters, and those that reorder text or have no width.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(u32::from(c), 0xad | 0x61c | 0x200b..=0x200f | 0x2028..=0x202e | 0x2060..=0x206f | 0xfeff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_and_reordering_characters_are_escaped() {
        assert_eq!(line(b"a\x00\xff\x1b[1m\n"), r"a\x00\xff\x1b[1m\x0a");
        assert_eq!(line("é\u{202e}\u{2066}\u{85}<b>"), r"é\u{202e}\u{2066}\u{85}<b>");
        assert_eq!(block(b"a\n\tb\r"), "a\n\tb\\x0d");
    }

    #[test]
    fn a_cut_is_marked_and_splits_no_character() {
        assert_eq!(line("€".repeat(1000)), "€".repeat(170) + "…");
        assert_eq!(line("x".repeat(512)), "x".repeat(512));
        assert_eq!(prefix(&[0x80; 9], 5).len(), 5);
    }
}
