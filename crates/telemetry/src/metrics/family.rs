//! Labelled metric families with a cardinality limit.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mutex::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::family::{self, MetricConstructor};
use prometheus_client::metrics::{MetricType, TypedMetric};

use super::handle::{Counter, Gauge, Histogram};

/// Maximum series per family. A family of this size encodes to about 100 KiB.
pub const MAX_SERIES: usize = 1000;

/// The label value of the series that collects everything beyond the limit.
const OTHER: &str = "__other__";

pub(super) type LabelSet = Vec<(&'static str, String)>;

/// Creates the metric of a new label set.
#[derive(Clone)]
struct Constructor<M>(Arc<dyn Fn() -> M + Send + Sync>);

impl<M> MetricConstructor<M> for Constructor<M> {
    fn new_metric(&self) -> M {
        (self.0)()
    }
}

/// Metrics of one name that differ in the values of fixed labels.
///
/// Use each family in one way: [`Self::with`] for label values from a closed set, a
/// [`super::Owner`] for objects that can be deleted, or [`Self::set_all`] for sampled gauges.
#[derive(Clone, Debug)]
pub struct Family<M>(Arc<Shared<M>>);

struct Shared<M> {
    labels: &'static [&'static str],
    constructor: Constructor<M>,
    series: family::Family<LabelSet, M, Constructor<M>>,
    /// Every series with the number of its owners. Adding or removing a series takes this lock.
    owners: Mutex<HashMap<LabelSet, usize>>,
    /// The number of series other than `__other__`.
    len: AtomicUsize,
}

impl<M> fmt::Debug for Shared<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Family").field("labels", &self.labels).finish_non_exhaustive()
    }
}

/// A family of any metric type, as an owner refers to it.
pub(super) trait Release: fmt::Debug + Send + Sync {
    /// Removes one owner from a series, and the series with its last owner.
    fn release(&self, labels: &LabelSet);
}

impl<M: Send + Sync> Release for Shared<M> {
    fn release(&self, labels: &LabelSet) {
        let mut owners = self.owners.lock();
        match owners.get_mut(labels) {
            Some(count) if *count > 1 => *count -= 1,
            _ => self.remove(&mut owners, labels),
        }
    }
}

impl<M> Shared<M> {
    fn remove(&self, owners: &mut HashMap<LabelSet, usize>, labels: &LabelSet) {
        self.series.remove(labels);
        if owners.remove(labels).is_some() && !is_overflow(labels) {
            self.len.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn is_overflow(labels: &LabelSet) -> bool {
    labels.iter().all(|(_, value)| value == OTHER)
}

/// The way in which [`Family::set_all`] combines the samples beyond [`MAX_SERIES`] into
/// `__other__`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// Their sum, for counts.
    Sum,
    /// Their maximum, for ages.
    Max,
}

impl Family<Gauge> {
    /// Replaces all series with `samples`, each of which has its label values and its value. Beyond
    /// [`MAX_SERIES`], the largest samples keep their labels, so that an alert names the worst objects.
    pub fn set_all<'a, const N: usize>(
        &self,
        samples: impl IntoIterator<Item = ([&'a str; N], f64)>,
        overflow: Overflow,
    ) {
        let mut samples: Vec<_> = samples.into_iter().collect();
        if samples.len() > MAX_SERIES {
            samples.sort_unstable_by(|(labels, value), (other_labels, other_value)| {
                other_value.total_cmp(value).then_with(|| labels.cmp(other_labels))
            });
            let rest = samples.drain(MAX_SERIES..).map(|(_, value)| value);
            let combined = match overflow {
                Overflow::Sum => rest.sum(),
                Overflow::Max => rest.fold(f64::NEG_INFINITY, f64::max),
            };
            samples.push(([OTHER; N], combined));
        }
        let current: HashSet<&[&str]> = samples.iter().map(|(values, _)| &values[..]).collect();
        let mut owners = self.0.owners.lock();
        let is_stale = |labels: &&LabelSet| {
            let values: [&str; N] = std::array::from_fn(|position| {
                let (_name, value) = &labels[position];
                value.as_str()
            });
            !current.contains(&values[..])
        };
        let stale: Vec<_> = owners.keys().filter(is_stale).cloned().collect();
        for labels in stale {
            self.0.remove(&mut owners, &labels);
        }
        drop(owners);
        for (values, value) in &samples {
            self.with(values).set(*value);
        }
    }
}

impl<M: Clone + Send + Sync + 'static> Family<M> {
    pub(super) fn releaser(&self) -> Arc<dyn Release> {
        self.0.clone()
    }
}

impl<M: Clone> Family<M> {
    pub(crate) fn new(
        labels: &'static [&'static str],
        constructor: impl Fn() -> M + Send + Sync + 'static,
    ) -> Self {
        let constructor = Constructor(Arc::new(constructor));
        let series = family::Family::new_with_constructor(constructor.clone());
        let owners = Mutex::default();
        let len = AtomicUsize::new(0);
        Self(Arc::new(Shared { labels, constructor, series, owners, len }))
    }

    /// Returns the metric for these label values, given in label order. It allocates and takes a
    /// lock, so keep the handle on a hot path.
    #[must_use]
    pub fn with(&self, values: &[&str]) -> M {
        let find = |labels: LabelSet| self.get(&labels).or_else(|| self.acquire(&labels));
        find(self.label_set(values))
            .or_else(|| find(self.overflow_labels()))
            .unwrap_or_else(|| self.detached())
    }

    /// Removes a series.
    pub fn remove(&self, values: &[&str]) {
        self.0.remove(&mut self.0.owners.lock(), &self.label_set(values));
    }

    pub(super) fn label_set(&self, values: &[&str]) -> LabelSet {
        debug_assert_eq!(values.len(), self.0.labels.len(), "one value per label");
        self.0.labels.iter().copied().zip(values.iter().map(|value| (*value).to_owned())).collect()
    }

    pub(super) fn overflow_labels(&self) -> LabelSet {
        self.0.labels.iter().map(|label| (*label, OTHER.to_owned())).collect()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len.load(Ordering::Relaxed) >= MAX_SERIES
    }

    pub(super) fn get(&self, labels: &LabelSet) -> Option<M> {
        self.0.series.get(labels).map(|metric| M::clone(&metric))
    }

    /// A metric that is not exported.
    pub(super) fn detached(&self) -> M {
        self.0.constructor.new_metric()
    }

    /// Adds an owner to a series. Returns `None` if the series does not exist and the family is full.
    pub(super) fn acquire(&self, labels: &LabelSet) -> Option<M> {
        let mut owners = self.0.owners.lock();
        if !owners.contains_key(labels) && !is_overflow(labels) {
            if self.is_full() {
                return None;
            }
            self.0.len.fetch_add(1, Ordering::Relaxed);
        }
        *owners.entry(labels.clone()).or_default() += 1;
        Some(self.0.series.get_or_create_owned(labels))
    }

    pub(super) fn encoded(
        &self,
    ) -> family::Family<LabelSet, M, impl MetricConstructor<M> + use<M>> {
        self.0.series.clone()
    }
}

/// Implements the encoder's traits for the handles by delegation.
macro_rules! encoded_as_inner {
    ($($handle:ident),+) => {$(
        impl EncodeMetric for $handle {
            fn encode(&self, encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
                self.0.encode(encoder)
            }

            fn metric_type(&self) -> MetricType {
                self.0.metric_type()
            }
        }

        impl TypedMetric for $handle {
            const TYPE: MetricType = MetricType::$handle;
        }
    )+};
}

encoded_as_inner!(Counter, Gauge, Histogram);
