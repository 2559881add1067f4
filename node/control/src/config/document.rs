//! JSON of `service.json` with the values of the environment variables.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::api::input::{clean_value, decode_file};
use serde_json::{Map, Value};

use super::{
    error::ConfigError,
    go_keys,
    sections::{Key, SECTIONS, Section, SectionInfo},
    values::ConfigValue,
    variables,
};

/// Environment variables by name.
pub type EnvVars = BTreeMap<String, String>;

/// Maximum length of a value in an error, in characters.
const SHOWN_VALUE_CHARS: usize = 100;

/// Content of the file, and which of its values came from the environment.
#[derive(Debug, Clone, Default)]
pub(super) struct Document {
    root: Map<String, Value>,
    /// Environment variables by the path of their key.
    variables: BTreeMap<String, String>,
}

impl Document {
    /// Parses the content of the file `path`.
    pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<Self, ConfigError> {
        let why = match serde_json::from_slice(&decode_file(bytes)) {
            Ok(Value::Object(root)) => {
                return Ok(Self {
                    root,
                    variables: BTreeMap::new(),
                });
            }
            Ok(_) => "not a JSON object".to_owned(),
            Err(e) => e.to_string(),
        };
        Err(ConfigError::Json {
            path: PathBuf::from(path),
            why,
        })
    }

    pub(super) fn into_json(self) -> Value {
        Value::Object(self.root)
    }

    /// Returns the value at a path of names. `null` and empty strings count as missing.
    pub(super) fn get(&self, path: &str) -> Option<&Value> {
        let mut names = names(path);
        let first = self.root.get(names.next()?)?;
        let value = names.try_fold(first, |value, name| value.get(name))?;
        Some(value).filter(|value| !value.is_null() && value.as_str() != Some(""))
    }

    /// Sets the value at a path of names. Creates missing objects.
    pub(super) fn set(&mut self, path: &str, value: Value) {
        let mut names = names(path).peekable();
        let mut map = &mut self.root;
        while let Some(name) = names.next() {
            if names.peek().is_none() {
                map.insert(name.to_owned(), value);
                return;
            }
            let inner = map.entry(name).or_insert_with(|| Value::Object(Map::new()));
            if inner.is_null() {
                *inner = Value::Object(Map::new());
            }
            // Reading the section reports a value that is not an object.
            let Value::Object(inner) = inner else { return };
            map = inner;
        }
    }

    /// Replaces the values of all keys that have an environment variable.
    pub(super) fn apply_variables(&mut self, vars: &EnvVars) {
        for section in SECTIONS {
            if section.optional && self.get(section.path).is_none() {
                continue;
            }
            for key in section.keys {
                let variable = section.variable(key);
                let Some(text) = vars.get(&variable) else {
                    continue;
                };
                if variables::is_ignored(key, text) {
                    continue;
                }
                let text = clean_value(text);
                // Reading the key reports a text without a JSON value.
                let value = (key.json_from_text)(text).unwrap_or_else(|| text.into());
                let path = format!("{}.{}", section.path, key.name);
                self.set(&path, value);
                self.variables.insert(path, variable);
            }
        }
    }

    /// Reads a section. Missing keys have their defaults. Returns `None` if an optional section is
    /// missing.
    pub(super) fn section<S: Section>(
        &self,
        path: &'static str,
        dir: &Path,
    ) -> Result<Option<S>, ConfigError> {
        let info = SECTIONS
            .iter()
            .find(|section| section.path == path)
            .expect("callers use the paths of the table");
        match self.get(path) {
            None if info.optional => return Ok(None),
            None | Some(Value::Object(_)) => {}
            Some(_) => {
                return Err(ConfigError::Section {
                    section: path,
                    problem: "invalid value; use an object",
                });
            }
        }
        let reader = SectionReader {
            document: self,
            info,
            dir,
        };
        S::read(&reader).map(Some)
    }

    /// Creates an error about a key.
    pub(super) fn invalid(&self, path: &str, instead: impl Into<String>) -> ConfigError {
        let is_secret = SECTIONS.iter().any(|section| {
            let mut secrets = section.keys.iter().filter(|key| key.is_secret);
            secrets.any(|key| format!("{}.{}", section.path, key.name) == path)
        });
        let problem = match self.get(path) {
            None => "missing value".to_owned(),
            Some(_) if is_secret => "invalid value".to_owned(),
            Some(value) => {
                let text = value.to_string();
                let end = text.char_indices().nth(SHOWN_VALUE_CHARS);
                match end.and_then(|(end, _)| text.get(..end)) {
                    Some(start) => format!("invalid value {start}…"),
                    None => format!("invalid value {text}"),
                }
            }
        };
        ConfigError::Value {
            key: match self.variables.get(path) {
                Some(variable) => format!("{path} (set by {variable})"),
                None => path.to_owned(),
            },
            problem,
            instead: instead.into(),
        }
    }

    /// Returns the paths of all unknown keys, and those of the keys without effect by reason.
    pub(super) fn unused_keys(&self) -> (Vec<String>, BTreeMap<&'static str, Vec<String>>) {
        let (mut unknown, mut without_effect) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        // The depth is bounded by the paths of the known sections.
        let mut open = vec![(String::new(), &self.root)];
        while let Some((section, map)) = open.pop() {
            for (name, value) in map {
                let path = match section.as_str() {
                    "" => name.clone(),
                    section => format!("{section}.{name}"),
                };
                if leads_to_section(&path) {
                    open.extend(value.as_object().map(|inner| (path, inner)));
                } else if let Some(reason) = go_keys::reason_without_effect(&path) {
                    without_effect.entry(reason).or_default().push(path);
                } else if !is_key(&section, name) && path != go_keys::INIT_PEERSET {
                    unknown.push(path);
                }
            }
        }
        (unknown, without_effect)
    }
}

/// Splits a path into names. Only names that start with a capital letter, as in Kubo, contain dots.
fn names(path: &str) -> impl Iterator<Item = &str> {
    let start = path.find(|c: char| c.is_ascii_uppercase());
    let (sections, key) = path.split_at(start.unwrap_or(path.len()));
    let names = sections.split('.').chain([key]);
    names.filter(|name| !name.is_empty())
}

fn is_key(section: &str, name: &str) -> bool {
    let mut sections = SECTIONS.iter().filter(|info| info.path == section);
    sections.any(|info| info.keys.iter().any(|key| key.name == name))
}

/// Returns whether a section has this path or is below.
fn leads_to_section(path: &str) -> bool {
    SECTIONS.iter().any(|section| {
        let rest = section.path.strip_prefix(path);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

/// Returns the values of one section.
#[derive(Debug)]
pub(super) struct SectionReader<'a> {
    document: &'a Document,
    info: &'static SectionInfo,
    /// Directory that relative paths refer to.
    dir: &'a Path,
}

impl SectionReader<'_> {
    fn key(&self, name: &str) -> &'static Key {
        let mut keys = self.info.keys.iter();
        keys.find(|key| key.name == name)
            .expect("sections read their own keys")
    }

    fn path(&self, name: &str) -> String {
        format!("{}.{name}", self.info.path)
    }

    /// Returns the value of a key, or its default.
    pub(super) fn get<T: ConfigValue>(&self, name: &str) -> Result<T, ConfigError> {
        let value = self.document.get(&self.path(name)).cloned();
        let value = value.unwrap_or_else(|| self.info.default_value(self.key(name)));
        // People also write numbers and lists as strings, as in a variable.
        let from_text = || T::json_from_text(clean_value(value.as_str()?));
        T::from_json(&value, self.dir)
            .or_else(|| T::from_json(&from_text()?, self.dir))
            .ok_or_else(|| self.invalid(name, format!("use {}", T::accepted())))
    }

    /// Converts the result of a check to an error about the key.
    pub(super) fn check(
        &self,
        name: &str,
        result: Result<(), &'static str>,
    ) -> Result<(), ConfigError> {
        result.map_err(|instead| self.invalid(name, instead))
    }

    fn invalid(&self, name: &str, instead: impl Into<String>) -> ConfigError {
        self.document.invalid(&self.path(name), instead)
    }
}
