//! Parses dates and times as people and spreadsheets write them.

use ipfs_cluster_protocol::api::time::Time;

const MONTHS: &str =
    "january february march april may june july august september october november december";

/// Parses a date with an optional time. The defaults are midnight and UTC. Returns `None` for an
/// invalid date, and if the order of day and month is unknown.
pub(super) fn parse_time(text: &str) -> Option<Time> {
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    if let Ok(number) = text.parse::<i64>() {
        return match text.len() {
            _ if number < 0 => None,
            8 => parse_time(&format!(
                "{}-{}-{}",
                number / 10_000,
                number / 100 % 100,
                number % 100
            )),
            10 => Time::from_unix(number, 0),
            13 => Time::from_unix(number / 1000, 0),
            _ => None,
        };
    }
    let text = text.to_lowercase();
    let (date, clock) = match text.split_once(':') {
        Some((start, _)) => text.split_at_checked(start.rfind([' ', 't'])?)?,
        None => (text.as_str(), "0:00"),
    };
    let clock = parse_clock(clock.trim_start_matches([' ', 't']))?;
    format!("{}T{clock}", parse_date(date)?).parse().ok()
}

/// Converts a date in lower case to RFC 3339.
fn parse_date(text: &str) -> Option<String> {
    let parts = text
        .split(['-', '/', '.', ',', ' '])
        .filter(|part| !part.is_empty());
    let [a, b, c] = <[&str; 3]>::try_from(Vec::from_iter(parts)).ok()?;
    let number = |part: &str| part.parse::<usize>().ok();
    let named = |part: &str| {
        let at = MONTHS
            .split(' ')
            .position(|month| part.len() >= 3 && month.starts_with(part));
        at.map(|at| at + 1)
    };
    let (year, month, day) = match (number(a), number(b)) {
        (_, month) if a.len() == 4 && named(a).is_none() => (a, month.or(named(b))?, number(c)?),
        (None, day) => (c, named(a)?, day?),
        (Some(day), None) => (c, named(b)?, day),
        (Some(day), Some(month)) if text.contains('.') || day > 12 || day == month => {
            (c, month, day)
        }
        (Some(month), Some(day @ 13..)) => (c, month, day),
        _ => return None,
    };
    Some(format!("{year}-{month:02}-{day:02}"))
}

/// Converts a time of day in lower case to RFC 3339.
fn parse_clock(text: &str) -> Option<String> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.');
    let (clock, rest) = text.split_at(end.unwrap_or(text.len()));
    let (hour, minutes) = clock.split_once(':')?;
    let hour: u8 = hour.parse().ok()?;
    let (hour, zone) = match rest.trim().split_at_checked(2) {
        Some(("am", zone)) if hour <= 12 => (hour % 12, zone),
        Some(("pm", zone)) if hour <= 12 => (hour % 12 + 12, zone),
        _ => (hour, rest),
    };
    let zone = zone.replace("utc", "").replace("gmt", "").replace(':', "");
    let zone = match zone.trim() {
        "" | "z" => "Z".to_owned(),
        offset => {
            let (hours, minutes) = offset.split_at_checked(3)?;
            format!("{hours}:{minutes:0>2}")
        }
    };
    let seconds = if minutes.contains(':') { "" } else { ":00" };
    Some(format!("{hour:02}:{minutes}{seconds}{zone}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_are_the_same_time() {
        let texts = "2030-06-25|2030/6/25|25.06.2030|6/25/2030|25/06/2030|25-Jun-2030|June 25, 2030|\
            20300625|1908576000|1908576000000|2030-06-25 00:00|2030-06-25T00:00:00.000|\
            6/25/2030 12:00 AM|2030-06-25 02:00:00+02|2030-06-25 00:00:00 +0000 UTC";
        for text in texts.split('|') {
            assert_eq!(
                parse_time(text),
                "2030-06-25T00:00:00Z".parse().ok(),
                "{text}"
            );
        }
    }

    #[test]
    fn ambiguous_and_invalid_dates_are_rejected() {
        for text in
            "01/02/2030|25.06.30|2030-02-30|47659|2030|soon|2030-06-25 1:00 EST|é:é".split('|')
        {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }
}
