//! Sizes in settings.

/// Reads a number of bytes, alone or with a binary unit: `512`, `64Ki`, `4GiB`. As in nats-server, `8MB` is `8MiB`
/// and case does not matter. `8M` is rejected, because some tools read it as decimal and others as binary.
pub fn parse(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let power = match unit.to_ascii_lowercase().as_bytes() {
        [] | [b'b'] => 0,
        [prefix, b'b' | b'i'] | [prefix, b'i', b'b'] => 1 + b"kmgt".iter().position(|known| known == prefix)?,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}
