//! Caches the keys of each JWKS URL, and fetches them in background tasks.
//!
//! The first fetch starts when a route is loaded, and further ones follow at the refresh interval. A
//! token that a cached key has signed never waits for them. Any other token may be the first sign of a
//! key rotation, so its request schedules a fetch and waits for the result.
//!
//! **Invariant:** a token counts as forged only after a fetch that started later than its request.
//! **Invariant:** one fetch runs at a time, at most one starts per [`FETCH_COOLDOWN`], and no request can
//! cancel it.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use http::header::{ACCEPT, USER_AGENT};
use http::{HeaderMap, HeaderValue, Uri};
use mutex::{Mutex, MutexGuard};
use resilience::{Clock as _, SystemClock};
use runtime::Spawn as _;
use telemetry::metrics::{Counter, Family, Owner, Registry};
use telemetry::trace::WithContext as _;
use tokio::sync::{Semaphore, watch};

use super::key_set::KeySet;
use super::remote::Remote;
use crate::upstream::Upstreams;
use crate::upstream::pool::Pool;

/// Time for which keys stay in use after a refresh was due, while the issuer is unreachable.
const STALE_KEYS_GRACE: Duration = Duration::from_secs(3600);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_JWKS_BYTES: usize = 1024 * 1024;
/// Minimum time between the starts of two fetches, which limits the load that forged tokens cause.
const FETCH_COOLDOWN: Duration = Duration::from_secs(1);
/// Time after which a failed fetch is retried, unless a request needs the keys earlier.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of requests that wait for one JWKS. Forged tokens would otherwise use up
/// `limits.max_in_flight`.
const MAX_WAITING_FOR_KEYS: usize = 1024;

/// The key caches of all routes. Routes with the same URL and refresh interval share one, which
/// outlives a change of their other settings.
pub(crate) struct KeyCaches {
    caches: Mutex<HashMap<CacheId, Weak<KeyCache>>>,
    fetches: Family<Counter>,
}

#[derive(PartialEq, Eq, Hash)]
struct CacheId {
    url: Uri,
    refresh_interval: Duration,
}

/// The keys of one JWKS URL.
pub(super) struct KeyCache {
    jwks: Remote,
    pool: Pool,
    refresh_interval: Duration,
    state: watch::Sender<State>,
    waiting: Semaphore,
    fetches: Family<Counter>,
    series: Owner,
}

#[derive(Clone, Default)]
struct State {
    /// The result of the last successful fetch.
    fetched: Option<FetchedKeys>,
    phase: Phase,
    last_start: Option<Instant>,
    /// Number of fetches that have ended.
    completed: u64,
    /// The cause of the failure, if the last fetch failed.
    error: Option<Arc<str>>,
}

#[derive(Clone)]
struct FetchedKeys {
    keys: Arc<KeySet>,
    at: Instant,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// A task waits for the end of the cooldown.
    Scheduled,
    Fetching,
}

/// The reason why no key has verified a token.
pub(super) enum KeyError {
    /// None of the issuer's current keys has signed the token.
    NotSigned,
    /// The issuer's current keys are not known.
    Unavailable,
}

/// The state of a key cache, for the dashboard.
pub(crate) struct KeyStatus {
    /// Number of usable keys.
    pub keys: usize,
    /// Time since the last successful fetch.
    pub age: Option<Duration>,
    /// The cause of the failure, if the last fetch failed.
    pub error: Option<Arc<str>>,
}

impl KeyCaches {
    pub(crate) fn new(registry: &Registry) -> Self {
        let fetches = registry.counters(
            "gateway_jwks_fetches",
            "Fetches of an issuer's signing keys, by the outcome `ok` or `error`",
            &["url", "outcome"],
        );
        Self { caches: Mutex::default(), fetches }
    }

    /// Returns the cache for `jwks`. A new cache starts its first fetch.
    pub(super) fn open(
        &self,
        jwks: &Remote,
        refresh_interval: Duration,
        upstreams: &Upstreams,
    ) -> Arc<KeyCache> {
        let id = CacheId { url: jwks.url().clone(), refresh_interval };
        let mut caches = self.caches();
        if let Some(cache) = caches.get(&id).and_then(Weak::upgrade) {
            return cache;
        }
        let cache = Arc::new(KeyCache {
            jwks: jwks.clone(),
            pool: jwks.new_pool(upstreams),
            refresh_interval,
            state: watch::Sender::default(),
            waiting: Semaphore::new(MAX_WAITING_FOR_KEYS),
            fetches: self.fetches.clone(),
            series: Owner::default(),
        });
        caches.insert(id, Arc::downgrade(&cache));
        cache.refresh_if_due();
        cache
    }

    /// Starts the refreshes that are due, closes idle connections, and forgets unused caches. Call it
    /// every second.
    pub(crate) fn maintain(&self) {
        self.caches().retain(|_, cache| {
            let Some(cache) = cache.upgrade() else { return false };
            cache.pool.sweep(SystemClock.now());
            cache.refresh_if_due();
            true
        });
    }

    /// Returns the hosts of the issuers whose last fetch has failed, in order.
    pub(crate) fn failing_hosts(&self) -> Vec<String> {
        let mut hosts = BTreeSet::new();
        for (id, cache) in self.caches().iter() {
            if cache.upgrade().is_some_and(|cache| cache.state.borrow().error.is_some()) {
                hosts.insert(id.url.host().unwrap_or_default().to_owned());
            }
        }
        hosts.into_iter().collect()
    }

    fn caches(&self) -> MutexGuard<'_, HashMap<CacheId, Weak<KeyCache>>> {
        self.caches.lock()
    }
}

impl KeyCache {
    /// Returns the result of `verify`, which returns `None` if none of the given keys has signed its token.
    /// It is then called again with newly fetched keys.
    pub(super) async fn verify_with<T>(
        self: &Arc<Self>,
        verify: impl Fn(&KeySet) -> Option<T>,
    ) -> Result<T, KeyError> {
        let mut state = self.state.borrow().clone();
        if let Some(result) = self.usable_keys(&state).and_then(&verify) {
            return Ok(result);
        }
        let _permit = self.waiting.try_acquire().map_err(|_| KeyError::Unavailable)?;
        // The issuer may have responded to a running fetch before it published the token's key.
        let conclusive_fetch = match state.phase {
            Phase::Fetching => state.completed + 2,
            Phase::Idle | Phase::Scheduled => state.completed + 1,
        };
        while state.completed < conclusive_fetch {
            state = self.next_fetch(state.completed).await;
            if let Some(result) = self.usable_keys(&state).and_then(&verify) {
                return Ok(result);
            }
            if state.error.is_some() {
                return Err(KeyError::Unavailable);
            }
        }
        Err(KeyError::NotSigned)
    }

    pub(super) fn status(&self) -> KeyStatus {
        let state = self.state.borrow().clone();
        let now = SystemClock.now();
        KeyStatus {
            keys: self.usable_keys(&state).map_or(0, KeySet::len),
            age: state.fetched.map(|fetched| now.saturating_duration_since(fetched.at)),
            error: state.error,
        }
    }

    fn usable_keys<'a>(&self, state: &'a State) -> Option<&'a KeySet> {
        let fetched = state.fetched.as_ref()?;
        let expiry = fetched.at + self.refresh_interval + STALE_KEYS_GRACE;
        (SystemClock.now() < expiry).then_some(&*fetched.keys)
    }

    /// Returns the state once more than `completed` fetches have ended.
    async fn next_fetch(self: &Arc<Self>, completed: u64) -> State {
        self.schedule_fetch_if(|state| state.completed == completed);
        let mut states = self.state.subscribe();
        let state = states.wait_for(|state| state.completed > completed).await;
        state.expect("the cache owns the sender").clone()
    }

    fn refresh_if_due(self: &Arc<Self>) {
        self.schedule_fetch_if(|state| {
            let interval = match state.error {
                Some(_) => RETRY_INTERVAL.min(self.refresh_interval),
                None => self.refresh_interval,
            };
            state.last_start.is_none_or(|start| SystemClock.now() >= start + interval)
        });
    }

    /// Spawns a fetch if `is_needed` holds and no other fetch is scheduled or running.
    fn schedule_fetch_if(self: &Arc<Self>, is_needed: impl FnOnce(&State) -> bool) {
        let is_scheduled = self.state.send_if_modified(|state| {
            let is_scheduled = state.phase == Phase::Idle && is_needed(state);
            if is_scheduled {
                state.phase = Phase::Scheduled;
            }
            is_scheduled
        });
        if !is_scheduled {
            return;
        }
        let cache = Arc::clone(self);
        let stop = self.pool.tasks().stop.clone();
        let task = async move {
            let result = stop.run_until_cancelled(cache.fetch_after_cooldown()).await;
            cache.publish(result.unwrap_or_else(|| Err("the gateway is stopping".to_owned())));
        };
        self.pool.tasks().tracker.spawn_essential("fetch_jwks", task.untraced());
    }

    async fn fetch_after_cooldown(&self) -> Result<KeySet, String> {
        let last_start = self.state.borrow().last_start;
        if let Some(last_start) = last_start {
            tokio::time::sleep_until((last_start + FETCH_COOLDOWN).into()).await;
        }
        self.state.send_modify(|state| {
            state.phase = Phase::Fetching;
            state.last_start = Some(SystemClock.now());
        });
        let result = self.fetch().await;
        if let Err(cause) = &result {
            tracing::warn!(url = %self.jwks, cause, "cannot fetch a JWKS");
        }
        let outcome = if result.is_ok() { "ok" } else { "error" };
        self.series.series(&self.fetches, &[&self.jwks.to_string(), outcome]).inc();
        result
    }

    async fn fetch(&self) -> Result<KeySet, String> {
        let headers = HeaderMap::from_iter([
            (ACCEPT, HeaderValue::from_static("application/json")),
            (USER_AGENT, HeaderValue::from_static("quartet-gateway")),
        ]);
        let response = self.jwks.get(&self.pool, headers, MAX_JWKS_BYTES, FETCH_TIMEOUT).await?;
        if !response.status().is_success() {
            return Err(format!("the server returned {}", response.status()));
        }
        match response.body() {
            Some(body) => KeySet::parse(body),
            None => Err(format!("the response exceeds {MAX_JWKS_BYTES} bytes")),
        }
    }

    /// Ends a fetch, and wakes the requests that wait for it. A failure keeps the previous keys.
    fn publish(&self, result: Result<KeySet, String>) {
        self.state.send_modify(|state| {
            state.phase = Phase::Idle;
            state.completed += 1;
            match result {
                Ok(keys) => {
                    let keys = Arc::new(keys);
                    state.fetched = Some(FetchedKeys { keys, at: SystemClock.now() });
                    state.error = None;
                }
                Err(cause) => state.error = Some(cause.into()),
            }
        });
    }
}

impl fmt::Debug for KeyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyCache").field("jwks", &self.jwks).finish_non_exhaustive()
    }
}
