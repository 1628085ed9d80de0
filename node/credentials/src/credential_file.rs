//! The syntax of admin token and cluster secret files. Nodes, the CLI, the operator and the kubectl plugin all read
//! them through this module, so they agree on what a credential is. No error quotes a file's content.

/// The byte order mark that some editors put at the start of a UTF-8 file.
pub const BOM: char = '\u{feff}';

/// Why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It has UTF-16's byte order mark, or the NUL bytes that ASCII text has in that encoding.
    #[error("the file is UTF-16 or binary; save it as UTF-8")]
    Utf16,
    /// This line, counted from 1, has another encoding.
    #[error("line {0} is not UTF-8")]
    NotUtf8(usize),
    /// It has only white space.
    #[error("the file is empty")]
    Empty,
    /// Every line is blank or a comment.
    #[error("the file has only comments; a credential cannot start with #")]
    OnlyComments,
    /// The token on this line cannot be sent in an HTTP header.
    #[error("line {0} has a control character")]
    ControlCharacter(usize),
}

/// Decodes a file. Byte order marks are dropped from the start of every line, where concatenating files leaves them.
///
/// # Errors
/// If it is not UTF-8 text.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, 0, ..] | [_, 0, _, 0, ..]) {
        return Err(Error::Utf16);
    }
    let lines = (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n'));
    lines
        .map(|(number, line)| Ok(str::from_utf8(line).map_err(|_| Error::NotUtf8(number))?.trim_start_matches(BOM)))
        .collect()
}

/// The credentials in a [decoded](decode) file, one per line, with their line numbers. Never empty.
///
/// # Errors
/// If there is none.
pub fn credentials(text: &str) -> Result<Vec<(usize, &str)>, Error> {
    let lines = (1..).zip(text.lines().map(str::trim));
    let found: Vec<_> = lines.filter(|(_, line)| !line.is_empty() && !is_comment(line)).collect();
    if found.is_empty() {
        return Err(if text.trim().is_empty() { Error::Empty } else { Error::OnlyComments });
    }
    Ok(found)
}

/// Whether a line is a comment, a separator or a PEM boundary, all of which are easy to guess. Markers such as `//` and
/// `;` count only as a word of their own, because a random credential can start with them.
fn is_comment(line: &str) -> bool {
    let mut first_word = line.chars().take_while(|c| !c.is_whitespace());
    line.starts_with('#') || line.starts_with("-----") || first_word.all(|c| "/*;=-".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: impl AsRef<[u8]>) -> Result<Vec<String>, Error> {
        Ok(credentials(&decode(bytes.as_ref())?)?.into_iter().map(|(_, line)| line.to_owned()).collect())
    }

    #[test]
    fn comments_and_byte_order_marks_are_not_credentials() {
        for file in [
            "#\n# Admin tokens\n#\nnew\nold\n",
            "\u{feff}new\r\nold",
            "\u{feff}# tokens\r\n new \r\n\r\n\t#revoked\r\nold\r\n",
            "\u{feff}new\n\u{feff}# second file\n\u{feff}old\n",
            "---\n=====\n/* tokens */\n// current\nnew\n; retired soon\n;\nold\n",
            "-----BEGIN KEY-----\nnew\nold\n-----END KEY-----\n",
        ] {
            assert_eq!(read(file).unwrap(), ["new", "old"], "{file:?}");
        }
    }

    #[test]
    fn comment_characters_inside_a_credential_are_part_of_it() {
        for line in ["a#b", "a # b", "//8Ab+==", "--x_9", ";q", "two words"] {
            assert_eq!(read(line).unwrap(), [line]);
        }
    }

    #[test]
    fn a_file_without_a_readable_credential_is_rejected() {
        assert_eq!(read("\u{feff} \n"), Err(Error::Empty));
        assert_eq!(read("#token\n"), Err(Error::OnlyComments));
        assert_eq!(read(b"token\n# f\xfcr\n"), Err(Error::NotUtf8(2)));
        for text in ["token", "\u{feff}token"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(read(text.encode_utf16().flat_map(order).collect::<Vec<_>>()), Err(Error::Utf16));
            }
        }
    }
}
