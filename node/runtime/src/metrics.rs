//! Prometheus metrics of a peer.
//!
//! A `Metric` contains the name, the help text and the current values. To add a metric, add a row
//! to `cluster/metrics.rs` of `ipfs-cluster-control`, or to `process_metrics` for the process. Only
//! metrics that record events, such as response times, are registered in [`Metrics::new`].
//!
//! Metrics without a prefix of their own have the names of Go IPFS Cluster.

use std::{
    borrow::Cow,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder, text::encode},
    metrics::{
        MetricType,
        counter::ConstCounter,
        family::Family,
        gauge::{ConstGauge, Gauge},
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

use crate::env::real::ProcessUsage;

/// Metric with its current values.
#[derive(Debug)]
pub struct Metric {
    name: &'static str,
    help: &'static str,
    is_counter: bool,
    values: Vec<(Option<Label>, Value)>,
}

/// Name and value of a label.
type Label = (&'static str, Cow<'static, str>);

/// Value of a metric.
#[derive(Debug, Clone, Copy)]
pub enum Value {
    Integer(i64),
    Float(f64),
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Integer(i64::try_from(value).unwrap_or(i64::MAX))
    }
}

impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Self::from(value as u64)
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<Duration> for Value {
    /// Converts a duration to seconds.
    fn from(value: Duration) -> Self {
        Self::Float(value.as_secs_f64())
    }
}

impl Metric {
    /// Creates a gauge with one value.
    pub fn gauge<V: Into<Value>>(name: &'static str, help: &'static str, value: V) -> Self {
        Self {
            name,
            help,
            is_counter: false,
            values: vec![(None, value.into())],
        }
    }

    /// Creates a gauge with a value for each label value.
    pub fn gauges<V: Into<Value>>(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'static str, V)>,
    ) -> Self {
        let values = values.into_iter();
        Self {
            name,
            help,
            is_counter: false,
            values: values
                .map(|(of, value)| (Some((label, of.into())), value.into()))
                .collect(),
        }
    }

    /// Like [`Self::gauges`], for label values that users choose. They contain no quotes.
    pub fn named_gauges(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (String, u64)>,
    ) -> Self {
        let values = values
            .into_iter()
            .map(|(of, value)| (Some((label, of.into())), value.into()));
        Self {
            name,
            help,
            is_counter: false,
            values: values.collect(),
        }
    }

    /// Creates a counter with one value. Its name gets the suffix `_total`.
    pub fn counter<V: Into<Value>>(name: &'static str, help: &'static str, value: V) -> Self {
        Self {
            is_counter: true,
            ..Self::gauge(name, help, value)
        }
    }

    /// Creates a counter with a value for each label value. Its name gets the suffix `_total`.
    pub fn counters<V: Into<Value>>(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'static str, V)>,
    ) -> Self {
        Self {
            is_counter: true,
            ..Self::gauges(name, help, label, values)
        }
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        if self.values.is_empty() {
            return Ok(());
        }
        let kind = match self.is_counter {
            true => MetricType::Counter,
            false => MetricType::Gauge,
        };
        let mut metric = encoder.encode_descriptor(self.name, self.help, None, kind)?;
        for (label, value) in &self.values {
            match label {
                Some(label) => {
                    self.encode_value(*value, metric.encode_family(&[(label.0, &*label.1)])?)?
                }
                None => return self.encode_value(*value, metric),
            }
        }
        Ok(())
    }

    fn encode_value(&self, value: Value, encoder: MetricEncoder<'_>) -> fmt::Result {
        match (self.is_counter, value) {
            (true, Value::Integer(n)) => ConstCounter::new(n.unsigned_abs()).encode(encoder),
            (true, Value::Float(n)) => ConstCounter::new(n).encode(encoder),
            (false, Value::Integer(n)) => ConstGauge::new(n).encode(encoder),
            (false, Value::Float(n)) => ConstGauge::new(n).encode(encoder),
        }
    }
}

/// Returns the resource usage of the process, or `None` if it is unknown.
pub type ProcessUsageFn = fn() -> Option<ProcessUsage>;

/// Lists the metrics of the process under the names that all Prometheus clients use.
fn process_metrics(usage: &ProcessUsage) -> Vec<Metric> {
    let limit = usage.open_files_limit;
    vec![
        Metric {
            is_counter: true,
            ..Metric::gauge(
                "process_cpu_seconds",
                "User and system CPU time",
                usage.cpu_time,
            )
        },
        Metric::gauge(
            "process_resident_memory_bytes",
            "Resident memory",
            usage.resident_bytes,
        ),
        Metric::gauge(
            "process_virtual_memory_bytes",
            "Virtual memory",
            usage.virtual_bytes,
        ),
        Metric::gauge(
            "process_open_fds",
            "Open files and connections",
            usage.open_files,
        ),
        Metric {
            values: limit.map(|n| (None, n.into())).into_iter().collect(),
            ..Metric::gauge(
                "process_max_fds",
                "Limit of open files and connections",
                0_u64,
            )
        },
        Metric {
            values: usage
                .started_at
                .map(|n| (None, n.into()))
                .into_iter()
                .collect(),
            ..Metric::gauge(
                "process_start_time_seconds",
                "Start time in seconds since the Unix epoch",
                0_u64,
            )
        },
    ]
}

/// Returns the current metrics of a peer.
type ReadMetrics = Box<dyn Fn() -> Vec<Metric> + Send + Sync>;

/// Reads all metrics at each scrape.
struct PeerCollector {
    read: ReadMetrics,
    process: Option<ProcessUsageFn>,
}

impl fmt::Debug for PeerCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerCollector")
    }
}

impl Collector for PeerCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let process = self.process.and_then(|usage| usage());
        let process = process.iter().flat_map(process_metrics);
        for metric in (self.read)().into_iter().chain(process) {
            metric.encode(&mut encoder)?;
        }
        Ok(())
    }
}

/// All metrics of a peer. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    response_times: Family<ResponseLabels, Histogram, fn() -> Histogram>,
    pending_requests: Family<ServerLabels, Gauge>,
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    server: &'static str,
    method: &'static str,
    code: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ServerLabels {
    server: &'static str,
}

/// Returns a histogram from 0.5 ms to 16 s.
fn response_time_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.0005, 2.0, 16))
}

impl Metrics {
    /// Registers the metrics that `read` returns, those of the process, and those that `register`
    /// adds.
    #[must_use]
    pub fn new(
        read: impl Fn() -> Vec<Metric> + Send + Sync + 'static,
        process: Option<ProcessUsageFn>,
        register: impl FnOnce(&mut Registry),
    ) -> Self {
        let (mut registry, read) = (Registry::default(), Box::new(read));
        registry.register_collector(Box::new(PeerCollector { read, process }));
        register(&mut registry);
        Self::with_registry(registry)
    }

    fn with_registry(mut registry: Registry) -> Self {
        let constructor = response_time_histogram as fn() -> Histogram;
        let response_times = Family::new_with_constructor(constructor);
        registry.register(
            "ipfscluster_http_request_seconds",
            "Time from a request to the head of its response",
            response_times.clone(),
        );
        let pending_requests = Family::default();
        registry.register(
            "ipfscluster_http_requests_in_flight",
            "Requests without a response",
            pending_requests.clone(),
        );
        Self {
            registry: Arc::new(registry),
            response_times,
            pending_requests,
        }
    }

    /// Returns all metrics in the OpenMetrics text format.
    pub fn to_text(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(text)
    }

    /// Starts to measure a request to an HTTP server.
    pub fn start_request(&self, server: &'static str, method: &'static str) -> PendingRequest {
        let pending = self
            .pending_requests
            .get_or_create(&ServerLabels { server });
        pending.inc();
        PendingRequest {
            metrics: self.clone(),
            pending: pending.clone(),
            server,
            method,
            started: Instant::now(),
        }
    }
}

/// Metrics of HTTP servers without a peer.
impl Default for Metrics {
    fn default() -> Self {
        Self::with_registry(Registry::default())
    }
}

/// Measurement of a request. Dropping the value ends it, even if the client disconnects.
#[derive(Debug)]
pub struct PendingRequest {
    metrics: Metrics,
    pending: Gauge,
    server: &'static str,
    method: &'static str,
    started: Instant,
}

impl PendingRequest {
    /// Records the response time.
    pub fn complete(self, code: u16) {
        let labels = ResponseLabels {
            server: self.server,
            method: self.method,
            code,
        };
        let seconds = self.started.elapsed().as_secs_f64();
        let histogram = self.metrics.response_times.get_or_create(&labels);
        histogram.observe(seconds);
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.pending.dec();
    }
}
