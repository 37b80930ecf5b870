//! The export queue: batches of encoded spans, limited in spans and in bytes, and the task that sends them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use mutex::{Condvar, Mutex};
use opentelemetry_sdk::Resource;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::BoxError;
use super::otlp::{ExportHealth, OtlpExporter};
use super::request::append_span;
use crate::metrics::{Counter, Registry};
use crate::settings::{Batching, MAX_QUEUE_BYTES, OtlpConfig};

/// A batch ends before this size, because gRPC servers reject messages above 4 MiB by default.
const MAX_BATCH_BYTES: usize = 3 * 1024 * 1024;

/// Counts exported and dropped spans.
#[derive(Clone, Debug)]
pub(crate) struct SpanCounters {
    pub(super) exported: Counter,
    pub(super) queue_full: Counter,
    pub(super) export_failed: Counter,
}

impl SpanCounters {
    pub(crate) fn new(registry: &Registry) -> Self {
        let dropped = registry.counters(
            "telemetry_spans_dropped",
            "Sampled spans that were dropped before or during export.",
            &["reason"],
        );
        Self {
            exported: registry.counter("telemetry_spans_exported", "Spans exported successfully."),
            queue_full: dropped.with(&["queue_full"]),
            export_failed: dropped.with(&["export_failed"]),
        }
    }

    /// The spans that were dropped for any reason.
    pub(crate) fn dropped(&self) -> u64 {
        self.queue_full.get() + self.export_failed.get()
    }
}

/// The spans of one export request.
#[derive(Debug, Default)]
struct Batch {
    encoded: Vec<u8>,
    spans: usize,
}

#[derive(Debug, Default)]
struct State {
    open: Batch,
    sealed: VecDeque<Batch>,
    /// The buffer of the last exported batch. Reusing it saves a page fault for every few spans.
    spare: Vec<u8>,
    /// Spans that the exporter has not taken yet.
    spans: usize,
    /// The size of those spans and of the batch that is being exported.
    bytes: usize,
    sealed_batches: u64,
    finished_batches: u64,
}

impl State {
    /// Passes the open batch to the exporter. Returns false if it is empty.
    fn seal(&mut self) -> bool {
        if self.open.spans == 0 {
            return false;
        }
        let next = Batch { encoded: std::mem::take(&mut self.spare), spans: 0 };
        let batch = std::mem::replace(&mut self.open, next);
        self.sealed.push_back(batch);
        self.sealed_batches += 1;
        true
    }
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    batching: Batching,
    counters: SpanCounters,
    batch_sealed: Notify,
    batch_finished: Condvar,
}

/// The sending side of the queue. Dropping it stops the exporter.
#[derive(Debug)]
pub(super) struct Queue {
    shared: Arc<Shared>,
    exporter: Arc<OtlpExporter>,
    runtime: IoRuntime,
}

impl Queue {
    #[expect(
        clippy::disallowed_methods,
        reason = "the exporter belongs to the process, not a node"
    )]
    pub(super) fn start(
        config: &OtlpConfig,
        resource: &Resource,
        counters: SpanCounters,
    ) -> Result<Self, BoxError> {
        let runtime = IoRuntime::new()?;
        let exporter = {
            let _context = runtime.handle.enter();
            Arc::new(OtlpExporter::new(config, resource)?)
        };
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            batching: config.batching,
            counters,
            batch_sealed: Notify::new(),
            batch_finished: Condvar::new(),
        });
        runtime.handle.spawn(Arc::clone(&shared).drain(Arc::clone(&exporter)));
        Ok(Self { shared, exporter, runtime })
    }

    pub(super) fn health(&self) -> ExportHealth {
        ExportHealth::new(Arc::clone(&self.exporter), self.runtime.handle.clone())
    }

    /// Queues an encoded span, or drops and counts it if the queue is full.
    pub(super) fn push(&self, span: &[u8]) {
        let Shared { state, batching, counters, batch_sealed, .. } = &*self.shared;
        let mut state = state.lock();
        if state.spans >= batching.queue_spans || state.bytes + span.len() > MAX_QUEUE_BYTES {
            return counters.queue_full.inc();
        }
        let mut has_sealed = false;
        if state.open.encoded.len() + span.len() > MAX_BATCH_BYTES {
            has_sealed = state.seal();
        }
        state.bytes += append_span(&mut state.open.encoded, span);
        state.open.spans += 1;
        state.spans += 1;
        if state.open.spans >= batching.batch_spans {
            has_sealed = state.seal();
        }
        drop(state);
        if has_sealed {
            batch_sealed.notify_one();
        }
    }

    /// Blocks until the export of the queued spans has succeeded or failed. Returns false on a timeout.
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        let mut state = self.shared.state.lock();
        state.seal();
        self.shared.batch_sealed.notify_one();
        let last = state.sealed_batches;
        let is_pending = |state: &mut State| state.finished_batches < last;
        let (_state, result) =
            self.shared.batch_finished.wait_timeout_while(state, timeout, is_pending);
        !result.timed_out()
    }
}

impl Shared {
    /// Sends each batch when it is full, and an incomplete one at the configured interval.
    async fn drain(self: Arc<Self>, exporter: Arc<OtlpExporter>) {
        let mut request_buffer = BytesMut::new();
        let mut next_tick = Instant::now() + self.batching.delay;
        loop {
            if let Some(batch) = self.take_batch() {
                let lost = exporter.send(&batch.encoded, batch.spans as u64, &mut request_buffer);
                let lost = lost.await;
                self.finish_batch(batch, lost);
            } else if timeout_at(next_tick, self.batch_sealed.notified()).await.is_err() {
                next_tick = Instant::now() + self.batching.delay;
                let mut state = self.state.lock();
                if !state.seal() {
                    // An idle process keeps no buffers.
                    state.open = Batch::default();
                    state.spare = Vec::new();
                    request_buffer = BytesMut::new();
                }
            }
        }
    }

    fn take_batch(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        let batch = state.sealed.pop_front()?;
        state.spans -= batch.spans;
        Some(batch)
    }

    fn finish_batch(&self, mut batch: Batch, lost: u64) {
        self.counters.exported.add(batch.spans as u64 - lost);
        self.counters.export_failed.add(lost);
        let mut state = self.state.lock();
        state.bytes -= batch.encoded.len();
        state.finished_batches += 1;
        batch.encoded.clear();
        state.spare = batch.encoded;
        self.batch_finished.notify_all();
    }
}

/// A runtime with one thread for the exporter and its connections. It is separate from the service's
/// runtime, which stops before the last spans are sent.
#[derive(Debug)]
struct IoRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl IoRuntime {
    fn new() -> std::io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("otlp-io").enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for IoRuntime {
    /// Does not wait for a DNS lookup, which cannot be cancelled and would delay shutdown.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
