//! Pages of the list that a Pinning Service API returns.
//!
//! The API has no cursor: a page continues before a creation time. Requests with equal times can be
//! on both sides of a border. The next page therefore repeats the last time of the previous page, and
//! only the second of these pages counts for this time.
//!
//! The specification requires that a page has the newest requests. Some services return the oldest ones,
//! or any of them in any order. In the last case, the listing divides the time until each page is
//! complete.

use ipfs_cluster_protocol::api::{query::Query, time::Time};

/// Number of requests per page. The maximum in the specification.
const PAGE_LIMIT: usize = 1000;
/// Number of requests per page if more of them have the same time than a page can contain. Some
/// services permit such pages.
const LARGE_PAGE_LIMIT: usize = 10_000;
/// Minimum number of different times that shows whether a page is in the order of the specification.
const ORDERED_TIMES_MIN: usize = 10;
/// Maximum number of ranges that wait for their pages.
const RANGES_MAX: usize = 10_000;

/// Nanoseconds since 1970.
type Nanos = i128;

const SECOND: Nanos = 1_000_000_000;

/// Times from `from` to before `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TimeRange {
    from: Nanos,
    until: Nanos,
}

impl TimeRange {
    const ALL: Self = Self {
        from: Nanos::MIN,
        until: Nanos::MAX,
    };

    fn contains(self, time: Nanos) -> bool {
        (self.from..self.until).contains(&time)
    }

    /// Returns the parts before and after a time. The newer part is the last one.
    fn split(self, at: Nanos) -> [Self; 2] {
        [Self { until: at, ..self }, Self { from: at, ..self }]
    }
}

/// Page of a list.
#[derive(Debug)]
pub(super) struct Page<T> {
    /// Number of all matching requests.
    pub(super) count: u64,
    /// Requests with their creation times.
    pub(super) requests: Vec<(Time, T)>,
}

/// Error of a service that returns other requests than those of the wanted times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the service ignores the parameters `before` and `after`, so its list is incomplete")]
pub(super) struct IgnoredTimes;

/// Progress of a list.
#[derive(Debug)]
pub(super) struct Listing {
    /// Ranges without a complete page. The next one is the last.
    open: Vec<TimeRange>,
    /// Precision of the times, as seen so far.
    precision: Nanos,
    /// Whether the service includes the times of the borders, unlike the specification.
    includes_borders: bool,
    /// Whether the service may accept larger pages.
    accepts_large_pages: bool,
    /// Time with more requests than the largest page contains.
    crowded_time: Option<Time>,
    /// Size of the first page if it seemed complete. Some services return fewer requests than the
    /// limit and count only these, so a page of this size may lack some.
    doubtful_size: Option<usize>,
    /// Time with a page of the doubtful size.
    doubtful_time: Option<Time>,
    /// Whether the service cannot select by time, so that nothing confirms its first page.
    pub(super) rests_on_count: bool,
    /// Number of the requests so far.
    found: usize,
}

impl Listing {
    pub(super) fn new() -> Self {
        Self {
            open: vec![TimeRange::ALL],
            precision: SECOND,
            includes_borders: false,
            accepts_large_pages: true,
            crowded_time: None,
            doubtful_size: None,
            doubtful_time: None,
            rests_on_count: false,
            found: 0,
        }
    }

    /// Returns a time whose requests the service did not list completely.
    pub(super) fn crowded_time(&self) -> Option<Time> {
        let cuts_pages = self.doubtful_size.is_some_and(|size| self.found > size);
        self.crowded_time
            .or(self.doubtful_time.filter(|_| cuts_pages))
    }

    /// Returns the parameters of the next page, or `None` at the end.
    pub(super) fn next_query(&self) -> Option<Query> {
        let range = *self.open.last()?;
        let mut query = Query::default();
        query.push("status", "queued,pinning,pinned");
        query.push("limit", self.limit(range));
        let (after, before) = match self.includes_borders {
            true => (range.from, range.until.saturating_sub(1)),
            false => (range.from.saturating_sub(self.precision), range.until),
        };
        // The open ends of the list have no valid time.
        let borders = [("before", before), ("after", after)];
        for (key, time) in borders.map(|(key, time)| (key, to_time(time))) {
            if let Some(time) = time {
                query.push(key, time);
            }
        }
        Some(query)
    }

    fn limit(&self, range: TimeRange) -> usize {
        match self.accepts_large_pages && self.has_one_time(range) {
            true => LARGE_PAGE_LIMIT,
            false => PAGE_LIMIT,
        }
    }

    fn has_one_time(&self, range: TimeRange) -> bool {
        range.until.saturating_sub(range.from) <= self.precision
    }

    /// Repeats a rejected page with a smaller limit. Returns `false` if the limit was not the cause.
    pub(super) fn reduce_page(&mut self) -> bool {
        let is_large = self.open.last().map(|range| self.limit(*range)) == Some(LARGE_PAGE_LIMIT);
        self.accepts_large_pages &= !is_large;
        is_large
    }

    /// Returns to a first page that seemed complete, after the service has rejected the times. Returns
    /// `false` if there is none.
    pub(super) fn return_to_first_page(&mut self) -> bool {
        let is_possible = self.doubtful_size.is_some() && self.found == 0 && !self.rests_on_count;
        if is_possible {
            (self.open, self.rests_on_count) = (vec![TimeRange::ALL], true);
        }
        is_possible
    }

    /// Processes the next page. Returns the requests that no other page contributes.
    pub(super) fn add<T>(&mut self, page: Page<T>) -> Result<Vec<T>, IgnoredTimes> {
        let Some(range) = self.open.pop() else {
            return Ok(Vec::new());
        };
        let requests = self.select(range, page)?;
        self.found += requests.len();
        Ok(requests)
    }

    fn refine(&mut self, time: Nanos) {
        while time % self.precision != 0 {
            self.precision /= 1000;
        }
    }

    fn select<T>(&mut self, range: TimeRange, page: Page<T>) -> Result<Vec<T>, IgnoredTimes> {
        let listed = page.requests.len();
        let is_complete = listed < self.limit(range) && page.count <= listed as u64;
        if is_complete && range == TimeRange::ALL {
            self.doubtful_size = Some(listed);
        }
        let mut requests: Vec<(Nanos, T)> = page
            .requests
            .into_iter()
            .map(|(time, request)| (to_nanos(time), request))
            .collect();
        let borders = [range.until, range.from.saturating_sub(self.precision)];
        let includes_borders = requests.iter().any(|(time, _)| borders.contains(time));
        requests.iter().for_each(|(time, _)| self.refine(*time));
        requests.retain(|(time, _)| range.contains(*time));
        let mut times: Vec<Nanos> = requests.iter().map(|(time, _)| *time).collect();
        let all = |requests: Vec<(Nanos, T)>| requests.into_iter().map(|(_, r)| r).collect();
        let order = order(&times);
        let finds_borders = includes_borders && !self.includes_borders;
        let is_full = listed > 0 && self.doubtful_size == Some(listed);
        self.rests_on_count |= is_full && times.len() < listed && !finds_borders;
        if is_complete && (self.rests_on_count || (order.is_none() && !is_full)) {
            return Ok(all(requests));
        }
        if finds_borders {
            self.includes_borders = true;
            self.open.push(range);
            return Ok(Vec::new());
        }
        let (Some(&oldest), Some(&newest)) = (times.iter().min(), times.iter().max()) else {
            return Err(IgnoredTimes);
        };
        if self.open.len() >= RANGES_MAX {
            return Err(IgnoredTimes);
        }
        // Requests with the oldest time can also be on the next page.
        let border = oldest + self.precision;
        let [older, newer] = range.split(border);
        match order {
            Some(PageOrder::NewestFirst) => {
                requests.retain(|(time, _)| *time >= border);
                self.open.push(older);
                Ok(all(requests))
            }
            // Such a page can start or end anywhere.
            Some(PageOrder::OldestFirst) => {
                requests.retain(|(time, _)| (border..newest).contains(time));
                self.open.extend([newer.split(newest)[1], older]);
                Ok(all(requests))
            }
            None if border <= newest => {
                let at = times.len() / 2;
                let middle = *times.select_nth_unstable(at).1;
                self.open.extend(range.split(border.max(middle)));
                Ok(Vec::new())
            }
            None if self.has_one_time(range) => {
                match is_complete {
                    true => self.doubtful_time = to_time(oldest),
                    false => self.crowded_time = to_time(oldest),
                }
                Ok(all(requests))
            }
            None => {
                let parts = older.split(oldest).into_iter().chain([newer]);
                self.open
                    .extend(parts.filter(|part| part.from < part.until));
                Ok(Vec::new())
            }
        }
    }
}

/// Order of the requests in a page without gaps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PageOrder {
    /// Order of the specification. The page starts with the newest request of its range.
    NewestFirst,
    OldestFirst,
}

/// Returns the order of a page, if its times are different enough that the order is not an accident.
fn order(times: &[Nanos]) -> Option<PageOrder> {
    let changes = times.windows(2).filter(|pair| pair[0] != pair[1]).count();
    match () {
        () if changes + 1 < ORDERED_TIMES_MIN => None,
        () if times.is_sorted_by(|a, b| a >= b) => Some(PageOrder::NewestFirst),
        () if times.is_sorted() => Some(PageOrder::OldestFirst),
        () => None,
    }
}

fn to_nanos(time: Time) -> Nanos {
    let (seconds, nanos) = time.to_unix();
    Nanos::from(seconds) * SECOND + Nanos::from(nanos)
}

fn to_time(nanos: Nanos) -> Option<Time> {
    let seconds = i64::try_from(nanos.div_euclid(SECOND)).ok()?;
    let nanos = u32::try_from(nanos.rem_euclid(SECOND)).ok()?;
    Time::from_unix(seconds, nanos)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Order in which a service lists its requests.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Order {
        NewestFirst,
        OldestFirst,
        /// Different for each page, as in Go IPFS Cluster.
        Any,
    }

    #[derive(Debug, Clone, Copy)]
    struct Service {
        order: Order,
        includes_borders: bool,
        /// Whether `count` is only the number of listed requests.
        counts_listed: bool,
        large_pages: bool,
        /// Maximum number of requests in a page, whatever the limit is.
        page_max: usize,
    }

    impl Service {
        fn page(self, times: &[Nanos], query: &Query, number: usize) -> Option<Page<usize>> {
            let limit: usize = query.get("limit").parse().unwrap();
            if limit > PAGE_LIMIT && !self.large_pages {
                return None;
            }
            let border = |key| match query.get(key) {
                "" => None,
                text => Some(to_nanos(text.parse().unwrap())),
            };
            let (after, before) = (border("after"), border("before"));
            let is_listed = |time: Nanos| match self.includes_borders {
                true => after.is_none_or(|t| time >= t) && before.is_none_or(|t| time <= t),
                false => after.is_none_or(|t| time > t) && before.is_none_or(|t| time < t),
            };
            let all = times.iter().copied().enumerate();
            let mut found: Vec<(usize, Nanos)> = all.filter(|(_, t)| is_listed(*t)).collect();
            match self.order {
                Order::NewestFirst => found.sort_by_key(|(_, time)| -time),
                Order::OldestFirst => found.sort_by_key(|(_, time)| *time),
                Order::Any => found.sort_by_key(|(id, _)| (id + number) * 7919 % 10_007),
            }
            let count = found.len();
            found.truncate(limit.min(self.page_max));
            let count = if self.counts_listed {
                found.len()
            } else {
                count
            };
            let requests = found
                .into_iter()
                .map(|(id, time)| (to_time(time).unwrap(), id));
            Some(Page {
                count: count as u64,
                requests: requests.collect(),
            })
        }

        /// Returns how often each request was listed, the number of pages, and the crowded time.
        fn list(self, times: &[Nanos]) -> (BTreeMap<usize, usize>, usize, Option<Time>) {
            let (mut listing, mut found, mut pages) = (Listing::new(), BTreeMap::new(), 0);
            while let Some(query) = listing.next_query() {
                pages += 1;
                let Some(page) = self.page(times, &query, pages) else {
                    assert!(listing.reduce_page());
                    continue;
                };
                for id in listing.add(page).unwrap() {
                    *found.entry(id).or_default() += 1;
                }
            }
            (found, pages, listing.crowded_time())
        }
    }

    const SPECIFIED: Service = Service {
        order: Order::NewestFirst,
        includes_borders: false,
        counts_listed: false,
        large_pages: false,
        page_max: usize::MAX,
    };
    const START: Nanos = 1_795_000_000_000_000_000;

    /// Returns the times of `count` requests, `per_time` of them with each time.
    fn times(count: usize, per_time: usize, precision: Nanos) -> Vec<Nanos> {
        let time = |n: usize| START + Nanos::try_from(n / per_time).unwrap() * precision;
        (0..count).map(time).collect()
    }

    #[test]
    fn pages_of_the_specification_need_one_request_each() {
        for (per_time, precision) in [(1, 1), (7, 1_000_000), (90, SECOND)] {
            let times = times(9500, per_time, precision);
            let (found, pages, _) = SPECIFIED.list(&times);
            assert_eq!(found.len(), 9500);
            assert!(found.values().all(|times| *times == 1));
            assert!(pages <= 13, "{per_time}: {pages} pages");
        }
    }

    #[test]
    fn oldest_requests_first_need_few_more_pages() {
        let service = Service {
            order: Order::OldestFirst,
            counts_listed: true,
            ..SPECIFIED
        };
        let (found, pages, _) = service.list(&times(9500, 3, SECOND));
        assert_eq!(found.len(), 9500);
        assert!(pages <= 22, "{pages} pages");
    }

    #[test]
    fn many_requests_with_one_time_need_a_large_page() {
        let mut times = times(3000, 1, 1_000_000);
        times.extend([START + 5_000_000; 2500]);
        let with = |large_pages| Service {
            large_pages,
            ..SPECIFIED
        };
        let (found, _, crowded) = with(true).list(&times);
        assert_eq!((found.len(), crowded), (5500, None));
        // All others are complete.
        let (found, _, crowded) = with(false).list(&times);
        assert_eq!(
            (found.len(), crowded),
            (4000 - 1, to_time(START + 5_000_000))
        );
    }

    #[test]
    fn small_pages_are_complete_or_reported() {
        let orders = [Order::NewestFirst, Order::OldestFirst, Order::Any];
        for (page_max, variant) in (1..14).flat_map(|size| (0..12).map(move |n| (size, n))) {
            let service = Service {
                order: orders[variant / 4],
                includes_borders: variant & 1 != 0,
                counts_listed: variant & 2 != 0,
                page_max,
                ..SPECIFIED
            };
            for (count, per_time) in (0..30).flat_map(|count| [1, 2, 3].map(|n| (count, n))) {
                let (found, _, crowded) = service.list(&times(count, per_time, SECOND));
                let case = format!("{service:?}: {count} requests, {per_time} per time");
                assert!(found.values().all(|times| *times == 1), "{case}");
                match crowded {
                    Some(_) => assert!(per_time >= page_max && count > page_max, "{case}"),
                    // A page with the only time looks the same whether or not it is cut.
                    None => assert!(found.len() == count || count <= per_time, "{case}"),
                }
            }
        }
    }

    #[test]
    fn small_account_needs_no_selection_by_time() {
        for (count, rejects) in [(1, false), (5, false), (30, false), (1, true), (5, true)] {
            let (mut listing, mut found) = (Listing::new(), 0);
            while let Some(query) = listing.next_query() {
                if rejects && query.pairs().count() > 2 {
                    assert!(listing.reduce_page() || listing.return_to_first_page());
                    continue;
                }
                let mut first = Query::default();
                first.push("limit", PAGE_LIMIT);
                let page = SPECIFIED.page(&times(count, 1, SECOND), &first, 0);
                found += listing.add(page.unwrap()).unwrap().len();
            }
            assert_eq!((found, listing.crowded_time()), (count, None));
            assert!(listing.rests_on_count || count == 1, "{count}");
        }
    }

    #[test]
    fn service_that_ignores_times_is_an_error() {
        let mut listing = Listing::new();
        let page = |from: Nanos| Page {
            count: 5000,
            requests: (0..1000)
                .map(|n| (to_time(from - n).unwrap(), ()))
                .collect(),
        };
        assert_eq!(listing.add(page(START)).unwrap().len(), 999);
        let mut result = Ok(Vec::new());
        for _ in 0..3 {
            result = result.and_then(|_| listing.add(page(START + 10_000)));
        }
        assert_eq!(result, Err(IgnoredTimes));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn each_request_is_listed_once(
            count in 0usize..6000, per_time in 1usize..900, precision in 0usize..4,
            order in 0usize..3, includes_borders: bool, counts_listed: bool, large_pages: bool,
        ) {
            let order = [Order::NewestFirst, Order::OldestFirst, Order::Any][order];
            let service = Service { order, includes_borders, counts_listed, large_pages, ..SPECIFIED };
            let times = times(count, per_time, [1, 1000, 1_000_000, SECOND][precision]);
            let (found, _, crowded) = service.list(&times);
            prop_assert_eq!(crowded, None);
            prop_assert_eq!(found.len(), count);
            prop_assert!(found.values().all(|times| *times == 1));
        }
    }
}
