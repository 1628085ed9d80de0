//! Bytes to text: UTF-8 or UTF-16, with any line ending.

use thiserror::Error;

/// Why a file is not text.
#[derive(Debug, Error)]
pub(crate) enum Undecodable {
    #[error("is UTF-32; save it as UTF-8")]
    Utf32,
    #[error("line {line} is not {encoding}; save the file as UTF-8")]
    Invalid { line: usize, encoding: &'static str },
    #[error("line {line} has the control character U+{code:04X}; remove it")]
    Control { line: usize, code: u32 },
}

/// The text has no byte order mark, and each of its lines ends with a line feed, as kubectl passes them on.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(Undecodable::Utf32),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => str::from_utf8(bytes).map_err(|error| invalid(&bytes[..error.valid_up_to()], "UTF-8"))?.to_owned(),
    };
    let mut clean = String::with_capacity(text.len() + 1);
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        if let Some(control) = line.chars().find(|c| c.is_ascii_control() && *c != '\t') {
            return Err(Undecodable::Control { line: number, code: control.into() });
        }
        // Concatenating files leaves their byte order marks at the start of lines.
        clean.extend([line.trim_start_matches('\u{feff}'), "\n"]);
    }
    Ok(clean)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Undecodable> {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::new();
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(decoded.map_err(|_| invalid(text.as_bytes(), "UTF-16"))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(invalid(text.as_bytes(), "UTF-16")) }
}

fn invalid(before: &[u8], encoding: &'static str) -> Undecodable {
    Undecodable::Invalid { line: before.split(|byte| *byte == b'\n').count(), encoding }
}
