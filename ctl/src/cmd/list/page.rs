//! Statements of an export about the rest of its list: the number of all rows, and further pages.

use serde_json::{Map, Value};

use super::table::normalize;

/// Normalized keys with the number of all rows.
const TOTAL_KEYS: [&str; 6] = [
    "count",
    "total",
    "totalcount",
    "totalfiles",
    "totalitems",
    "totalresults",
];
/// Normalized keys that are empty, false or absent on the last page.
const NEXT_KEYS: [&str; 12] = [
    "nextpagetoken",
    "nexttoken",
    "nextcontinuationtoken",
    "cursor",
    "nextcursor",
    "lastkey",
    "next",
    "nextpage",
    "hasmore",
    "hasnext",
    "hasnextpage",
    "istruncated",
];
/// Normalized keys of rows in the exports of known services. Programs in Go write no rows as `null`.
const LIST_KEYS: [&str; 8] = [
    "rows", "files", "filelist", "results", "jobs", "value", "items", "contents",
];

/// Object around the rows of an export.
#[derive(Debug, Default)]
pub(in crate::cmd) struct ExportPage {
    /// Key of the rows, or an empty text if the key is unknown.
    pub(in crate::cmd) list: String,
    /// Hashes of the rows.
    pub(in crate::cmd) rows: Vec<u64>,
    /// Number of the rows of all pages, or 0 if it is unknown.
    pub(in crate::cmd) total: u64,
    /// Whether the page refers to a further one.
    pub(in crate::cmd) has_next: bool,
}

impl ExportPage {
    /// Reads an object whose rows were removed. Returns `None` if the object is not a page.
    pub(super) fn new(object: &Map<String, Value>, rows: Vec<u64>) -> Option<Self> {
        let mut page = Self {
            rows,
            ..Self::default()
        };
        page.read(object);
        // Some services count only the rows of the page.
        if page.total <= page.rows.len() as u64 {
            page.total = 0;
        }
        (!page.rows.is_empty() || !page.list.is_empty()).then_some(page)
    }

    /// Reads an object and those within it. The JSON parser limits the depth.
    fn read(&mut self, object: &Map<String, Value>) {
        for (key, value) in object {
            let key = normalize(key);
            if TOTAL_KEYS.contains(&key.as_str()) {
                // Some programs write whole numbers as texts, or with a point.
                let text = value.to_string();
                let total = text.trim_matches('"').trim_end_matches(".0").parse().ok();
                self.total = self.total.max(total.unwrap_or_default());
            }
            let is_unset = value.is_null() || value == "" || value == false || value == 0;
            self.has_next |= !is_unset && NEXT_KEYS.contains(&key.as_str());
            match value {
                Value::Object(inner) => self.read(inner),
                Value::Array(_) | Value::Null if LIST_KEYS.contains(&key.as_str()) => {
                    self.list = key;
                }
                _ => {}
            }
        }
    }
}
