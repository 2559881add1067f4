//! Request to the IPFS API with its arguments and options.
//!
//! [`Command`] describes the arguments and options of a command. A request with any other option is
//! rejected, because its result could look right without the option.

use std::time::Duration;

use http::{HeaderMap, header};
use ipfs_cluster_protocol::api::{
    link::path_with_blank_end, query::Query, time::parse_go_duration,
};

use super::Run;
use crate::{add::UploadParts, error::ApiError, filters::RequestBody, request::path_of_link};

/// Maximum number of arguments.
const ARGUMENTS_MAX: usize = 64 * 1024;
/// Maximum size of the arguments in a body in bytes.
pub(crate) const ARGUMENTS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Syntax and handler of a command.
pub(crate) struct Command {
    pub(super) arguments: Arguments,
    pub(super) options: &'static [CommandOption],
    pub(super) run: Run,
}

/// Arguments of a command.
pub(super) enum Arguments {
    None,
    /// Names of a fixed number of arguments. At least `required` of them are present.
    Fixed {
        names: &'static [&'static str],
        required: usize,
        /// Whether the body can contain a missing argument.
        in_body: bool,
    },
    /// One or more arguments. The body can contain further ones, one per line.
    Several(&'static str),
    /// Any number of arguments.
    Any,
    /// The body contains files.
    Files,
}

/// Option of a command.
pub(super) struct CommandOption {
    /// Long name and short name. The second one may be empty.
    names: [&'static str; 2],
    value: OptionValue,
}

#[derive(Clone, Copy)]
enum OptionValue {
    /// Boolean with its default.
    Flag(bool),
    Number,
    Text,
    /// Only the client uses the option.
    Client,
    /// The option is not supported for this reason. A flag may be false.
    Refused(&'static str),
}

const fn option(names: [&'static str; 2], value: OptionValue) -> CommandOption {
    CommandOption { names, value }
}

pub(super) const fn flag(name: &'static str, short: &'static str) -> CommandOption {
    option([name, short], OptionValue::Flag(false))
}

/// Boolean that is true by default.
pub(super) const fn enabled(name: &'static str, short: &'static str) -> CommandOption {
    option([name, short], OptionValue::Flag(true))
}

pub(super) const fn number(name: &'static str, short: &'static str) -> CommandOption {
    option([name, short], OptionValue::Number)
}

pub(super) const fn text(name: &'static str, short: &'static str) -> CommandOption {
    option([name, short], OptionValue::Text)
}

pub(super) const fn client(name: &'static str, short: &'static str) -> CommandOption {
    option([name, short], OptionValue::Client)
}

pub(super) const fn refused(
    name: &'static str,
    short: &'static str,
    why: &'static str,
) -> CommandOption {
    option([name, short], OptionValue::Refused(why))
}

/// Options of all commands.
const COMMON_OPTIONS: &[CommandOption] = &[
    client("api", ""),
    client("api-auth", ""),
    text("cid-base", ""),
    client("config", "c"),
    client("config-file", ""),
    client("debug", "D"),
    text("encoding", "enc"),
    client("help", "h"),
    client("local", "L"),
    flag("offline", ""),
    client("repo-dir", ""),
    enabled("stream-channels", ""),
    text("timeout", ""),
    flag("upgrade-cidv0-in-output", ""),
];

/// Parameters that the JavaScript client of Kubo adds to its requests. Kubo ignores them.
const CLIENT_PARAMETERS: &[&str] = &[
    "block-write-concurrency",
    "file-import-concurrency",
    "headers",
    "local-resolve",
    "metadata",
    "path",
    "paths",
    "peer-id",
    "preload",
    "search-params",
    "shard-split-threshold",
    "stream",
    "version",
];

impl CommandOption {
    fn has_name(&self, name: &str) -> bool {
        self.names.contains(&name) && !name.is_empty()
    }

    /// Checks a value. Returns its canonical form, or `None` if it has no effect.
    fn parse(&self, value: &str) -> Result<Option<String>, ApiError> {
        let name = self.names[0];
        let invalid = |kind: &str| {
            ApiError::bad_request(format_args!(
                "could not convert value {value:?} to type {kind:?} (for option \"-{name}\")"
            ))
        };
        Ok(match self.value {
            OptionValue::Flag(_) => {
                let flag = parse_flag(value).ok_or_else(|| invalid("bool"))?;
                Some(flag.to_string())
            }
            OptionValue::Number => {
                let number = parse_number(value).ok_or_else(|| invalid("int64"))?;
                Some(number.to_string())
            }
            OptionValue::Text => Some(value.to_owned()),
            OptionValue::Client => None,
            OptionValue::Refused(_) if parse_flag(value) == Some(false) => None,
            OptionValue::Refused(why) => {
                let text = format!("option {name:?} is not supported: {why}");
                return Err(ApiError::bad_request(text));
            }
        })
    }
}

/// Parses a query. Rejects pairs that [`Query::parse`] would ignore.
pub(crate) fn parse_query(text: &str) -> Result<Query, ApiError> {
    let query = Query::parse(text);
    let pairs = text.split('&').filter(|pair| !pair.is_empty());
    match query.pairs().count() == pairs.count() {
        true => Ok(query),
        false => Err(ApiError::bad_request(
            "an argument or option is not UTF-8, or has an invalid escape",
        )),
    }
}

/// Parses a boolean like Kubo. An option without a value is set.
pub(crate) fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "" | "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

/// Parses an integer with the prefixes of Go for hexadecimal, octal and binary numbers.
fn parse_number(text: &str) -> Option<i64> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let (radix, digits) = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)]
        .iter()
        .find_map(|(prefix, radix)| Some((*radix, lower.strip_prefix(prefix)?)))
        .filter(|(_, digits)| !digits.is_empty())
        .unwrap_or((10, &lower));
    // The digits have no sign of their own.
    let is_valid = digits.starts_with(|c: char| c.is_ascii_alphanumeric());
    let number = i64::from_str_radix(&format!("{sign}{digits}"), radix);
    number.ok().filter(|_| is_valid)
}

impl Command {
    /// Parses the query of a request. Options with these further names or prefixes are kept as they
    /// are.
    fn parse_query(
        &self,
        command: &str,
        query: &Query,
        further: &[&str],
    ) -> Result<ParsedQuery, ApiError> {
        let (mut arguments, mut options) = (Vec::new(), Query::default());
        for (key, value) in query.pairs() {
            let find = |options: &'static [CommandOption]| {
                options.iter().find(|option| option.has_name(key))
            };
            let is_further = further.iter().any(|name| is_named(key, name));
            let common = || find(COMMON_OPTIONS).filter(|_| !is_further);
            let (name, value) = match find(self.options).or_else(common) {
                _ if key == "arg" => {
                    arguments.push(value.to_owned());
                    continue;
                }
                Some(option) => match option.parse(value)? {
                    Some(value) => (option.names[0], value),
                    None => continue,
                },
                None if is_further => (key, value.to_owned()),
                None if CLIENT_PARAMETERS.contains(&key) => continue,
                // Newer clients send the defaults of options that this table lacks.
                None if !value.is_empty() && parse_flag(value) == Some(false) => continue,
                None => {
                    let command = command.replace('/', " ");
                    return Err(ApiError::bad_request(format_args!(
                        "option {key:?} of \"ipfs {command}\" is unknown or not supported; remove it"
                    )));
                }
            };
            if options.pairs().any(|(k, v)| k == name && v != value) {
                let text = format!("option {name:?} has more than one value");
                return Err(ApiError::bad_request(text));
            }
            options.set(name, value);
        }
        for option in self.options.iter().chain(COMMON_OPTIONS) {
            let name = option.names[0];
            if let OptionValue::Flag(true) = option.value
                && options.pairs().all(|(key, _)| key != name)
            {
                options.push(name, true);
            }
        }
        Ok(ParsedQuery { arguments, options })
    }

    /// Returns whether a request may have this argument or option.
    pub(super) fn accepts(&self, key: &str, value: &str) -> bool {
        let mut pair = Query::default();
        pair.push(key, value);
        self.parse_query("", &pair, &[]).is_ok()
    }

    /// Checks that all required arguments are present.
    pub(crate) fn require_arguments(&self, arguments: &[String]) -> Result<(), ApiError> {
        let names = match &self.arguments {
            Arguments::Fixed {
                names, required, ..
            } => &names[..*required],
            Arguments::Several(name) => std::slice::from_ref(name),
            Arguments::None | Arguments::Any | Arguments::Files => &[],
        };
        let present = arguments.iter().take_while(|a| !a.is_empty()).count();
        match names.get(present) {
            Some(missing) => Err(ApiError::bad_request(format_args!(
                "argument {missing:?} is required"
            ))),
            None => Ok(()),
        }
    }

    /// Rejects further arguments, because the client would not notice that they have no effect.
    fn limit_arguments(&self, arguments: &[String]) -> Result<(), ApiError> {
        let (max, got) = match &self.arguments {
            Arguments::None | Arguments::Files => (0, arguments.len()),
            Arguments::Fixed { names, .. } => (names.len(), arguments.len()),
            Arguments::Several(_) | Arguments::Any if arguments.len() > ARGUMENTS_MAX => {
                return Err(ApiError::bad_request(format_args!(
                    "more than {ARGUMENTS_MAX} arguments; send fewer at once"
                )));
            }
            Arguments::Several(_) | Arguments::Any => return Ok(()),
        };
        if got > max {
            let text = format!("expected {max} argument(s), got {got}");
            return Err(ApiError::bad_request(text));
        }
        Ok(())
    }

    fn reads_body_arguments(&self, arguments: &[String]) -> bool {
        match &self.arguments {
            Arguments::Several(_) => true,
            Arguments::Fixed { names, in_body, .. } => *in_body && arguments.len() < names.len(),
            Arguments::None | Arguments::Any | Arguments::Files => false,
        }
    }
}

/// Returns whether a key has a name, or a prefix that ends in `-`.
fn is_named(key: &str, name: &str) -> bool {
    key == name || (name.ends_with('-') && key.starts_with(name))
}

struct ParsedQuery {
    arguments: Vec<String>,
    options: Query,
}

/// Parsed request.
pub(crate) struct IpfsRequest {
    pub(crate) arguments: Vec<String>,
    /// Options with their long names. Flags are `true` or `false`.
    pub(crate) options: Query,
    pub(crate) headers: HeaderMap,
    pub(crate) body: RequestBody,
}

impl IpfsRequest {
    /// Parses a request, including the arguments in the body. `further` contains the names or
    /// prefixes of options that only the cluster has. The number of arguments can be too small.
    pub(crate) async fn parse(
        name: &str,
        command: &Command,
        query: &Query,
        further: &[&str],
        headers: HeaderMap,
        body: RequestBody,
    ) -> Result<Self, ApiError> {
        let mut request =
            Self::parse_with_links(name, command, query, further, headers, body).await?;
        let links = match name {
            "files/cp" | "files/stat" => 1,
            _ if name.starts_with("files/") || name.starts_with("key/") => 0,
            _ => request.arguments.len(),
        };
        for argument in request.arguments.iter_mut().take(links) {
            if let Some(path) = path_of_link(argument) {
                *argument = path;
            }
        }
        Ok(request)
    }

    /// Like [`Self::parse`], but does not convert links to paths.
    pub(super) async fn parse_with_links(
        name: &str,
        command: &Command,
        query: &Query,
        further: &[&str],
        headers: HeaderMap,
        body: RequestBody,
    ) -> Result<Self, ApiError> {
        let ParsedQuery {
            mut arguments,
            options,
        } = command.parse_query(name, query, further)?;
        let content_type = headers.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        let is_form = content_type.is_some_and(|t| t.starts_with("multipart/form-data"));
        let body = if is_form && command.reads_body_arguments(&arguments) {
            let parts = UploadParts::open(&headers, body);
            let parts = parts.map_err(ApiError::bad_request)?;
            let lines = parts.read_text(ARGUMENTS_BYTES_MAX).await?;
            arguments.extend(parse_lines(&lines)?);
            RequestBody::default()
        } else {
            body
        };
        command.limit_arguments(&arguments)?;
        let request = Self {
            arguments,
            options,
            headers,
            body,
        };
        request.check_encoding()?;
        Ok(request)
    }

    fn check_encoding(&self) -> Result<(), ApiError> {
        match self.text("encoding") {
            "" | "json" => Ok(()),
            other => Err(ApiError::bad_request(format_args!(
                "encoding {other:?} is not supported; use \"json\""
            ))),
        }
    }

    /// Returns an argument, or an empty text.
    pub(crate) fn argument(&self, index: usize) -> &str {
        self.arguments.get(index).map_or("", String::as_str)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.options.get(name) == "true"
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.options.get(name)
    }

    pub(crate) fn number(&self, name: &str) -> Option<i64> {
        self.options.get(name).parse().ok()
    }

    /// Returns the maximum duration of the request.
    pub(crate) fn timeout(&self) -> Result<Option<Duration>, ApiError> {
        match self.text("timeout") {
            "" => Ok(None),
            text => parse_go_duration(text)
                .map(Some)
                .map_err(|e| ApiError::bad_request(format_args!("invalid timeout: {e}"))),
        }
    }
}

/// Parses arguments, one per line.
fn parse_lines(text: &[u8]) -> Result<Vec<String>, ApiError> {
    let text = std::str::from_utf8(text).map_err(|_| {
        ApiError::bad_request("arguments in the request body are not UTF-8; convert the file")
    })?;
    Ok(argument_lines(text).map(str::to_owned).collect())
}

/// Returns the arguments in the text of a body.
pub(crate) fn argument_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines();
    let lines = lines.map(|line| path_with_blank_end(line).unwrap_or(line.trim()));
    lines.filter(|line| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipfs_commands::by_name;

    fn parse(name: &str, query: &str) -> Result<ParsedQuery, String> {
        let command = by_name(name).unwrap().node.unwrap();
        let parsed = command.parse_query(name, &Query::parse(query), &["meta-"]);
        let parsed = parsed.and_then(|parsed| {
            command.limit_arguments(&parsed.arguments)?;
            command.require_arguments(&parsed.arguments)?;
            Ok(parsed)
        });
        parsed.map_err(|e| e.to_string())
    }

    #[test]
    fn options_are_known_by_both_names_and_have_defaults() {
        let get = |query: &str, name: &str| {
            let parsed = parse("pin/add", &format!("arg=x&{query}")).unwrap();
            parsed.options.get(name).to_owned()
        };
        assert_eq!(get("", "recursive"), "true");
        assert_eq!(get("r=false", "recursive"), "false");
        assert_eq!(get("recursive=0&r=F", "recursive"), "false");
        assert_eq!(get("progress", "progress"), "true");
        assert_eq!(get("n=a+b", "name"), "a b");
        assert_eq!(get("meta-a=b", "meta-a"), "b");
    }

    #[test]
    fn invalid_or_unknown_options_are_rejected() {
        for (command, query, message) in [
            (
                "pin/add",
                "arg=x&recursve=true",
                r#"option "recursve" of "ipfs pin add" is unknown or not supported; remove it"#,
            ),
            (
                "pin/add",
                "arg=x&r=maybe",
                r#"could not convert value "maybe" to type "bool" (for option "-recursive")"#,
            ),
            (
                "cat",
                "arg=x&offset=a",
                r#"could not convert value "a" to type "int64" (for option "-offset")"#,
            ),
            (
                "pin/add",
                "arg=x&r=true&recursive=false",
                r#"option "recursive" has more than one value"#,
            ),
            ("pin/add", "", r#"argument "ipfs-path" is required"#),
            ("pin/update", "arg=a", r#"argument "to-path" is required"#),
            ("get", "arg=a&arg=b", "expected 1 argument(s), got 2"),
        ] {
            assert_eq!(parse(command, query).err().as_deref(), Some(message));
        }
        let refused = parse("add", "nocopy=false").unwrap();
        assert_eq!(refused.options.get("nocopy"), "");
        assert!(parse("add", "nocopy=true").is_err());
        // The JavaScript client adds such parameters, and newer clients send defaults.
        parse("pin/add", "arg=x&stream=true&new=false").unwrap();
    }

    #[test]
    fn no_argument_is_dropped() {
        assert!(parse_query("arg=a&arg=%C3%A9&r=&&").is_ok());
        for text in ["arg=a&arg=%E9", "arg=%zz", "arg=a;b"] {
            assert!(parse_query(text).is_err(), "{text}");
        }
    }

    #[test]
    fn numbers_parse_like_go() {
        for (text, number) in [
            ("10", Some(10)),
            ("-1", Some(-1)),
            ("0", Some(0)),
            ("0755", Some(0o755)),
            ("0x1F", Some(31)),
            ("", None),
            ("--1", None),
            ("0x-1", None),
            ("1e3", None),
        ] {
            assert_eq!(parse_number(text), number, "{text}");
        }
    }

    #[test]
    fn lines_are_arguments() {
        for text in ["a\nb c", "a\r\nb c\r\n", "a\n\n b c \n\n"] {
            let parsed = parse_lines(text.as_bytes()).unwrap();
            assert_eq!(parsed, ["a", "b c"], "{text:?}");
        }
        assert!(parse_lines(b"\x80a").is_err());
    }
}
