//! Texts of numbers with units, for messages and for the command line.

use std::time::Duration;

/// Formats a number with separators, such as `1,204,113`.
#[must_use]
pub fn format_count(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with a regular noun: `1 copy`, `1,200 copies`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    match (count, noun.strip_suffix('y').filter(|s| !s.ends_with('e'))) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{} {stem}ies", format_count(count)),
        (_, None) => format!("{} {noun}s", format_count(count)),
    }
}

/// Formats a duration with its two largest units, such as `4m12s`, `2h14m` or `30m`.
#[must_use]
pub fn format_span(duration: Duration) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
    let seconds = duration.as_secs();
    let largest = UNITS.iter().position(|(unit, _)| seconds >= *unit);
    let Some(largest) = largest else {
        return "0s".to_owned();
    };
    let (mut rest, mut text) = (seconds, String::new());
    for (unit, name) in UNITS.iter().skip(largest).take(2) {
        if rest / unit > 0 {
            text.push_str(&format!("{}{name}", rest / unit));
        }
        rest %= unit;
    }
    text
}

/// Formats a size in powers of 1000, such as `10 GB`.
#[must_use]
pub fn format_size(n: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if n < 10 {
        return format!("{n} B");
    }
    let mut unit = 0;
    let mut scale = 1u64;
    while unit + 1 < UNITS.len() && n / scale >= 1000 {
        scale = scale.saturating_mul(1000);
        unit += 1;
    }
    // Below 10, round to tenths. Otherwise round half to even.
    let (n, scale) = (u128::from(n), u128::from(scale));
    let tenths = (n * 20 + scale) / (2 * scale);
    let (whole, tenth) = (tenths / 10, tenths % 10);
    if whole < 10 && unit > 0 {
        return format!("{whole}.{tenth} {}", UNITS[unit]);
    }
    let up = tenth > 5 || (tenth == 5 && whole % 2 == 1);
    format!("{} {}", whole + u128::from(up), UNITS[unit])
}

/// Error for an invalid size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid size {0:?}: use a number above 0 with an optional unit, such as 500MB or 2GiB")]
pub struct SizeError(String);

/// Parses a size of at least one byte, such as `1000`, `1.5 GB` or `2GiB`.
pub fn parse_size(text: &str) -> Result<u64, SizeError> {
    let parse = || {
        let text = text.trim().to_ascii_lowercase();
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let unit = unit.strip_suffix('b').unwrap_or(unit);
        let binary = unit.strip_suffix('i').filter(|prefix| !prefix.is_empty());
        let (prefix, base) = binary.map_or((unit, 1000_u128), |prefix| (prefix, 1024));
        let mut prefixes = ["", "k", "m", "g", "t", "p"].into_iter().zip(0..);
        let (_, power) = prefixes.find(|(known, _)| *known == prefix)?;
        let number = number.trim_end();
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let bytes = u64::try_from(digits.checked_mul(base.pow(power))? / divisor).ok()?;
        (bytes > 0 && (power > 0 || fraction.is_empty())).then_some(bytes)
    };
    parse().ok_or_else(|| SizeError(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_with_units() {
        for (text, bytes) in [
            ("7", 7),
            (" 1.5 gb", 1_500_000_000),
            ("2KiB", 2048),
            ("3M", 3_000_000),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in [
            "", "0", "-1", "GB", "1,5GB", "1.000", "1ib", "1é", "99999PB",
        ] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn counts_have_separators() {
        for (n, text) in [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (1_204_113, "1,204,113"),
        ] {
            assert_eq!(format_count(n), text);
        }
        assert_eq!(format_count(u64::MAX), "18,446,744,073,709,551,615");
    }

    #[test]
    fn spans_have_two_units() {
        for (seconds, text) in [
            (0, "0s"),
            (48, "48s"),
            (252, "4m12s"),
            (1800, "30m"),
            (8059, "2h14m"),
            (3605, "1h"),
            (273_600, "3d4h"),
        ] {
            assert_eq!(format_span(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn sizes_are_rounded_with_si_units() {
        for (n, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (10_000_000_000, "10 GB"),
            (1_234_567, "1.2 MB"),
            (1_250_000, "1.3 MB"),
            (9_960_000, "10 MB"),
            (10_500, "10 kB"),
            (11_500, "12 kB"),
            (999_999, "1000 kB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(format_size(n), text);
        }
    }
}
