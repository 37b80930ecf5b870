//! Series that belong to an object, such as a queue or a route, and are removed with it.

use std::sync::{Arc, OnceLock};

use mutex::Mutex;

use super::family::{Family, LabelSet, Release};

/// Owns the series of one object. Retiring or dropping the owner removes them, which frees their
/// slots under [`super::MAX_SERIES`]. A series with several owners stays until the last one is gone.
///
/// **Invariant:** a retired owner creates no series, so a request that is still in flight when its
/// object is deleted cannot bring a series back.
#[derive(Debug, Default)]
pub struct Owner(Mutex<Claims>);

#[derive(Debug, Default)]
struct Claims {
    series: Vec<Claim>,
    is_retired: bool,
}

/// One series of an owner.
#[derive(Debug)]
struct Claim {
    family: Arc<dyn Release>,
    labels: LabelSet,
}

/// Remembers one series of an [`Owner`], so that a hot path finds it without a lock.
#[derive(Debug)]
pub struct SeriesCache<M> {
    own: OnceLock<M>,
    /// The `__other__` series, which is used while the family is full.
    overflow: OnceLock<M>,
}

impl<M> Default for SeriesCache<M> {
    fn default() -> Self {
        Self { own: OnceLock::new(), overflow: OnceLock::new() }
    }
}

impl Owner {
    /// The series with these label values, or `__other__` if the family is full. It allocates and takes
    /// locks: use [`Self::cached`] on a hot path.
    pub fn series<M: Clone + Send + Sync + 'static>(
        &self,
        family: &Family<M>,
        values: &[&str],
    ) -> M {
        self.claim(family, family.label_set(values)).unwrap_or_else(|| self.overflow(family))
    }

    /// Like [`Self::series`], through a cache that is always used with the same arguments. An object
    /// that counts as `__other__` gets its own series once the family has a free slot.
    pub fn cached<'a, M: Clone + Send + Sync + 'static>(
        &self,
        cache: &'a SeriesCache<M>,
        family: &Family<M>,
        values: &[&str],
    ) -> &'a M {
        if let Some(own) = cache.own.get() {
            return own;
        }
        if let Some(overflow) = cache.overflow.get()
            && family.is_full()
        {
            return overflow;
        }
        match self.claim(family, family.label_set(values)) {
            Some(own) => cache.own.get_or_init(|| own),
            None => cache.overflow.get_or_init(|| self.overflow(family)),
        }
    }

    /// Removes the series. Their handles stay usable, but are not exported.
    pub fn retire(&self) {
        let mut claims = self.0.lock();
        claims.is_retired = true;
        for Claim { family, labels } in std::mem::take(&mut claims.series) {
            family.release(&labels);
        }
    }

    fn overflow<M: Clone + Send + Sync + 'static>(&self, family: &Family<M>) -> M {
        self.claim(family, family.overflow_labels()).expect("`__other__` is exempt from the limit")
    }

    /// Returns `None` if the series does not exist and the family is full.
    fn claim<M: Clone + Send + Sync + 'static>(
        &self,
        family: &Family<M>,
        labels: LabelSet,
    ) -> Option<M> {
        let mut claims = self.0.lock();
        if claims.is_retired {
            return Some(family.detached());
        }
        let release = family.releaser();
        let is_same =
            |claim: &Claim| Arc::ptr_eq(&claim.family, &release) && claim.labels == labels;
        if claims.series.iter().any(is_same) {
            return Some(family.get(&labels).unwrap_or_else(|| family.detached()));
        }
        let metric = family.acquire(&labels)?;
        claims.series.push(Claim { family: release, labels });
        Some(metric)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.retire();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Counter, Format, MAX_SERIES, Registry};

    fn counters() -> (Registry, Family<Counter>) {
        let registry = Registry::default();
        let family = registry.counters("sent", "Sent.", &["queue"]);
        (registry, family)
    }

    fn samples(registry: &Registry) -> Vec<String> {
        let text = registry.encode(Format::Prometheus);
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn retired_owner_does_not_recreate_series() {
        let (registry, family) = counters();
        let owner = Owner::default();
        let used = SeriesCache::default();
        let unused = SeriesCache::default();
        owner.cached(&used, &family, &["a"]).inc();
        owner.series(&family, &["a"]).inc();
        assert_eq!(samples(&registry), [r#"sent_total{queue="a"} 2"#]);
        owner.retire();
        owner.cached(&used, &family, &["a"]).inc();
        owner.cached(&unused, &family, &["b"]).inc();
        owner.series(&family, &["c"]).inc();
        assert_eq!(samples(&registry), Vec::<String>::new());
    }

    #[test]
    fn shared_series_stays_until_last_owner_is_dropped() {
        let (registry, family) = counters();
        let first = Owner::default();
        let second = Owner::default();
        first.series(&family, &["a"]).inc();
        second.series(&family, &["a"]).inc();
        drop(first);
        assert_eq!(samples(&registry), [r#"sent_total{queue="a"} 2"#]);
        drop(second);
        assert_eq!(samples(&registry), Vec::<String>::new());
    }

    #[test]
    fn object_beyond_limit_gets_own_series_when_slot_is_freed() {
        let (registry, family) = counters();
        let filler = Owner::default();
        for queue in 0..MAX_SERIES {
            filler.series(&family, &[&queue.to_string()]).inc();
        }
        let late = Owner::default();
        let cache = SeriesCache::default();
        late.cached(&cache, &family, &["late"]).add(2);
        assert_eq!(samples(&registry).len(), MAX_SERIES + 1);
        drop(filler);
        late.cached(&cache, &family, &["late"]).add(3);
        let mut found = samples(&registry);
        found.sort();
        assert_eq!(found, [r#"sent_total{queue="__other__"} 2"#, r#"sent_total{queue="late"} 3"#]);
        drop(late);
        assert_eq!(samples(&registry), Vec::<String>::new());
    }
}
