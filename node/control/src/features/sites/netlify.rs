//! Reads a line of `_redirects` as Netlify does: `FROM [KEY=VALUE…] TO [STATUS[!]] [CONDITION=VALUE…]`.
//!
//! Netlify deploys a site despite lines that it skips, so such a line only gets a warning. So does one that a static server
//! cannot follow. An invalid status or encoding is an error.

use std::collections::BTreeMap;

use http::StatusCode;
use ipfs_cluster_protocol::api::{
    error::truncate_for_error, link::unescape_path, query::escape_component,
};

use super::{
    pattern::{PLACEHOLDERS_MAX, Pattern, Values, Visit, split_extension, split_url},
    redirects::{Rule, STATUSES, is_proxy, is_target},
    rule_file::check_encoding,
};

/// Maximum number of conditions on the query in a rule.
const PARAMETERS_MAX: usize = 16;

/// Conditions of a rule, apart from the path.
#[derive(Debug, Clone, Default)]
pub(super) struct Conditions {
    /// Required parameters, each with its escaped value or with a colon and the name of a placeholder.
    pub(super) query: Vec<(String, String)>,
    /// The visitor prefers one of these languages, or a regional form of it. Empty for any language.
    pub(super) languages: Vec<String>,
    /// Whether only visitors with a role may see the path.
    pub(super) needs_role: bool,
}

impl Conditions {
    /// Returns `None` unless a request has the language and the parameters. Adds the values of their placeholders.
    pub(super) fn check<'a>(
        &'a self,
        visit: Visit<'_>,
        query: impl Fn() -> &'a BTreeMap<String, String>,
        values: &mut Values<'a>,
    ) -> Option<()> {
        let preferred = [visit.language, visit.language.split('-').next()?];
        let is_preferred = |language: &String| {
            preferred
                .iter()
                .any(|own| own.eq_ignore_ascii_case(language))
        };
        (self.languages.is_empty() || self.languages.iter().any(is_preferred)).then_some(())?;
        for (key, wanted) in &self.query {
            let value = query().get(key)?;
            match wanted.strip_prefix(':') {
                Some(name) => values.0.push((name, value)),
                None => (wanted == value).then_some(())?,
            }
        }
        Some(())
    }
}

/// Parses the fields of a line. Returns `None` and sets a warning if the rule has no effect.
pub(super) fn parse(fields: &[&str], warning: &mut Option<String>) -> Result<Option<Rule>, String> {
    fields.iter().try_for_each(|field| check_encoding(field))?;
    let [from, rest @ ..] = fields else {
        return Ok(None);
    };
    let is_number = |field: &&str| field.starts_with(|c: char| c.is_ascii_digit());
    let (query, to, options) = match rest.iter().position(|field| is_target(field)) {
        Some(at) if !rest.first().is_some_and(is_number) => {
            (&rest[..at], Some(rest[at]), &rest[at + 1..])
        }
        _ if rest.first().is_some_and(is_number) => (&[][..], None, rest),
        _ => (rest, None, &[][..]),
    };
    let status = options.first().unwrap_or(&"301");
    let (status, is_forced) = (parse_status(status)?, status.ends_with('!'));
    let from = match from.starts_with('/') || split_url(from).is_some() {
        true => (*from).to_owned(),
        false => format!("/{from}"),
    };
    let mut read = || {
        let to = match (to, from.strip_suffix("/*")) {
            (Some(to), _) => to.to_owned(),
            (None, Some(directory)) if status.is_success() => format!(
                "{}/:splat",
                split_url(directory).map_or(directory, |url| url.1)
            ),
            (None, _) if query.is_empty() => {
                return Err("the target is missing; use FROM TO [STATUS]".to_owned());
            }
            (None, _) => return Err("TO must start with a slash or with https://".to_owned()),
        };
        let conditions = parse_conditions(query, options.get(1..).unwrap_or_default(), warning)?;
        check_source(&from)?;
        if conditions.needs_role {
            *warning = Some("no visitor has a role, so the site hides these paths; their content is still public by its CID".into());
        } else if is_proxy(status, &to) {
            return Err(
                "a proxy to another host is not supported; redirect with status 302".to_owned(),
            );
        } else if to.starts_with("/.netlify/") {
            return Err("functions of Netlify are not supported".to_owned());
        } else if let Err(cause) = check_placeholders(&from, &conditions, &to) {
            *warning = Some(cause);
        }
        let from = Pattern::parse_for_names(&from)?;
        Ok(Rule {
            from,
            to,
            status,
            is_forced,
            conditions,
        })
    };
    let rule = read();
    Ok(rule
        .map_err(|cause| *warning = Some(format!("the rule has no effect: {cause}")))
        .ok())
}

/// Netlify ignores the text after the digits.
fn parse_status(text: &str) -> Result<StatusCode, String> {
    let digits = text
        .split(|c: char| !c.is_ascii_digit())
        .next()
        .unwrap_or_default();
    let is_usable = |status: &StatusCode| {
        let is_error = status.as_u16() >= 400 && status.canonical_reason().is_some();
        STATUSES.contains(&status.as_u16()) || is_error && *status != StatusCode::IM_A_TEAPOT
    };
    digits.parse().ok().filter(is_usable).ok_or_else(|| {
        let text = truncate_for_error(text);
        format!("unsupported status {text}; use 200, 301, 302, 303, 307, 308 or an error such as 404, and write a space in a path as %20")
    })
}

/// Parses the fields before the target, and those after the status.
fn parse_conditions(
    query: &[&str],
    others: &[&str],
    warning: &mut Option<String>,
) -> Result<Conditions, String> {
    let mut conditions = Conditions::default();
    if query.len() > PARAMETERS_MAX {
        return Err(format!("a rule has at most {PARAMETERS_MAX} parameters"));
    }
    for field in query {
        let Some((key, value)) = field.trim_start_matches('?').split_once('=') else {
            *warning = Some(format!(
                "{} is ignored; write a space in a path as %20",
                truncate_for_error(field)
            ));
            continue;
        };
        let literal = (!value.starts_with(':')).then(|| escape_component(&unescape_path(value)));
        conditions.query.push((
            unescape_path(key),
            literal.unwrap_or_else(|| value.to_owned()),
        ));
    }
    let mut unknown = None;
    for (key, value) in others.iter().filter_map(|field| field.split_once('=')) {
        match &*key.to_ascii_lowercase() {
            "language" => {
                conditions.languages = value
                    .split(',')
                    .filter(|name| !name.is_empty())
                    .map(str::to_owned)
                    .collect()
            }
            "role" => conditions.needs_role = true,
            "sign" | "signed" => {}
            _ => unknown = Some(truncate_for_error(&format!("{key}={value}"))),
        }
    }
    match unknown.filter(|_| !conditions.needs_role) {
        Some(condition) => Err(format!("the condition {condition} is not supported")),
        None => Ok(conditions),
    }
}

/// Fails for a source that no request matches.
fn check_source(from: &str) -> Result<(), &'static str> {
    let path = split_url(from).map_or(from, |(_, path)| path);
    if path.contains('?') {
        Err("FROM cannot have a query; use FROM KEY=VALUE TO")
    } else if path.contains('#') {
        Err("browsers do not send a fragment")
    } else if path
        .split('/')
        .any(|name| name.strip_suffix('*').unwrap_or(name).contains('*'))
    {
        Err("as on Netlify, an asterisk works only at the end of a name, such as in /a/*/b or /a*")
    } else {
        Ok(())
    }
}

/// Fails for a target that sends visitors to the name of a placeholder instead of its value.
fn check_placeholders(from: &str, conditions: &Conditions, to: &str) -> Result<(), String> {
    if from.ends_with('*') && to.ends_with("/*") {
        return Err("write :splat instead of the asterisk in TO".into());
    }
    let (host, path) = split_url(from).unwrap_or(("", from));
    let parameters = conditions.query.iter().map(|(_, value)| value.as_str());
    let keys = parameters
        .chain(host.split('.'))
        .chain(path.split('/'))
        .filter_map(|name| name.strip_prefix(':'))
        .map(|key| split_extension(key).map_or(key, |(name, _)| name));
    let keys = Vec::from_iter(keys.take(PLACEHOLDERS_MAX));
    let is_known = |used: &str| {
        keys.iter()
            .chain(&["splat"])
            .any(|key| used.starts_with(key))
    };
    match to
        .split("/:")
        .skip(1)
        .find(|used| !keys.is_empty() && !is_known(used))
    {
        Some(used) => Err(format!(
            "FROM has no placeholder :{}; a placeholder is a whole name between slashes, or its part before an extension",
            truncate_for_error(used.split('/').next().unwrap_or_default())
        )),
        None => Ok(()),
    }
}
