//! The handle through which a protocol charges and throttles one client.

use std::time::{Duration, Instant};

use api::problem::Code;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio_util::sync::CancellationToken;

use super::accounts::Account;
use super::identity::{Identity, Kind};
use super::{RateLimits, State};
use crate::problem::Problem;

/// The `client` label of the clients that the file does not name, whose number has no bound.
const OTHER_CLIENTS: &str = "__other__";
/// The characters of a name that are percent-encoded in a metric label.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'\\').add(b',').add(b'%');
/// A stream pauses this much longer than its debt requires. Otherwise it would keep its client in debt,
/// and the client's other requests would all be rejected. The allowance accumulates in the meantime.
const STREAM_HEADROOM: Duration = Duration::from_millis(500);

/// A quantity whose rate is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource {
    /// Requests, commands, or messages of a request stream.
    Requests,
    /// Bytes in both directions.
    Bytes,
}

impl Resource {
    /// All resources.
    pub const ALL: &[Self] = &[Self::Requests, Self::Bytes];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Bytes => "bytes",
        }
    }
}

/// The rate limits of one client. Each call applies the current limits, so a connection may keep its
/// limiter across reloads.
#[derive(Clone, Debug)]
pub struct RateLimiter {
    limits: RateLimits,
    identity: Identity,
}

/// The limit that a client has exceeded.
struct Excess {
    resource: Resource,
    per_second: u32,
    wait: Duration,
}

impl Excess {
    fn new(account: &Account, resource: Resource, wait: Duration) -> Option<Self> {
        let per_second = account.quota(resource)?.permits;
        (!wait.is_zero()).then_some(Self { resource, per_second, wait })
    }
}

impl RateLimiter {
    pub(super) const fn new(limits: RateLimits, identity: Identity) -> Self {
        Self { limits, identity }
    }

    /// Charges usage that cannot be rejected. It may put the client into debt.
    pub fn charge(&self, resource: Resource, amount: u64) {
        self.with_account(|account, now| {
            account.limiter(resource)?.overdraw(amount, now);
            Some(())
        });
    }

    /// Returns the time for which the client must get no service, if it is in debt for one of
    /// `resources`. The pause is counted in the metrics.
    #[must_use]
    pub fn pause(&self, resources: &[Resource]) -> Option<Pause> {
        if !self.is_enabled() {
            return None;
        }
        // The token is read first, so that a reload during this call also ends the pause.
        let interrupt = self.limits.0.state.lock().interrupt.clone();
        let excess = self.with_account(|account, now| {
            let excess =
                |resource: &Resource| Excess::new(account, *resource, account.debt(*resource, now));
            resources.iter().filter_map(excess).max_by_key(|excess| excess.wait)
        })?;
        self.report(excess.resource, "delayed");
        Some(Pause { until: tokio::time::Instant::now() + excess.wait, interrupt })
    }

    /// Charges the next element of a stream. Returns the pause that must precede it, if earlier usage has
    /// put the client into debt.
    #[must_use]
    pub fn pace_stream(&self, resource: Resource, amount: u64) -> Option<Pause> {
        let pause = self.pause(&[resource]);
        self.charge(resource, amount);
        pause.map(|pause| Pause { until: pause.until + STREAM_HEADROOM, ..pause })
    }

    /// Returns the amount that an idle client may use without a pause, or `None` if it is unlimited. A
    /// protocol limits its batches to it, which keeps the pauses short.
    #[must_use]
    pub fn burst(&self, resource: Resource) -> Option<usize> {
        self.with_account(|account, _| Some(account.quota(resource)?.burst as usize))
    }

    /// Returns true if any client of this node has a limit.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.limits.is_enabled()
    }

    /// Takes the permit for one request. A rejected request is not charged.
    pub(super) fn take_request(&self) -> Result<(), Problem> {
        let excess = self.with_account(|account, now| {
            // Bytes are charged after they have been sent, so only their debt can reject a request.
            let byte_debt = account.debt(Resource::Bytes, now);
            if let Some(excess) = Excess::new(account, Resource::Bytes, byte_debt) {
                return Some(excess);
            }
            match account.limiter(Resource::Requests)?.try_take(1, now) {
                Ok(_) => None,
                Err(limited) => Excess::new(account, Resource::Requests, limited.retry_after),
            }
        });
        let Some(Excess { resource, per_second, wait }) = excess else { return Ok(()) };
        self.report(resource, "rejected");
        let kind = self.identity.kind.as_str();
        let name: String = self.identity.name.chars().take(200).collect();
        let unit = resource.as_str();
        let detail = format!(
            "rate limit exceeded: {kind} `{name}` is limited to {per_second} {unit} per second on \
             this node; retry later, or ask an operator to raise `{unit}_per_second`"
        );
        Err(Problem::new(Code::RateLimited, detail).with("limit", unit).retry_after(wait))
    }

    pub(super) fn refund(&self, resource: Resource, amount: u64) {
        self.with_account(|account, _| {
            account.limiter(resource)?.refund(amount);
            Some(())
        });
    }

    pub(super) fn is_for_token(&self) -> bool {
        self.identity.kind == Kind::Token
    }

    /// Calls `action` unless the client is unlimited.
    fn with_account<T>(&self, action: impl FnOnce(&Account, Instant) -> Option<T>) -> Option<T> {
        if !self.is_enabled() {
            return None;
        }
        let mut state = self.limits.0.state.lock();
        let State { policy, accounts, .. } = &mut *state;
        let now = self.limits.0.clock.now();
        action(accounts.open(policy, &self.identity, now)?, now)
    }

    fn report(&self, resource: Resource, action: &'static str) {
        let is_named = self.limits.0.state.lock().policy.named_limit(&self.identity).is_some();
        let name = if is_named { &*self.identity.name } else { OTHER_CLIENTS };
        let client = utf8_percent_encode(name, ESCAPED).to_string();
        let labels = [self.identity.kind.as_str(), &client, resource.as_str(), action];
        self.limits.0.throttled.with(&labels).inc();
        telemetry::trace::annotate_request("quartet.rate_limit.exceeded", resource.as_str());
    }
}

/// A period in which a client gets no service. It ends early if the limits change or the node drains.
#[derive(Clone, Debug)]
pub struct Pause {
    until: tokio::time::Instant,
    interrupt: CancellationToken,
}

impl Pause {
    /// Returns the time until the pause ends.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.interrupt.is_cancelled() {
            return Duration::ZERO;
        }
        self.until.saturating_duration_since(tokio::time::Instant::now())
    }

    /// Waits until the pause ends. It is cancel-safe.
    pub async fn wait(&self) {
        let _ = tokio::time::timeout_at(self.until, self.interrupt.cancelled()).await;
    }
}
