//! Admission control for webhook requests: circuit breakers, `Retry-After` and the concurrency
//! limit.
//!
//! This state is local to one broker.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use client::Url;
use messaging::ids::SubscriptionId;
use mutex::{Mutex, MutexGuard};
use resilience::breaker::{self, BreakerHandle, Guard};
use tokio::sync::Notify;

use super::attribution::Attribution;
use super::health::{FailureStreak, Health};

/// Exceeds the maximum request timeout of 300 seconds, so that a probe always ends first.
const PROBE_TIMEOUT: Duration = Duration::from_secs(330);

/// The endpoints that this broker pushes to.
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    hosts: Mutex<BTreeMap<String, Weak<BreakerHandle>>>,
    slots: Mutex<BTreeMap<SubscriptionId, Weak<Slots>>>,
    webhooks: Mutex<BTreeMap<SubscriptionId, Weak<Webhook>>>,
}

/// The endpoint of one subscription, shared by the partitions that this broker leads.
#[derive(Debug)]
pub(super) struct Webhook {
    pub(super) url: Url,
    /// Counts connection failures. All webhooks with the same scheme, host and port share it.
    host: Arc<BreakerHandle>,
    /// Counts failed requests. It is not shared, so one failing path does not pause the others.
    own: BreakerHandle,
    /// End of the delay that the endpoint requested.
    delayed_until: Mutex<Option<Instant>>,
    attribution: Mutex<Attribution>,
    pub(super) health: Health,
}

/// Admission of one request by the breakers of the host and of the webhook.
#[derive(Debug)]
pub(super) struct Permit {
    of_host: Guard,
    own: Guard,
}

impl Webhook {
    /// Admits one request, or returns the time until the next may be admitted.
    pub(super) fn enter(&self, now: Instant) -> Result<Permit, Duration> {
        if let Some(remaining) = self.requested_delay(now) {
            return Err(remaining);
        }
        let admit = |breaker: &BreakerHandle| {
            breaker.try_admit().map_err(|rejection| rejection.retry_after)
        };
        let own = admit(&self.own)?;
        Ok(Permit { of_host: admit(&self.host)?, own })
    }

    /// Admits no request before `until`.
    pub(super) fn delay_until(&self, until: Instant) {
        let mut delayed_until = self.delayed_until.lock();
        *delayed_until = (*delayed_until).max(Some(until));
    }

    /// The rest of the delay that the endpoint requested.
    pub(super) fn requested_delay(&self, now: Instant) -> Option<Duration> {
        let until = (*self.delayed_until.lock())?;
        (until > now).then(|| until - now)
    }

    /// The time until the next probe, and the trigger of the breaker that is open.
    pub(super) fn open_breaker(&self) -> Option<(Duration, &'static str)> {
        let host =
            self.host.retry_after().map(|remaining| (remaining, "connections to the host fail"));
        let own = self
            .own
            .retry_after()
            .map(|remaining| (remaining, "requests for several messages failed"));
        host.max(own)
    }

    /// Returns true while one of the breakers waits for the result of its probe.
    pub(super) fn is_probing(&self) -> bool {
        [&*self.host, &self.own].iter().any(|breaker| breaker.state() == breaker::State::HalfOpen)
    }

    pub(super) fn attribution(&self) -> MutexGuard<'_, Attribution> {
        self.attribution.lock()
    }
}

impl Permit {
    /// Reports the result of a request to the breakers of the host and of the webhook.
    pub(super) fn record(self, of_host: breaker::Outcome, own: breaker::Outcome) {
        self.of_host.record(of_host);
        self.own.record(own);
    }
}

impl Endpoints {
    /// Returns the state of a subscription's webhook. A changed URL starts with new state.
    pub(super) fn webhook(&self, id: SubscriptionId, url: &Url) -> Arc<Webhook> {
        let host = self.host(url);
        let mut webhooks = self.webhooks.lock();
        webhooks.retain(|_, webhook| webhook.strong_count() > 0);
        let existing = webhooks.get(&id).and_then(Weak::upgrade);
        if let Some(existing) = existing.filter(|existing| existing.url == *url) {
            return existing;
        }
        let webhook = Arc::new(Webhook {
            url: url.clone(),
            host,
            own: new_breaker(),
            delayed_until: Mutex::default(),
            attribution: Mutex::default(),
            health: Health::default(),
        });
        webhooks.insert(id, Arc::downgrade(&webhook));
        webhook
    }

    /// The webhook of a subscription, if this broker is pushing to it.
    pub(super) fn find(&self, id: SubscriptionId) -> Option<Arc<Webhook>> {
        self.webhooks.lock().get(&id)?.upgrade()
    }

    /// The failure of a webhook, if it is failing, and the time until it admits a request.
    pub(super) fn failing(
        &self,
        id: SubscriptionId,
        now: Instant,
    ) -> Option<(FailureStreak, Duration)> {
        let webhook = self.find(id)?;
        let remaining = webhook
            .requested_delay(now)
            .max(webhook.open_breaker().map(|(remaining, _)| remaining));
        Some((webhook.health.failing()?, remaining.unwrap_or_default()))
    }

    /// The breaker of one scheme, host and port.
    fn host(&self, url: &Url) -> Arc<BreakerHandle> {
        shared(&self.hosts, url.origin().ascii_serialization(), new_breaker)
    }

    /// Returns the concurrency limiter of a subscription, shared by the partitions that this broker
    /// leads.
    pub(super) fn slots(&self, id: SubscriptionId) -> Arc<Slots> {
        shared(&self.slots, id, Slots::default)
    }
}

fn shared<K: Ord, T>(map: &Mutex<BTreeMap<K, Weak<T>>>, key: K, new: impl FnOnce() -> T) -> Arc<T> {
    let mut map = map.lock();
    map.retain(|_, value| value.strong_count() > 0);
    if let Some(existing) = map.get(&key).and_then(Weak::upgrade) {
        return existing;
    }
    let value = Arc::new(new());
    map.insert(key, Arc::downgrade(&value));
    value
}

fn new_breaker() -> BreakerHandle {
    BreakerHandle::new(breaker::Config { probe_timeout: PROBE_TIMEOUT, ..Default::default() })
}

/// Counts the requests in flight of one subscription.
#[derive(Debug, Default)]
pub(super) struct Slots {
    taken: AtomicUsize,
    freed: Notify,
}

impl Slots {
    /// Takes a slot, unless `max` are taken.
    pub(super) fn take(self: &Arc<Self>, max: usize) -> Option<Slot> {
        let one_more = |taken| (taken < max).then_some(taken + 1);
        self.taken.try_update(Relaxed, Relaxed, one_more).ok().map(|_| Slot(self.clone()))
    }

    /// Number of requests in flight.
    pub(super) fn taken(&self) -> usize {
        self.taken.load(Relaxed)
    }

    /// Resolves when a slot is released.
    pub(super) async fn freed(&self) {
        self.freed.notified().await;
    }
}

/// The slot of one request in flight.
#[derive(Debug)]
pub(super) struct Slot(Arc<Slots>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Relaxed);
        self.0.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_breaker_is_shared_by_origin() {
        let endpoints = Endpoints::default();
        let host = |url: &str| endpoints.host(&url.parse().unwrap());
        let one = host("http://a/x");
        assert!(Arc::ptr_eq(&one, &host("http://a:80/y")));
        assert!(!Arc::ptr_eq(&one, &host("http://a:81/x")));
    }

    #[test]
    fn webhook_is_shared_until_url_changes() {
        let endpoints = Endpoints::default();
        let webhook = |url: &str| endpoints.webhook(SubscriptionId(1), &url.parse().unwrap());
        let one = webhook("http://a/x");
        assert!(Arc::ptr_eq(&one, &webhook("http://a/x")));
        one.health.failed(5, "500");
        let other = webhook("http://a/y");
        assert!(Arc::ptr_eq(&one.host, &other.host) && other.health.failing().is_none());
    }

    #[tokio::test]
    async fn failing_webhook_does_not_pause_others_on_its_host() {
        let endpoints = Endpoints::default();
        let webhook = |id, url: &str| endpoints.webhook(SubscriptionId(id), &url.parse().unwrap());
        let bad = webhook(1, "http://a/typo");
        let good = webhook(2, "http://a/x");
        let now = tokio::time::Instant::now().into_std();
        for _ in 0..5 {
            bad.enter(now).unwrap().record(breaker::Outcome::Success, breaker::Outcome::Failure);
        }
        bad.delay_until(now + Duration::from_secs(3));
        assert!(bad.open_breaker().is_some() && good.open_breaker().is_none());
        assert!(bad.enter(now).is_err() && good.enter(now).is_ok());
    }

    #[tokio::test]
    async fn longest_retry_after_delay_is_honoured() {
        let endpoint =
            Endpoints::default().webhook(SubscriptionId(1), &"http://a/".parse().unwrap());
        let now = tokio::time::Instant::now().into_std();
        endpoint.delay_until(now + Duration::from_secs(3));
        endpoint.delay_until(now + Duration::from_secs(2));
        assert_eq!(endpoint.enter(now + Duration::from_secs(1)).unwrap_err().as_secs(), 2);
        assert!(endpoint.enter(now + Duration::from_secs(3)).is_ok());
    }

    #[test]
    fn slots_are_limited() {
        let slots = Arc::new(Slots::default());
        let one = slots.take(1);
        assert!(one.is_some() && slots.take(1).is_none() && slots.take(2).is_some());
        drop(one);
        assert!(slots.take(1).is_some());
    }
}
