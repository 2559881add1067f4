//! Byte ranges in the header `Range`.

/// Maximum number of ranges in a request. With more, the response has the whole content.
const RANGES_MAX: usize = 64;

/// Requested range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteRange {
    /// First and last byte. Without the last byte, the range extends to the end.
    From(u64, Option<u64>),
    /// Number of bytes at the end.
    Suffix(u64),
}

/// Offset and length.
pub(super) type Part = (u64, u64);

impl ByteRange {
    /// Parses `A-B`, `A-` or `-N`.
    fn parse(text: &str) -> Option<Self> {
        let (from, to) = text.split_once('-')?;
        match (from.trim(), to.trim()) {
            ("", n) => Some(Self::Suffix(n.parse().ok()?)),
            (from, "") => Some(Self::From(from.parse().ok()?, None)),
            (from, to) => {
                let (from, to) = (from.parse().ok()?, to.parse().ok()?);
                (from <= to).then_some(Self::From(from, Some(to)))
            }
        }
    }

    /// Returns `None` if the range is outside of the content.
    fn within(self, size: u64) -> Option<Part> {
        let (from, end) = match self {
            Self::From(from, to) => (from, to.map_or(size, |to| to.saturating_add(1).min(size))),
            Self::Suffix(n) => (size.saturating_sub(n), size),
        };
        (from < end).then(|| (from, end - from))
    }
}

/// Parses the header. An invalid one has no ranges, as HTTP requires.
pub(super) fn parse(header: &str) -> Vec<ByteRange> {
    let ranges = header.trim().strip_prefix("bytes=").unwrap_or_default();
    let ranges = ranges.split(',').filter(|text| !text.trim().is_empty());
    let ranges: Option<Vec<_>> = ranges.take(RANGES_MAX + 1).map(ByteRange::parse).collect();
    ranges.filter(|r| r.len() <= RANGES_MAX).unwrap_or_default()
}

/// Returns the parts to send, or `None` for the whole content. No parts mean status 416.
pub(super) fn select(ranges: &[ByteRange], size: u64) -> Option<Vec<Part>> {
    let parts = Vec::from_iter(ranges.iter().filter_map(|range| range.within(size)));
    let sum = parts
        .iter()
        .try_fold(0, |sum: u64, part| sum.checked_add(part.1));
    // Caches ask for the start of every file. Overlaps must not multiply a response.
    (!ranges.is_empty() && size > 0 && sum.is_some_and(|sum| sum <= size)).then_some(parts)
}

/// Returns the value of `Content-Range`.
pub(super) fn content_range((from, len): Part, size: u64) -> String {
    format!("bytes {from}-{}/{size}", (from + len).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ranges_are_clamped_to_the_size() {
        for (header, expected) in [
            ("bytes=0-9", &[(0, 10)][..]),
            ("bytes=90-200", &[(90, 10)]),
            ("bytes=5-", &[(5, 95)]),
            ("bytes=-7", &[(93, 7)]),
            ("bytes=-700", &[(0, 100)]),
            ("bytes=6-16, 0-4,,200-", &[(6, 11), (0, 5)]),
            ("bytes=100-", &[]),
            ("bytes=-0", &[]),
        ] {
            assert_eq!(select(&parse(header), 100).as_deref(), Some(expected));
            assert_eq!(select(&parse(header), 0), None);
        }
        let many = format!("bytes={}", "0-0,".repeat(RANGES_MAX + 1));
        for whole in [
            "bytes=9-5",
            "lines=1-2",
            "bytes=-",
            "bytes=0-1,a-b",
            "bytes=0-,1-",
            &many,
        ] {
            assert_eq!(select(&parse(whole), 100), None, "{whole}");
        }
    }

    proptest! {
        #[test]
        fn parts_are_within_the_content(header in "bytes=[0-9,-]{0,45}", size: u64) {
            for (from, len) in select(&parse(&header), size).unwrap_or_default() {
                prop_assert!(len > 0 && from + len <= size);
            }
        }
    }
}
