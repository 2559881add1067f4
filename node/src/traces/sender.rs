//! Queue for completed spans, and the task that sends them to the collector.
//!
//! The queue is short. If the collector is slow or unavailable, the peer drops spans instead of
//! waiting. The log reports the start and the end of an outage.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use opentelemetry::Context;
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{Span, SpanData, SpanExporter, SpanProcessor},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};

/// Maximum number of queued spans.
const SPAN_QUEUE_MAX: usize = 2048;
/// Maximum number of spans in a request.
const SPAN_BATCH_MAX: usize = 512;
/// Maximum time for a response of the collector.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which spans are collected before a request.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Pause after an error.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum time for the last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Queue for completed spans.
#[derive(Debug)]
pub(super) struct SpanQueue {
    spans: mpsc::Sender<SpanData>,
    dropped: Arc<AtomicU64>,
}

impl SpanProcessor for SpanQueue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if span.span_context.is_sampled() && self.spans.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// Handle of the task that sends spans.
#[derive(Debug)]
pub(super) struct SpanSender {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl SpanSender {
    pub(super) fn start<E: SpanExporter + 'static>(
        mut exporter: E,
        resource: &Resource,
        url: String,
    ) -> (Self, SpanQueue) {
        exporter.set_resource(resource);
        let (spans, queue) = mpsc::channel(SPAN_QUEUE_MAX);
        let (stop, stopped) = watch::channel(false);
        let dropped = Arc::new(AtomicU64::new(0));
        let sending = SendTask {
            exporter,
            queue,
            dropped: dropped.clone(),
            url,
            failing: false,
        };
        let task = tokio::spawn(sending.run(stopped));
        (Self { stop, task }, SpanQueue { spans, dropped })
    }

    /// Sends the queued spans and stops the task.
    pub(super) async fn finish(self) {
        self.stop.send_replace(true);
        let abort = self.task.abort_handle();
        if timeout(FLUSH_TIMEOUT, self.task).await.is_err() {
            abort.abort();
        }
    }
}

struct SendTask<E> {
    exporter: E,
    queue: mpsc::Receiver<SpanData>,
    dropped: Arc<AtomicU64>,
    url: String,
    failing: bool,
}

impl<E: SpanExporter> SendTask<E> {
    async fn run(mut self, mut stop: watch::Receiver<bool>) {
        loop {
            let mut batch = Vec::new();
            let stopped = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => true,
                () = next_batch(&mut self.queue, &mut batch) => false,
            };
            if stopped {
                return self.flush(batch).await;
            }
            if !self.send(batch).await {
                tokio::select! {
                    biased;
                    _ = stop.wait_for(|stop| *stop) => {}
                    () = sleep(RETRY_DELAY) => {}
                }
            }
        }
    }

    /// Sends the remaining spans. Stops after an error.
    async fn flush(&mut self, mut batch: Vec<SpanData>) {
        loop {
            while batch.len() < SPAN_BATCH_MAX
                && let Ok(span) = self.queue.try_recv()
            {
                batch.push(span);
            }
            if batch.is_empty() || !self.send(std::mem::take(&mut batch)).await {
                return;
            }
        }
    }

    /// Sends spans and returns whether the collector accepted them.
    async fn send(&mut self, batch: Vec<SpanData>) -> bool {
        let count = batch.len() as u64;
        let sent = timeout(RESPONSE_TIMEOUT, self.exporter.export(batch)).await;
        let error = match sent {
            Ok(Ok(())) => None,
            Ok(Err(e)) => Some(e.to_string()),
            Err(_) => Some(format!("no response within {RESPONSE_TIMEOUT:?}")),
        };
        let failed = error.is_some();
        if let Some(error) = error {
            self.dropped.fetch_add(count, Ordering::Relaxed);
            if !self.failing {
                tracing::warn!(collector = self.url, error, "failed to export spans");
            }
        } else if self.failing {
            let dropped = self.dropped.swap(0, Ordering::Relaxed);
            tracing::info!(collector = self.url, dropped, "resumed export of spans");
        }
        self.failing = failed;
        !failed
    }
}

/// Waits for a span, and then for further ones. If the future is dropped, `batch` keeps the
/// received spans.
async fn next_batch(queue: &mut mpsc::Receiver<SpanData>, batch: &mut Vec<SpanData>) {
    let Some(span) = queue.recv().await else {
        // The provider was dropped. The task still waits for the stop.
        return std::future::pending().await;
    };
    batch.push(span);
    let until = Instant::now() + BATCH_DELAY;
    while batch.len() < SPAN_BATCH_MAX {
        match timeout_at(until, queue.recv()).await {
            Ok(Some(span)) => batch.push(span),
            Ok(None) | Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::{Tracer, TracerProvider};
    use opentelemetry_sdk::{error::OTelSdkError, trace::SdkTracerProvider};

    use super::*;

    /// Exporter that reports the size of each batch. It fails while `down` is true.
    #[derive(Debug)]
    struct Counting {
        batches: mpsc::Sender<usize>,
        down: watch::Receiver<bool>,
    }

    impl SpanExporter for Counting {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            if *self.down.borrow() {
                return Err(OTelSdkError::InternalFailure("down".to_owned()));
            }
            self.batches.send(batch.len()).await.unwrap();
            Ok(())
        }
    }

    struct Rig {
        provider: SdkTracerProvider,
        sender: SpanSender,
        dropped: Arc<AtomicU64>,
        batches: mpsc::Receiver<usize>,
        down: watch::Sender<bool>,
    }

    fn rig() -> Rig {
        let (tx, batches) = mpsc::channel(64);
        let down = watch::Sender::new(false);
        let exporter = Counting {
            batches: tx,
            down: down.subscribe(),
        };
        let (sender, queue) = SpanSender::start(exporter, &Resource::builder().build(), "u".into());
        let dropped = queue.dropped.clone();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(queue)
            .build();
        Rig {
            provider,
            sender,
            dropped,
            batches,
            down,
        }
    }

    impl Rig {
        fn spans(&self, count: usize) {
            let tracer = self.provider.tracer("t");
            (0..count).for_each(|_| drop(tracer.start("s")));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn spans_are_sent_in_batches_and_on_finish() {
        let mut rig = rig();
        rig.spans(SPAN_BATCH_MAX + 3);
        assert_eq!(rig.batches.recv().await, Some(SPAN_BATCH_MAX));
        assert_eq!(rig.batches.recv().await, Some(3));
        rig.spans(2);
        rig.sender.finish().await;
        assert_eq!(rig.batches.recv().await, Some(2));
        assert_eq!(rig.dropped.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn collector_outage_loses_some_spans_and_delivers_rest() {
        let mut rig = rig();
        rig.down.send_replace(true);
        let many = SPAN_QUEUE_MAX + 500;
        rig.spans(many);
        assert_eq!(rig.dropped.load(Ordering::Relaxed), 500);
        sleep(BATCH_DELAY * 2).await;
        rig.down.send_replace(false);
        // The outage drops one batch, and the collector receives the rest of the queue.
        let mut received = 0;
        while received < SPAN_QUEUE_MAX - SPAN_BATCH_MAX {
            received += rig.batches.recv().await.unwrap();
        }
        assert_eq!(received, SPAN_QUEUE_MAX - SPAN_BATCH_MAX);
        rig.sender.finish().await;
    }
}
