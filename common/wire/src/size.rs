//! Parsers for numbers and sizes, as people write them.

/// Parses a number of bytes, with or without a unit. An ambiguous unit, as in `16M`, is an error that gives
/// both meanings.
pub fn parse(text: &str) -> Result<u64, String> {
    number(text.trim()).map_or_else(|| with_unit(text.trim()), Ok)
}

/// Parses a number without a unit: `1000`, `1_000`, `1,000`, `0x3e8`, or `1.6777216e+07`, which is how Helm
/// renders large numbers.
pub fn number(text: &str) -> Option<u64> {
    let text = text.replace('_', "");
    if let Some(digits) = text.strip_prefix("0x") {
        return u64::from_str_radix(digits, 16).ok();
    }
    if let Some((first, groups)) = text.split_once(',') {
        let are_thousands = (1..=3).contains(&first.len()) && groups.split(',').all(|group| group.len() == 3);
        return text.replace(',', "").parse().ok().filter(|_| are_thousands);
    }

    let in_powers_of_ten = || text.parse().ok().filter(|_| text.contains(['e', 'E']));
    text.parse().ok().or_else(|| in_powers_of_ten().and_then(exact))
}

/// Converts a float to an integer if it is a whole number small enough to be represented exactly.
fn exact(number: f64) -> Option<u64> {
    const EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    (number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(&number)).then_some(number as u64)
}

/// Parses a size with a unit, such as `16MiB`, into bytes.
fn with_unit(text: &str) -> Result<u64, String> {
    let wrong = || "use a number of bytes, or one with KiB, MiB or GiB, as in 16MiB".to_owned();
    let (count, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).ok_or_else(wrong)?);
    let count = count.trim();
    let count = number(count).map(|count| count as f64).or_else(|| count.parse().ok()).ok_or_else(wrong)?;

    let unit = unit.to_uppercase();
    let unit = unit.strip_suffix('B').unwrap_or(&unit);
    let power = match unit {
        "" => 0,
        "K" | "KI" => 1,
        "M" | "MI" => 2,
        "G" | "GI" => 3,
        "T" | "TI" => 4,
        _ => return Err(wrong()),
    };

    // Without an `i`, as in `16M` or `16MB`, the unit may be decimal or binary.
    let bytes = |base: f64| exact(count * base.powi(power)).ok_or_else(wrong);
    match unit.len() {
        1 => Err(format!(
            "it can mean {} or {} bytes; write the number, or {count}{unit}iB",
            bytes(1000.0)?,
            bytes(1024.0)?
        )),
        _ => bytes(1024.0),
    }
}
