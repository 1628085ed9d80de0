//! The five varints that begin an entry. Its name, header block and payload follow them.

/// A varint has at most this many bytes.
const VARINT_BYTES_MAX: usize = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) name_len: u64,
    pub(crate) time: i64,
    pub(crate) seq: u64,
    pub(crate) headers_len: u64,
    pub(crate) payload_len: u64,
    /// The format has no place for flags. So these two are a redundant last byte of the two lengths, which other
    /// readers take for the same number.
    pub(crate) ignores_ttl: bool,
    pub(crate) ignores_schedule: bool,
}

/// Why a [`Head`] cannot be read.
pub(crate) enum Unreadable {
    Incomplete,
    Overflow,
}

impl Head {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.name_len, false);
        put_varint(out, ((self.time << 1) ^ (self.time >> 63)).cast_unsigned(), false);
        put_varint(out, self.seq, false);
        put_varint(out, self.headers_len, self.ignores_ttl);
        put_varint(out, self.payload_len, self.ignores_schedule);
    }

    /// Moves `bytes` past the head.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Self, Unreadable> {
        let (name_len, zigzag, seq) = (varint(bytes)?.0, varint(bytes)?.0, varint(bytes)?.0);
        let ((headers_len, ignores_ttl), (payload_len, ignores_schedule)) = (varint(bytes)?, varint(bytes)?);
        let time = ((zigzag >> 1) ^ (zigzag & 1).wrapping_neg()).cast_signed();
        Ok(Self { name_len, time, seq, headers_len, payload_len, ignores_ttl, ignores_schedule })
    }
}

fn put_varint(out: &mut Vec<u8>, mut value: u64, is_padded: bool) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    if is_padded { out.extend([value as u8 | 0x80, 0]) } else { out.push(value as u8) }
}

/// The value, and whether it is padded.
fn varint(bytes: &mut &[u8]) -> Result<(u64, bool), Unreadable> {
    let mut value = 0;
    for nth in 0..VARINT_BYTES_MAX {
        let byte = *bytes.split_off_first().ok_or(Unreadable::Incomplete)?;
        if nth == VARINT_BYTES_MAX - 1 && byte > 1 {
            break;
        }
        value |= u64::from(byte & 0x7f) << (7 * nth);
        if byte < 0x80 {
            return Ok((value, nth > 0 && byte == 0));
        }
    }
    Err(Unreadable::Overflow)
}
