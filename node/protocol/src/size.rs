//! Sizes in settings.

/// Reads a number of bytes, alone or with a binary unit: `512`, `64Ki`, `4GiB`.
pub fn parse(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let power =
        ["", "Ki", "Mi", "Gi", "Ti"].iter().position(|known| *known == unit.strip_suffix('B').unwrap_or(unit))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}
