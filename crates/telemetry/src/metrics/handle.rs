//! Counter, gauge and histogram handles. Cloning one clones an `Arc`.

use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::{counter, exemplar, gauge};

use crate::trace::{self, TraceContext, TraceId};

/// A monotonic counter.
#[derive(Clone, Debug, Default)]
pub struct Counter(pub(crate) counter::Counter);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.0.inc();
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.inc_by(count);
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.get()
    }

    /// Raises the counter to `total`, to mirror a counter that is maintained elsewhere.
    pub fn catch_up(&self, total: u64) {
        self.0.inc_by(total.saturating_sub(self.0.get()));
    }
}

/// A value that goes up and down.
#[derive(Clone, Debug, Default)]
pub struct Gauge(pub(crate) gauge::Gauge<f64, AtomicU64>);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, value: f64) {
        self.0.set(value);
    }

    /// Replaces the value by a count (exact up to 2^53).
    pub fn set_count(&self, count: u64) {
        self.0.set(count as f64);
    }

    /// Adds one.
    pub fn inc(&self) {
        self.0.inc();
    }

    /// Subtracts one.
    pub fn dec(&self) {
        self.0.dec();
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> f64 {
        self.0.get()
    }
}

/// The exemplar filter (`OTEL_METRICS_EXEMPLAR_FILTER`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exemplars {
    /// Observations of sampled requests get an exemplar.
    Sampled,
    /// Observations of all requests get an exemplar.
    All,
    /// No observation gets an exemplar.
    None,
}

/// A process-wide setting.
static EXEMPLARS: AtomicU8 = AtomicU8::new(Exemplars::Sampled as u8);

impl Exemplars {
    /// Applies the filter to the process.
    pub(crate) fn install(self) {
        EXEMPLARS.store(self as u8, Ordering::Relaxed);
    }

    fn accepts(context: TraceContext) -> bool {
        let choice = EXEMPLARS.load(Ordering::Relaxed);
        choice == Self::All as u8 || (choice == Self::Sampled as u8 && context.sampled)
    }
}

/// The one label of an exemplar.
type ExemplarLabels = [(&'static str, TraceLabel); 1];

/// A trace ID that is formatted only when the metrics are scraped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TraceLabel(TraceId);

impl EncodeLabelValue for TraceLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        write!(encoder, "{}", self.0)
    }
}

/// A histogram. Observations of sampled requests have their trace ID as an exemplar.
#[derive(Clone, Debug)]
pub struct Histogram(pub(crate) exemplar::HistogramWithExemplars<ExemplarLabels>);

impl Histogram {
    pub(crate) fn new(buckets: &'static [f64]) -> Self {
        Self(exemplar::HistogramWithExemplars::new(buckets.iter().copied()))
    }

    /// Records `value` in the current trace context.
    pub fn observe(&self, value: f64) {
        self.observe_for(value, trace::current());
    }

    /// Records `value`, with `context` as the source of the exemplar.
    pub fn observe_for(&self, value: f64, context: Option<TraceContext>) {
        let exemplar = context
            .filter(|context| Exemplars::accepts(*context))
            .map(|context| [("trace_id", TraceLabel(context.trace_id))]);
        self.0.observe(value, exemplar, None);
    }
}
