//! Request and byte rate limits per client, for all protocols. Each node enforces them on its own.
//!
//! A client has one GCRA limiter ([`resilience::rate`]) for requests and one for bytes. The size of a
//! response is unknown when its request is admitted, so bytes are charged afterwards and may overdraw
//! the limiter. The client then gets no further service until it has paid off that debt. A request of
//! any size therefore succeeds eventually, and the average rate still holds.
//!
//! | Protocol | Interface | A client over its limit |
//! | --- | --- | --- |
//! | HTTP and gRPC | [`RateLimiter::admit`], which the middleware calls | is rejected with 429 before the handler runs |
//! | Streams, and protocols other than HTTP | [`RateLimiter::charge`] and [`RateLimiter::pause`] | waits for a [`Pause`] |
//!
//! **Invariant:** a request is rejected only before its handler has started.
//!
//! **Invariant:** if no limit is configured, a request costs one atomic load, and no lock or allocation.

mod accounts;
mod identity;
mod limiter;
mod metered_body;
mod policy;
mod request_meter;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use http::request::Parts;
use mutex::Mutex;
use telemetry::metrics::{Counter, Family, Registry};
use tokio_util::sync::CancellationToken;

use crate::auth::Caller;
use crate::clock::Clock;
use crate::request_info::{self, CommonName};
use accounts::Accounts;
use identity::{Identity, Kind};

pub use limiter::{Pause, RateLimiter, Resource};
pub(crate) use policy::Policy;
pub use request_meter::{RequestMeter, charge_at_peer};

/// Returns the user that a request's credentials belong to.
type UserLookup = dyn Fn(&Parts) -> Option<Arc<str>> + Send + Sync;

/// The rate limits of a node. Clones share them.
#[derive(Clone)]
pub struct RateLimits(Arc<Shared>);

struct Shared {
    /// True if any client has a limit.
    is_enabled: AtomicBool,
    state: Mutex<State>,
    clock: Clock,
    draining: CancellationToken,
    throttled: Family<Counter>,
    user_lookup: OnceLock<Box<UserLookup>>,
    renewal_routes: OnceLock<&'static [&'static str]>,
}

struct State {
    policy: Policy,
    accounts: Accounts,
    /// Canceled when the policy changes or the node drains, which ends all pauses.
    interrupt: CancellationToken,
}

impl RateLimits {
    pub(crate) fn new(clock: Clock, metrics: &Registry, draining: CancellationToken) -> Self {
        let state = State {
            policy: Policy::default(),
            accounts: Accounts::default(),
            interrupt: draining.child_token(),
        };
        let throttled = metrics.counters(
            "rate_limit_throttled",
            "Requests that were rejected, and connections or streams that were delayed, by a \
             client's rate limit",
            &["kind", "client", "limit", "action"],
        );
        Self(Arc::new(Shared {
            is_enabled: AtomicBool::new(false),
            state: Mutex::new(state),
            clock,
            draining,
            throttled,
            user_lookup: OnceLock::new(),
            renewal_routes: OnceLock::new(),
        }))
    }

    /// Applies `policy` and frees the state of idle clients. Returns true if the policy has changed.
    pub(crate) fn update(&self, policy: Policy) -> bool {
        let mut state = self.0.state.lock();
        state.accounts.remove_idle(self.0.clock.now());
        if state.policy == policy {
            return false;
        }
        self.0.is_enabled.store(policy.has_limits(), Ordering::Relaxed);
        state.policy = policy;
        state.interrupt.cancel();
        state.interrupt = self.0.draining.child_token();
        true
    }

    /// Returns true if any client has a limit. A reload can change that.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.is_enabled.load(Ordering::Relaxed)
    }

    /// Identifies the users of a service that authenticates clients itself. The middleware calls `lookup`
    /// for requests without a token of the tokens file. Only the first call has an effect.
    pub fn set_user_lookup(
        &self,
        lookup: impl Fn(&Parts) -> Option<Arc<str>> + Send + Sync + 'static,
    ) {
        let _ = self.0.user_lookup.set(Box::new(lookup));
    }

    /// Lists the prefixes of the route patterns that renew leases. A client has a second allowance of the
    /// same size for them, so that its other requests cannot make it lose its leases. Only the first call
    /// has an effect.
    pub fn set_renewal_routes(&self, prefixes: &'static [&'static str]) {
        let _ = self.0.renewal_routes.set(prefixes);
    }

    /// Returns the limiter of a client by its token, or else by the common name of its certificate.
    /// Returns `None` for an anonymous client.
    #[must_use]
    pub fn of_client(&self, caller: &Caller, common_name: Option<&str>) -> Option<RateLimiter> {
        let identity = match caller.name() {
            Some(name) => Identity::new(Kind::Token, name),
            None => Identity::new(Kind::Certificate, common_name?),
        };
        Some(RateLimiter::new(self.clone(), identity))
    }

    /// Returns the limiter of the subject of a verified JSON Web Token.
    #[must_use]
    pub fn of_subject(&self, issuer: &str, subject: &str) -> RateLimiter {
        let identity =
            Identity { issuer: Some(issuer.into()), ..Identity::new(Kind::Subject, subject) };
        RateLimiter::new(self.clone(), identity)
    }

    /// Returns the limiter of an authorized request's client, or `None` if that is anonymous.
    pub(crate) fn of_request(&self, request: &mut Request) -> Option<RateLimiter> {
        let mut identity = self.identify(request)?;
        if let Some(prefixes) = self.0.renewal_routes.get()
            && let Some(route) = request_info::route(request.extensions())
        {
            identity.is_renewal = prefixes.iter().any(|prefix| route.starts_with(prefix));
        }
        Some(RateLimiter::new(self.clone(), identity))
    }

    fn identify(&self, request: &mut Request) -> Option<Identity> {
        if let Some(name) = request.extensions().get::<Caller>().and_then(Caller::name) {
            return Some(Identity::new(Kind::Token, name));
        }
        if let Some(lookup) = self.0.user_lookup.get() {
            let (head, body) = std::mem::take(request).into_parts();
            let user = lookup(&head);
            *request = Request::from_parts(head, body);
            if let Some(user) = user {
                return Some(Identity::new(Kind::User, user));
            }
        }
        // Unlike `client_common_name`, this ignores proxy headers, which any client can send.
        let CommonName(name) = request.extensions().get()?;
        Some(Identity::new(Kind::Certificate, Arc::clone(name)))
    }
}

impl fmt::Debug for RateLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimits").field("is_enabled", &self.is_enabled()).finish_non_exhaustive()
    }
}
