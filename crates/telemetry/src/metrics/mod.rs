//! Prometheus metrics: cheap, cloneable handles, and the registry that encodes them for `/metrics`.
//!
//! Names follow the Prometheus translation of OpenTelemetry names, as in
//! `http_server_request_duration_seconds`. A counter is registered without `_total`, which the
//! encoder adds.
//!
//! **Invariant:** a family has at most [`MAX_SERIES`] series, and further label values count as
//! `__other__`. Labels never contain IDs, keys or raw paths. A series that is labelled with the
//! name of an object has an [`Owner`], which removes it when the object is deleted.

mod alias;
mod encode;
mod family;
mod handle;
mod owner;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use mutex::Mutex;
use prometheus_client::registry;

pub use alias::Alias;
pub use encode::Format;
pub use family::{Family, MAX_SERIES, Overflow};
pub use handle::{Counter, Exemplars, Gauge, Histogram};
pub use owner::{Owner, SeriesCache};

/// Latency buckets from 100 µs to 10 s. The buckets of the semantic conventions start at 5 ms, by
/// which time most of our requests have finished.
pub const SECONDS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75,
    1.0, 2.5, 5.0, 7.5, 10.0,
];

/// All metrics of one process (or of one server under test). Clones share the content.
#[derive(Clone, Default)]
pub struct Registry {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    metrics: Mutex<registry::Registry>,
    aliases: Mutex<Vec<Alias>>,
    refreshers: Mutex<Vec<Box<dyn Fn() + Send + Sync>>>,
    samplers: Mutex<Vec<Sampler>>,
}

type Sampler = Box<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Registry {
    /// Registers a counter. `name` omits `_total`.
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        let counter = Counter::default();
        self.register(name, help, counter.0.clone());
        counter
    }

    /// Registers a gauge.
    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        let gauge = Gauge::default();
        self.register(name, help, gauge.0.clone());
        gauge
    }

    /// Registers a histogram with exemplars. `buckets` are ascending upper bounds.
    pub fn histogram(&self, name: &str, help: &str, buckets: &'static [f64]) -> Histogram {
        let histogram = Histogram::new(buckets);
        self.register(name, help, histogram.0.clone());
        histogram
    }

    /// Registers a family of counters with these label names.
    pub fn counters(
        &self,
        name: &str,
        help: &str,
        labels: &'static [&'static str],
    ) -> Family<Counter> {
        let family = Family::new(labels, Counter::default);
        self.register(name, help, family.encoded());
        family
    }

    /// Registers a family of gauges with these label names.
    pub fn gauges(&self, name: &str, help: &str, labels: &'static [&'static str]) -> Family<Gauge> {
        let family = Family::new(labels, Gauge::default);
        self.register(name, help, family.encoded());
        family
    }

    /// Registers a family of histograms with these label names.
    pub fn histograms(
        &self,
        name: &str,
        help: &str,
        labels: &'static [&'static str],
        buckets: &'static [f64],
    ) -> Family<Histogram> {
        let family = Family::new(labels, move || Histogram::new(buckets));
        self.register(name, help, family.encoded());
        family
    }

    /// Exposes a metric under a second name. The metric may be registered later.
    pub fn alias(&self, alias: Alias) {
        self.shared.aliases.lock().push(alias);
    }

    /// Registers an existing family.
    pub(crate) fn register_family(&self, name: &str, help: &str, family: &Family<Histogram>) {
        self.register(name, help, family.encoded());
    }

    /// Runs `refresh` before every encoding, for values that are sampled on demand. It must not
    /// block or register metrics.
    pub fn before_encoding(&self, refresh: impl Fn() + Send + Sync + 'static) {
        self.shared.refreshers.lock().push(Box::new(refresh));
    }

    /// Awaits `sample` before every [`Self::scrape`]: for gauges whose source is asynchronous. It must
    /// limit its own duration.
    pub fn before_scrape<F>(&self, sample: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.shared.samplers.lock().push(Box::new(move || Box::pin(sample())));
    }

    /// Runs the samplers of [`Self::before_scrape`], then encodes all metrics.
    pub async fn scrape(&self, format: Format) -> String {
        let samples: Vec<_> = self.shared.samplers.lock().iter().map(|sample| sample()).collect();
        for sample in samples {
            sample.await;
        }
        self.encode(format)
    }

    /// Encodes all metrics.
    #[must_use]
    pub fn encode(&self, format: Format) -> String {
        for refresh in self.shared.refreshers.lock().iter() {
            refresh();
        }
        encode::encode(&self.shared.metrics.lock(), &self.shared.aliases.lock(), format)
    }

    fn register(&self, name: &str, help: &str, metric: impl registry::Metric) {
        // The encoder appends a full stop to every help text.
        self.shared.metrics.lock().register(name, help.trim_end_matches('.'), metric);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_gauges_and_histograms_are_encoded() {
        let registry = Registry::default();
        registry.counter("orders", "Orders taken.").add(3);
        registry.gauge("depth", "Depth.").set(2.5);
        registry.histogram("wait_seconds", "Wait.", SECONDS).observe(0.0002);
        let text = registry.encode(Format::OpenMetrics);
        for line in [
            "# HELP orders Orders taken.\n",
            "# TYPE orders counter\n",
            "orders_total 3\n",
            "depth 2.5\n",
            "wait_seconds_bucket{le=\"0.00025\"} 1\n",
            "wait_seconds_count 1\n",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn family_keeps_one_series_per_label_set() {
        let registry = Registry::default();
        let family = registry.counters("published", "Published.", &["topic"]);
        family.with(&["orders"]).add(1);
        family.with(&["orders"]).add(1);
        family.with(&["a\"b"]).add(1);
        let text = registry.encode(Format::OpenMetrics);
        assert!(text.contains("published_total{topic=\"orders\"} 2\n"), "{text}");
        assert!(text.contains("published_total{topic=\"a\\\"b\"} 1\n"), "{text}");
    }

    #[test]
    fn family_merges_series_beyond_limit() {
        let registry = Registry::default();
        let family = registry.gauges("lag", "Lag.", &["topic"]);
        for topic in 0..MAX_SERIES + 50 {
            family.with(&[&topic.to_string()]).set(1.0);
        }
        let text = registry.encode(Format::OpenMetrics);
        assert!(text.lines().count() < MAX_SERIES + 10);
        assert!(text.contains("lag{topic=\"__other__\"} 1.0\n"), "{text}");
    }

    #[test]
    fn set_all_keeps_largest_samples_and_removes_absent_ones() {
        let registry = Registry::default();
        let family = registry.gauges("lag", "Lag.", &["topic"]);
        let names: Vec<_> = (1..=MAX_SERIES + 3).map(|number| number.to_string()).collect();
        for (overflow, other) in [(Overflow::Sum, "6.0"), (Overflow::Max, "3.0")] {
            let samples = names.iter().map(|name| ([name.as_str()], name.parse().unwrap()));
            family.set_all(samples, overflow);
            let text = registry.encode(Format::OpenMetrics);
            assert!(text.contains(&format!("lag{{topic=\"__other__\"}} {other}\n")), "{text}");
            assert!(text.contains("lag{topic=\"4\"} 4.0\n") && !text.contains("\"3\""), "{text}");
        }
        family.set_all([(["new"], 1.0)], Overflow::Sum);
        let text = registry.encode(Format::OpenMetrics);
        let samples: Vec<_> = text.lines().filter(|line| line.starts_with("lag")).collect();
        assert_eq!(samples, ["lag{topic=\"new\"} 1.0"]);
    }

    #[test]
    fn sampled_values_are_refreshed_before_encoding() {
        let registry = Registry::default();
        let gauge = registry.gauge("now", "Now.");
        registry.before_encoding(move || gauge.set(7.0));
        assert!(registry.encode(Format::OpenMetrics).contains("now 7.0\n"));
    }
}
