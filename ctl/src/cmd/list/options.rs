//! Reads the options of a pin as people and tools spell them, in tables and in JSON.

use ipfs_cluster_protocol::{
    api::{
        bulk::{BulkLine, NEVER},
        error::truncate_for_error,
        pin::origin,
        time::{Time, parse_go_duration},
    },
    placement::{MAX_SIZE_KEY, RULES_KEY},
    time::Timestamp,
};
use serde_json::{Map, Value};

use super::{InvalidLine, date::parse_time, row::text_values, table::normalize};
use crate::cmd::clock;

const MIN: &str = "replication_factor_min";
const MAX: &str = "replication_factor_max";
/// Values that stand for an empty field.
const UNSET: [&str; 11] = [
    "", "-", "0", "null", "none", "never", "default", "n/a", "na", "nan", "false",
];

type Object = Map<String, Value>;

/// Meaning of a column or key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PinOption {
    /// Minimum or maximum number of copies, with its key in a pin object.
    Factor(&'static str),
    /// Default for both factors.
    Copies,
    Mode,
    Expiry,
    Origins,
    Metadata,
    /// Option that pins store under this key of their metadata.
    Placement(&'static str),
}

impl PinOption {
    /// Returns the option that a heading or key stands for.
    pub(super) fn of_heading(heading: &str) -> Option<Self> {
        let heading = normalize(heading);
        let name = heading.strip_prefix("pin").unwrap_or(&heading);
        let is_copies = |name: &str| {
            matches!(
                name,
                "replication"
                    | "replications"
                    | "replicationfactor"
                    | "replicationcount"
                    | "replicas"
                    | "copies"
            )
        };
        for (bound, key) in [
            ("min", MIN),
            ("minimum", MIN),
            ("max", MAX),
            ("maximum", MAX),
        ] {
            let rest = name.strip_prefix(bound).or(name.strip_suffix(bound));
            if rest.is_some_and(|rest| rest == "r" || is_copies(rest)) {
                return Some(Self::Factor(key));
            }
        }
        let stems = ["expires", "expire", "expiry", "expiration", "validuntil"];
        let ending = stems
            .iter()
            .find_map(|stem| name.trim_end_matches("utc").strip_prefix(stem));
        Some(match name {
            _ if matches!(ending, Some("" | "at" | "on" | "in" | "date" | "time")) => Self::Expiry,
            _ if is_copies(name) => Self::Copies,
            "mode" | "type" => Self::Mode,
            "origin" | "origins" => Self::Origins,
            "metadata" | "meta" | "keyvalues" | "metadatakeyvalues" => Self::Metadata,
            "on" | "placement" | "placementon" => Self::Placement(RULES_KEY),
            "maxsize" | "placementmaxsize" => Self::Placement(MAX_SIZE_KEY),
            _ => return None,
        })
    }

    /// Adds a value to the keys of a pin object. Returns `false` if the value shows that the heading
    /// has another meaning, such as the mode of a file.
    pub(super) fn read(self, heading: &str, text: &str, keys: &mut Object) -> Result<bool, String> {
        let text = text.trim();
        let lower = text.to_lowercase();
        let invalid = |next: &str| {
            format!(
                "invalid {heading:?}: {:?}; {next}",
                truncate_for_error(text)
            )
        };
        let copies = || match lower.as_str() {
            "all" | "everywhere" => Ok(-1),
            _ => parse_whole(text)
                .ok_or_else(|| invalid("use a number of copies, or -1 for all peers")),
        };
        let never = || Value::from(Time::from(NEVER).to_string());
        match self {
            Self::Expiry if lower == "never" => _ = keys.entry("expire_at").or_insert_with(never),
            _ if UNSET.contains(&lower.as_str()) => {}
            Self::Factor(key) => drop(keys.insert(key.to_owned(), copies()?.into())),
            Self::Copies => {
                for key in [MIN, MAX] {
                    keys.entry(key).or_insert(copies()?.into());
                }
            }
            Self::Mode if lower == "direct" || lower == "recursive" => {
                keys.insert("mode".to_owned(), lower.into());
            }
            Self::Mode => return Ok(false),
            Self::Expiry => {
                let time = parse_time(text).or_else(|| time_after(text));
                let time = time.ok_or_else(|| {
                    invalid("use a date such as 2030-12-31, or a duration such as 90d or 30min; m could mean months")
                })?;
                let time = Value::from(time.to_string());
                let other = keys.insert("expire_at".to_owned(), time.clone());
                if other.is_some_and(|other| other != time && other != never()) {
                    return Err(invalid("remove one of the two expiry times"));
                }
            }
            Self::Origins => {
                let texts = text
                    .split(super::is_separator)
                    .filter(|text| !text.is_empty());
                match texts.map(origin).collect::<Result<Vec<_>, _>>() {
                    // A column "origin" can also name the website that a file came from.
                    Ok(all) if text.starts_with('/') || normalize(heading).ends_with('s') => {
                        keys.insert("origins".to_owned(), all.into());
                    }
                    _ => return Ok(false),
                }
            }
            Self::Metadata => match serde_json::from_str::<Object>(text) {
                Ok(pairs) => add_metadata(keys, text_values(pairs.iter())),
                Err(_) => return Ok(false),
            },
            Self::Placement(RULES_KEY) if !text.contains('=') => return Ok(false),
            Self::Placement(key) => add_metadata(keys, [(key.to_owned(), text.into())]),
        }
        Ok(true)
    }
}

/// Parses a whole number, which spreadsheets can write as `2.0` or `2,00`.
fn parse_whole(text: &str) -> Option<i32> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    whole
        .parse()
        .ok()
        .filter(|_| matches!(fraction, "" | "0" | "00"))
}

fn time_after(duration: &str) -> Option<Time> {
    // People also write months like this.
    if duration.ends_with(['M', 'm']) && !duration.contains('h') {
        return None;
    }
    let units = [(" ", ""), ("days", "d"), ("day", "d"), ("min", "m")].iter();
    let duration = units.fold(duration.to_lowercase(), |text, (from, to)| {
        text.replace(from, to)
    });
    let ms = u64::try_from(parse_go_duration(&duration).ok()?.as_millis()).ok()?;
    (ms > 0).then(|| Timestamp(clock::latest().0.saturating_add(ms)).into())
}

fn add_metadata(keys: &mut Object, pairs: impl IntoIterator<Item = (String, Value)>) {
    let metadata = keys.entry("metadata").or_insert(Value::Null);
    let mut all = metadata.as_object().cloned().unwrap_or_default();
    all.extend(pairs);
    *metadata = all.into();
}

/// Adds a key of an object to the keys of a pin object. Returns whether the key is an option.
pub(super) fn read_key(key: &str, value: &Value, keys: &mut Object) -> Result<bool, String> {
    match (PinOption::of_heading(key), value) {
        (Some(option), Value::String(text)) => option.read(key, text, keys),
        (Some(option), Value::Number(_) | Value::Null)
        | (Some(option @ PinOption::Metadata), Value::Object(_)) => {
            option.read(key, &value.to_string(), keys)
        }
        _ => Ok(false),
    }
}

/// Converts the spellings in a pin object to those of the API. Unknown keys stay, and are an error later.
pub(super) fn respell(json: Vec<u8>) -> Result<Vec<u8>, InvalidLine> {
    // The API reads each unknown mode as recursive.
    let has_other_mode = json.windows(6).any(|w| w == b"Direct" || w == b"DIRECT");
    if !has_other_mode && serde_json::from_slice::<BulkLine>(&json).is_ok() {
        return Ok(json);
    }
    let Ok(object) = serde_json::from_slice::<Object>(&json) else {
        return Ok(json);
    };
    let cid = object
        .get("cid")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let mut keys = Map::new();
    for (key, value) in &object {
        if !read_key(key, value, &mut keys).map_err(|e| InvalidLine::new(cid, e))? {
            let lower = Some(key.to_lowercase())
                .filter(|lower| !object.contains_key(lower) && !keys.contains_key(lower));
            keys.insert(lower.unwrap_or_else(|| key.clone()), value.clone());
        }
    }
    Ok(Value::Object(keys).to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{
        Entry, pin_of_object,
        tests::{A, read_with},
    };

    #[test]
    fn spellings_count_in_tables_and_json() {
        for (heading, text, key, value) in [
            ("Replication Min", "2", "replication_factor_min", json!(2)),
            ("--rmax", "3.0", "replication_factor_max", json!(3)),
            ("Copies", "all", "replication_factor_max", json!(-1)),
            ("Mode", "Direct", "mode", json!("direct")),
            (
                "expiresAt",
                "2030-01-02",
                "expire_at",
                json!("2030-01-02T00:00:00Z"),
            ),
            (
                "on",
                "region=eu",
                "metadata",
                json!({"placement-on": "region=eu"}),
            ),
        ] {
            let read = |file: String| read_with(file.as_bytes(), None).unwrap().concat();
            let table = read(format!("cid,{heading}\n{A},{text}\n"));
            assert!(table.contains(&format!("{key}={value}")), "{table}");
            let object = json!({"CID": A, heading: text});
            assert!(read(object.to_string()).contains(&format!("{key:?}:{value}")));
            let pin = pin_of_object(object.as_object().unwrap());
            assert!(matches!(pin, Some(Ok(Entry::Link(_, keys))) if keys[key] == value));
        }
    }

    #[test]
    fn invalid_option_fails_its_row() {
        for fields in ["two,,", ",,6M", ",,6m", ",01/02/2030,", ",2030-01-01,90d"] {
            let file = format!("cid,copies,expires,expire-in\n{A},{fields}\n{A},,never,90 days");
            let found = read_with(file.as_bytes(), None).unwrap();
            assert!(found[0].starts_with("2 error"), "{found:?}");
            assert!(found[1].contains("expire_at="), "{found:?}");
        }
    }
}
