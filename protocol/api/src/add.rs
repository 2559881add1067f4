//! Parameters and response lines of `POST /add`.
//!
//! [`ImportTuning`] contains the options of `ipfs add` that Go IPFS Cluster does not have. Their
//! names are those of Kubo.

mod profile;

use std::str::FromStr;

use ipfs_cluster_content::{
    hash::HashFunction,
    options::{CidOptions, ImportOptions, Layout, OptionsError},
    unixfs::{Attributes, Mtime},
};
use ipfs_cluster_core::{
    id::{Cid, PeerId},
    pin::PinMode,
    time::Timestamp,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::profile::CidProfile;
use self::profile::V1_2025_CHUNKER;
use super::{
    json,
    pin::{PinOptions, PinOptionsError},
    query::{Query, QueryError},
};

#[doc(hidden)]
#[allow(deprecated, reason = "programs for version 0.1.0 use these names")]
pub use super::former_names::{Tuning, mode, stated};

/// Format of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum AddFormat {
    /// Files and directories.
    #[default]
    UnixFs,
    /// CAR archive of blocks.
    Car,
}

/// Layout of the DAG of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum AddLayout {
    /// All leaves have the same depth.
    #[default]
    Balanced,
    /// The start of the file is near the root.
    Trickle,
}

/// Parameters of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddParams {
    /// Options of the pin.
    pub options: PinOptions,
    /// Layout of the DAG of a file.
    pub layout: AddLayout,
    /// Chunker: `size-N`, `rabin`, `rabin-MIN-AVG-MAX` or `buzhash`.
    pub chunker: String,
    /// Name of the hash function.
    pub hash: String,
    /// Format of the upload.
    pub format: AddFormat,
    /// Version of the CIDs. The import checks the value.
    pub cid_version: i32,
    /// Whether the leaves of files are raw blocks.
    pub raw_leaves: bool,
    /// Whether only the contacted peer receives the blocks.
    pub local: bool,
    /// Accepted for compatibility, without effect.
    pub recursive: bool,
    /// Accepted for compatibility, without effect.
    pub hidden: bool,
    /// Whether a new directory contains all files.
    #[serde(rename = "wrap")]
    pub wrap_with_directory: bool,
    /// Former name of `wrap_with_directory`.
    #[doc(hidden)]
    #[deprecated(note = "use wrap_with_directory")]
    #[serde(skip)]
    pub wrap: bool,
    /// Whether the blocks are distributed over several pins.
    pub shard: bool,
    /// Whether the response reports the number of bytes read.
    pub progress: bool,
    /// Whether the response is a stream of lines instead of an array.
    pub stream_channels: bool,
    /// Whether blocks refer to files instead of containing their data. Not supported.
    pub nocopy: bool,
    /// Whether the blocks are stored without a pin.
    pub no_pin: bool,
    /// Options of `ipfs add` that Go IPFS Cluster does not have.
    pub tuning: ImportTuning,
}

#[allow(deprecated, reason = "programs for version 0.1.0 set `wrap`")]
impl Default for AddParams {
    fn default() -> Self {
        Self {
            options: PinOptions::default(),
            layout: AddLayout::Balanced,
            chunker: "size-262144".to_owned(),
            hash: "sha2-256".to_owned(),
            format: AddFormat::UnixFs,
            cid_version: 0,
            raw_leaves: false,
            local: false,
            recursive: false,
            hidden: false,
            wrap_with_directory: false,
            wrap: false,
            shard: false,
            progress: false,
            stream_channels: true,
            nocopy: false,
            no_pin: false,
            tuning: ImportTuning::default(),
        }
    }
}

#[allow(deprecated, reason = "programs for version 0.1.0 set `wrap`")]
impl AddParams {
    /// Parses a query. `expire-in` counts from `now`.
    pub fn from_query(query: &Query, now: Timestamp) -> Result<Self, PinOptionsError> {
        let profile = match query.get(CidProfile::PARAMETER) {
            "" | "default" => None,
            name => Some(
                name.parse()
                    .map_err(|_| PinOptionsError::Choice(CidProfile::PARAMETER))?,
            ),
        };
        let default = profile.map_or_else(Self::default, CidProfile::params);
        let options = PinOptions {
            mode: PinMode::Recursive,
            pin_update: None,
            ..PinOptions::from_query(query, now)?
        };
        let layout = match query.get("layout") {
            "" | "balanced" => AddLayout::Balanced,
            "trickle" => AddLayout::Trickle,
            _ => return Err(PinOptionsError::Choice("layout")),
        };
        let format = match query.get("format") {
            "" | "unixfs" => AddFormat::UnixFs,
            "car" => AddFormat::Car,
            _ => return Err(PinOptionsError::Choice("format")),
        };
        let text = |key, default: String| match query.get(key) {
            "" => default,
            text => text.to_owned(),
        };
        let hash = text("hash", default.hash);
        // CIDs of version 0 support only sha2-256.
        let function = HashFunction::by_name(&hash);
        let is_version_1 = function.is_some_and(|f| f != HashFunction::SHA2_256);
        let cid_version = query.int("cid-version", default.cid_version.max(is_version_1.into()))?;
        let (mut chunker, mut tuning) = (
            text("chunker", default.chunker),
            ImportTuning::from_query(query)?,
        );
        if profile == Some(CidProfile::UnixFsV1_2025) && !chunker.starts_with(V1_2025_CHUNKER) {
            chunker.insert_str(0, V1_2025_CHUNKER);
        }
        tuning.file_links = tuning.file_links.or(default.tuning.file_links);
        Ok(Self {
            options,
            layout,
            chunker,
            hash,
            format,
            cid_version,
            raw_leaves: query.bool(
                "raw-leaves",
                profile.map_or(cid_version > 0, |_| default.raw_leaves),
            )?,
            local: query.bool("local", default.local)?,
            recursive: query.bool("recursive", default.recursive)?,
            hidden: query.bool("hidden", default.hidden)?,
            wrap_with_directory: query.bool("wrap-with-directory", default.wrap_with_directory)?,
            wrap: false,
            shard: query.bool("shard", default.shard)?,
            progress: query.bool("progress", default.progress)?,
            stream_channels: query.bool("stream-channels", default.stream_channels)?,
            nocopy: query.bool("nocopy", default.nocopy)?,
            no_pin: query.bool("no-pin", default.no_pin)?,
            tuning,
        })
    }

    /// Returns the options for the conversion of files to blocks.
    pub fn import_options(&self) -> Result<ImportOptions, OptionsError> {
        let of_profile = self.chunker.strip_prefix(V1_2025_CHUNKER);
        let mut options = ImportOptions {
            chunker: of_profile.unwrap_or(&self.chunker).parse()?,
            layout: match self.layout {
                AddLayout::Balanced => Layout::Balanced,
                AddLayout::Trickle => Layout::Trickle,
            },
            cid_options: CidOptions {
                version: u64::try_from(self.cid_version)
                    .map_err(|_| OptionsError::CidVersion(u64::MAX))?,
                hash: HashFunction::by_name(&self.hash).ok_or(OptionsError::Hash)?,
                inline_max: None,
            },
            raw_leaves: self.raw_leaves,
            ..ImportOptions::default()
        };
        if of_profile.is_some() {
            options.directories = options.directories.by_block_size();
        }
        self.tuning.apply(&mut options)?;
        options.check()?;
        Ok(options)
    }

    /// Returns a query for [`Self::from_query`].
    #[must_use]
    pub fn to_query(&self) -> Query {
        let mut query = Query::default();
        self.options.to_query(&mut query);
        query.push("shard", self.shard);
        query.push("local", self.local);
        query.push("recursive", self.recursive);
        query.push(
            "layout",
            match self.layout {
                AddLayout::Balanced => "",
                AddLayout::Trickle => "trickle",
            },
        );
        query.push("chunker", &self.chunker);
        query.push("raw-leaves", self.raw_leaves);
        query.push("hidden", self.hidden);
        query.push("wrap-with-directory", self.wrap_with_directory || self.wrap);
        query.push("progress", self.progress);
        query.push("cid-version", self.cid_version);
        query.push("hash", &self.hash);
        query.push("stream-channels", self.stream_channels);
        query.push("nocopy", self.nocopy);
        query.push(
            "format",
            match self.format {
                AddFormat::UnixFs => "",
                AddFormat::Car => "car",
            },
        );
        query.push("no-pin", self.no_pin);
        self.tuning.to_query(&mut query);
        query
    }
}

/// Result of an upload: a file, a directory, or the progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedOutput {
    /// Path within the upload. Empty for progress and for the directory that contains all files.
    #[serde(default)]
    pub name: String,
    /// Root CID. `null` for progress.
    #[serde(default, deserialize_with = "json::optional_cid")]
    pub cid: Option<Cid>,
    /// Number of bytes read. Absent if 0.
    #[serde(default, skip_serializing_if = "json::is_zero")]
    pub bytes: u64,
    /// Total size of the blocks in bytes. Absent if 0.
    #[serde(default, skip_serializing_if = "json::is_zero")]
    pub size: u64,
    /// Peers that received the blocks. Absent if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allocations: Vec<PeerId>,
    /// Warning in the last result if only one peer has stored the upload, or if it has DAGs outside its
    /// roots. Absent if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub warning: String,
}

/// Parameter for the file permissions. In this API, the parameter `mode` of Kubo is the mode of the
/// pin, but numbers are still accepted as permissions.
const MODE_PARAMETER: &str = "unixfs-mode";
/// Default maximum size in bytes of blocks that CIDs contain.
const INLINE_BYTES: usize = 32;

/// Options of `ipfs add`. `None` selects the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImportTuning {
    /// Maximum size in bytes of blocks that CIDs contain.
    pub inline: Option<usize>,
    /// Maximum number of links in a block of a file.
    pub file_links: Option<usize>,
    /// Maximum number of entries in a directory without HAMT.
    pub directory_links: Option<usize>,
    /// Maximum number of links in a block of a HAMT directory.
    pub hamt_fanout: Option<usize>,
    /// Unix permissions of all files and directories.
    pub mode: Option<u32>,
    /// Modification time of all files and directories in seconds since the Unix epoch.
    pub mtime: Option<i64>,
    /// Nanoseconds of the modification time.
    pub mtime_nsecs: Option<u32>,
    /// Whether to keep the permissions that the upload contains.
    pub preserve_mode: bool,
    /// Whether to keep the modification times that the upload contains.
    pub preserve_mtime: bool,
}

impl ImportTuning {
    fn from_query(query: &Query) -> Result<Self, QueryError> {
        let inline = query.bool("inline", false)?;
        let limit = number(query, "inline-limit")?.unwrap_or(INLINE_BYTES);
        Ok(Self {
            inline: inline.then_some(limit),
            file_links: number(query, "max-file-links")?,
            directory_links: number(query, "max-directory-links")?,
            hamt_fanout: number(query, "max-hamt-fanout")?,
            mode: match query.get(MODE_PARAMETER) {
                "" => parse_mode(query.get("mode")),
                text => Some(parse_mode(text).ok_or(QueryError(MODE_PARAMETER))?),
            },
            mtime: number(query, "mtime")?,
            mtime_nsecs: number(query, "mtime-nsecs")?,
            preserve_mode: query.bool("preserve-mode", false)?,
            preserve_mtime: query.bool("preserve-mtime", false)?,
        })
    }

    /// Adds the options to a query.
    fn to_query(self, query: &mut Query) {
        if let Some(limit) = self.inline {
            query.push("inline", true);
            query.push("inline-limit", limit);
        }
        let numbers = [
            ("max-file-links", self.file_links),
            ("max-directory-links", self.directory_links),
            ("max-hamt-fanout", self.hamt_fanout),
        ];
        for (key, number) in numbers {
            if let Some(number) = number {
                query.push(key, number);
            }
        }
        if let Some(mode) = self.mode {
            query.push(MODE_PARAMETER, format!("0{mode:o}"));
        }
        if let Some(seconds) = self.mtime {
            query.push("mtime", seconds);
        }
        if let Some(nanos) = self.mtime_nsecs {
            query.push("mtime-nsecs", nanos);
        }
        let preserved = [
            ("preserve-mode", self.preserve_mode),
            ("preserve-mtime", self.preserve_mtime),
        ];
        for (key, preserve) in preserved {
            if preserve {
                query.push(key, true);
            }
        }
    }

    /// Changes the import options. Raw leaves cannot contain attributes, so attributes disable
    /// them, as in Kubo.
    fn apply(&self, options: &mut ImportOptions) -> Result<(), OptionsError> {
        if self.mtime_nsecs.is_some() && self.mtime.is_none() {
            return Err(OptionsError::NanosWithoutMtime);
        }
        options.cid_options.inline_max = self.inline;
        if let Some(links) = self.file_links {
            options.file_links_max = links;
        }
        // In Kubo, 0 disables the limit.
        options.directories.links_max = self.directory_links.filter(|n| *n > 0);
        if let Some(fanout) = self.hamt_fanout {
            options.directories.fanout = fanout;
        }
        if self.keeps_attributes() {
            options.raw_leaves = false;
        }
        Ok(())
    }

    /// Returns whether the content will contain permissions or modification times.
    #[must_use]
    pub fn keeps_attributes(&self) -> bool {
        let given = self.attributes(Attributes::default()) != Attributes::default();
        given || self.preserve_mode || self.preserve_mtime
    }

    /// Returns the attributes of an entry. `own` contains those from the upload. As in Kubo, 0
    /// means "none".
    #[must_use]
    pub fn attributes(&self, own: Attributes) -> Attributes {
        let own_mode = own.mode.filter(|_| self.preserve_mode);
        // Kubo applies only the permission bits of the option, but all bits of the upload.
        let given = self.mode.map(|mode| mode & 0o777);
        let mode = given.filter(|mode| *mode != 0).or(own_mode);
        let mtime = self.mtime.filter(|seconds| *seconds != 0);
        let mtime = mtime.map(|seconds| Mtime {
            seconds,
            nanos: self.mtime_nsecs.filter(|nanos| *nanos > 0),
        });
        Attributes {
            mode: mode.map(|mode| mode & 0xfff).filter(|mode| *mode != 0),
            mtime: mtime.or(own.mtime.filter(|_| self.preserve_mtime)),
        }
    }
}

fn number<T: FromStr>(query: &Query, key: &'static str) -> Result<Option<T>, QueryError> {
    match query.get(key) {
        "" => Ok(None),
        text => text.parse().map(Some).map_err(|_| QueryError(key)),
    }
}

/// Parses the attributes of an entry from the query in the name of its part.
#[must_use]
pub fn attributes_from_query(query: &Query) -> Attributes {
    let number = |key| query.get(key).parse::<u32>().ok();
    let seconds = query.get("mtime").parse().ok();
    Attributes {
        mode: parse_mode(query.get("mode")),
        mtime: seconds.map(|seconds| Mtime {
            seconds,
            nanos: number("mtime-nsecs").filter(|nanos| *nanos > 0),
        }),
    }
}

/// Parses permissions like Go: numbers with a leading 0 are octal, others decimal.
#[must_use]
pub fn parse_mode(text: &str) -> Option<u32> {
    match text.strip_prefix('0') {
        Some("") => Some(0),
        Some(octal) => u32::from_str_radix(octal.strip_prefix('o').unwrap_or(octal), 8).ok(),
        None => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(query: &str) -> Result<AddParams, PinOptionsError> {
        AddParams::from_query(&Query::parse(query), Timestamp(0))
    }

    #[test]
    fn empty_query_gives_default_params() {
        assert_eq!(read(""), Ok(AddParams::default()));
    }

    #[test]
    fn cid_version_1_defaults_to_raw_leaves() {
        assert!(read("cid-version=1").unwrap().raw_leaves);
        assert!(!read("cid-version=1&raw-leaves=false").unwrap().raw_leaves);
    }

    #[test]
    fn other_hash_functions_default_to_cid_version_1() {
        let params = read("hash=blake3").unwrap();
        assert_eq!((params.cid_version, params.raw_leaves), (1, true));
        assert_eq!(read("hash=blake3&cid-version=0").unwrap().cid_version, 0);
        assert_eq!(read("hash=sha2-256").unwrap().cid_version, 0);
    }

    #[test]
    fn profile_supplies_the_missing_options() {
        let modern = CidProfile::UnixFsV1_2025;
        assert_eq!(read("cid-profile=unixfs-v1-2025"), Ok(modern.params()));
        assert_eq!(
            read(&modern.params().to_query().to_string()),
            Ok(modern.params())
        );
        let own = read("cid-profile=unixfs-v1-2025&chunker=size-9&raw-leaves=false").unwrap();
        let (own, plain) = (own.import_options().unwrap(), ImportOptions::default());
        assert_eq!(
            (own.chunker, own.raw_leaves),
            ("size-9".parse().unwrap(), false)
        );
        assert_eq!(own.directories, plain.directories.by_block_size());
        for (choice, params) in [
            ("default", modern.params()),
            ("unixfs-v0-2015", AddParams::default()),
        ] {
            let mut query = AddParams::default().to_query();
            query.push("cid-profile", choice);
            modern.set_as_default(&mut query);
            assert_eq!(read(&query.to_string()), Ok(params));
        }
        assert!(read("cid-profile=v1").is_err());
    }

    #[test]
    fn invalid_values_give_go_error_text() {
        for (query, text) in [
            ("layout=foo", "layout parameter is invalid"),
            ("format=foo", "format parameter is invalid"),
            (
                "wrap-with-directory=foo",
                "parameter wrap-with-directory invalid",
            ),
            ("cid-version=foo", "parameter cid-version invalid"),
        ] {
            assert_eq!(read(query).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn progress_line_serializes_with_null_cid() {
        let line = AddedOutput {
            bytes: 262_144,
            ..AddedOutput::default()
        };
        assert_eq!(
            serde_json::to_string(&line).unwrap(),
            r#"{"name":"","cid":null,"bytes":262144}"#
        );
    }

    proptest! {
        #[test]
        fn params_round_trip_through_query(bits: [bool; 12], cid_version in -1i32..3, chunker in ".{1,9}", hash in ".{1,9}", name in ".{0,9}") {
            let [trickle, car, raw_leaves, local, recursive, hidden, wrap_with_directory, shard, progress, stream_channels, nocopy, no_pin] = bits;
            let params = AddParams {
                options: PinOptions { name, ..PinOptions::default() },
                layout: if trickle { AddLayout::Trickle } else { AddLayout::Balanced },
                format: if car { AddFormat::Car } else { AddFormat::UnixFs },
                chunker, hash, cid_version, raw_leaves, local, recursive, hidden, wrap_with_directory, shard, progress,
                stream_channels, nocopy, no_pin, ..AddParams::default()
            };
            prop_assert_eq!(read(&params.to_query().to_string()), Ok(params));
        }

        #[test]
        fn garbage_never_panics(text in ".{0,80}") {
            let _ = read(&text);
        }
    }

    fn read_tuning(query: &str) -> Result<ImportTuning, QueryError> {
        ImportTuning::from_query(&Query::parse(query))
    }

    #[test]
    fn inline_defaults_to_32_and_bad_numbers_fail() {
        assert_eq!(read_tuning("inline=true").unwrap().inline, Some(32));
        assert_eq!(
            read_tuning("inline=true&inline-limit=9").unwrap().inline,
            Some(9)
        );
        assert_eq!(read_tuning("inline-limit=9").unwrap().inline, None);
        assert_eq!(
            read_tuning("unixfs-mode=0x1"),
            Err(QueryError("unixfs-mode"))
        );
        assert_eq!(read_tuning("mode=recursive").unwrap().mode, None);
        assert_eq!(read_tuning("mtime=x"), Err(QueryError("mtime")));
    }

    #[test]
    fn attributes_disable_raw_leaves() {
        let mut options = ImportOptions {
            raw_leaves: true,
            ..ImportOptions::default()
        };
        read_tuning("mode=0").unwrap().apply(&mut options).unwrap();
        assert!(options.raw_leaves);
        let tuning = read_tuning("mode=0755&mtime=-5&mtime-nsecs=0").unwrap();
        tuning.apply(&mut options).unwrap();
        assert!(!options.raw_leaves);
        let own = Attributes {
            mode: Some(0o100_644),
            mtime: None,
        };
        let attributes = tuning.attributes(own);
        assert_eq!(attributes.mode, Some(0o755));
        let mtime = attributes.mtime.unwrap();
        assert_eq!((mtime.seconds, mtime.nanos), (-5, None));
        options.raw_leaves = true;
        let preserving = read_tuning("preserve-mode=true").unwrap();
        preserving.apply(&mut options).unwrap();
        assert!(!options.raw_leaves);
        assert_eq!(preserving.attributes(own).mode, Some(0o644));
        assert_eq!(
            ImportTuning::default().attributes(own),
            Attributes::default()
        );
        let nanos_only = read_tuning("mtime-nsecs=5").unwrap().apply(&mut options);
        assert_eq!(nanos_only, Err(OptionsError::NanosWithoutMtime));
    }

    proptest! {
        #[test]
        fn tuning_round_trips_through_query(
            numbers: [Option<u16>; 4], mode in proptest::option::of(0u32..0o7777),
            mtime: Option<i64>, mtime_nsecs: Option<u32>, preserve_mode: bool, preserve_mtime: bool,
        ) {
            let [inline, file_links, directory_links, hamt_fanout] =
                numbers.map(|n| n.map(usize::from));
            let tuning = ImportTuning {
                inline, file_links, directory_links, hamt_fanout, mode, mtime, mtime_nsecs,
                preserve_mode, preserve_mtime,
            };
            let mut query = Query::default();
            tuning.to_query(&mut query);
            prop_assert_eq!(read_tuning(&query.to_string()), Ok(tuning));
        }
    }
}
