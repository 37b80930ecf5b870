//! Blocking queries: `?index=N` delays the response until the index of the result exceeds N.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use chassis::connections::Resource;
use chassis::long_poll;
use chassis::problem::Problem;
use tokio::time::Instant;

use super::call::Call;
use super::error::failed;
use super::params::Params;
use crate::cluster::stalls::{Requirement, StallSignal};
use crate::consul::{Scope, duration, index_floor};
use crate::error::Failure;
use crate::metrics::WaitingGauge;
use crate::store::{Revision, Snapshot};
use crate::subscriptions::RangeWaiter;

const DEFAULT_WAIT: Duration = Duration::from_secs(300);
const MAX_WAIT: Duration = Duration::from_secs(600);
/// Up to this fraction is added to the wait, so that queries do not all return together.
const JITTER: f64 = 1.0 / 16.0;
/// Subtracted from the client's deadline, so that the response still arrives in time.
const DEADLINE_MARGIN: Duration = Duration::from_millis(50);

pub(super) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");

/// Returns true for a request that may wait longer than the request timeout.
pub(super) fn may_block(request: &Request) -> bool {
    let query = request.uri().query().unwrap_or_default();
    request.method() == Method::GET
        && query.split('&').any(|pair| pair.starts_with("index=") || pair.starts_with("hash="))
}

/// Returns the longest time for which a query with these parameters blocks.
pub(super) fn longest_wait(params: &Params) -> Result<Duration, Problem> {
    Ok(wait(params)?.mul_f64(1.0 + JITTER))
}

fn wait(params: &Params) -> Result<Duration, Problem> {
    Ok(params.wait()?.filter(|wait| !wait.is_zero()).unwrap_or(DEFAULT_WAIT).min(MAX_WAIT))
}

/// The state that a query responds with.
pub(super) struct QueryResult {
    pub(super) store: Snapshot,
    pub(super) index: Revision,
    freshness: Freshness,
}

/// The headers that describe the age of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Freshness {
    has_leader: bool,
    last_contact: Duration,
}

impl Freshness {
    pub(super) const LINEARIZABLE: Self = Self { has_leader: true, last_contact: Duration::ZERO };

    pub(super) fn add_to(self, response: &mut Response) {
        let headers = response.headers_mut();
        let has_leader = if self.has_leader { "true" } else { "false" };
        headers.insert(KNOWN_LEADER, HeaderValue::from_static(has_leader));
        headers.insert(LAST_CONTACT, duration::millis(self.last_contact).into());
    }
}

impl QueryResult {
    /// Returns true if the client's result at the index `known` may be outdated. A restore or a
    /// forced recovery can lower the index, and Consul's clients then reset theirs.
    fn supersedes(&self, known: Revision) -> bool {
        if self.index >= known {
            return self.index > known;
        }
        // A lower index is news only if the history that the client has seen is lost. A compaction
        // that covers a lost history raises the floor.
        let mvcc = &self.store.mvcc;
        let is_compacted = known < mvcc.compacted() && self.index >= index_floor(&self.store);
        !is_compacted && mvcc.check_watch(Revision(known.0.saturating_add(1))).is_err()
    }

    /// Adds the headers without which clients cannot parse the response, even a 404.
    pub(super) fn respond(&self, response: impl IntoResponse) -> Response {
        let mut response = response.into_response();
        response.headers_mut().insert(INDEX, self.index.0.into());
        self.freshness.add_to(&mut response);
        response
    }
}

impl Call {
    /// Authorizes a read of `scope`, and waits as `?index` and `?wait` demand.
    pub(super) async fn query(&self, scope: Scope) -> Result<QueryResult, Problem> {
        let known = Revision(self.params.index()?);
        self.query_until(scope, |result| result.supersedes(known)).await
    }

    /// Reads `scope` without waiting.
    pub(super) async fn read(&self, scope: Scope) -> Result<QueryResult, Problem> {
        self.evaluate(&scope, self.snapshot().await?)
    }

    /// Like [`query`](Self::query), but waits until `has_changed` holds, whatever the index.
    pub(super) async fn query_until(
        &self,
        scope: Scope,
        has_changed: impl Fn(&QueryResult) -> bool,
    ) -> Result<QueryResult, Problem> {
        let wait = wait(&self.params)?;
        let result = self.evaluate(&scope, self.snapshot().await?)?;
        if has_changed(&result) {
            return Ok(result);
        }
        // The store copies what it changes for as long as a snapshot is held.
        drop(result);
        Box::pin(self.block(&scope, wait, has_changed)).await
    }

    /// A local read after a wakeup is still linearizable, because it is at least as new as the
    /// read at the start of the request. "No change" is confirmed with the leader.
    async fn block(
        &self,
        scope: &Scope,
        wait: Duration,
        has_changed: impl Fn(&QueryResult) -> bool,
    ) -> Result<QueryResult, Problem> {
        let mut end = Instant::now() + wait.mul_f64(1.0 + JITTER * rand::random::<f64>());
        if let Some(deadline) =
            self.deadline.and_then(|deadline| deadline.0.checked_sub(DEADLINE_MARGIN))
        {
            end = end.min(deadline.into());
        }
        let coordinator = self.app.coordinator();
        let is_stale = self.params.is_stale()?;
        let requirement = if is_stale { Requirement::LocalState } else { Requirement::Leader };
        let stall = StallSignal { requirement, ..self.app.stall_signal() };
        let mut waiter = RangeWaiter::new(coordinator.subscriber());
        let _consumption = self.consumer.poll("consul", self.watched_resource(scope));
        let _waiting = WaitingGauge::new(&self.consul.blocking_queries);
        loop {
            // `?max_stale` limits the age at the time of the response, not of the request.
            let store = if is_stale { self.snapshot().await? } else { coordinator.recent().await };
            let result = self.evaluate(scope, store)?;
            if has_changed(&result) {
                return Ok(result);
            }
            let ranges = scope.ranges(&result.store);
            drop(result);
            if waiter.set_ranges(ranges) {
                continue;
            }
            tokio::select! {
                changed = long_poll::mark(waiter.changed()) => if changed.is_none() {
                    break;
                },
                () = tokio::time::sleep_until(end) => break,
                () = self.app.draining().cancelled() => break,
                // A lock holder must learn that this member can no longer see changes.
                () = stall.clone().raised() => return Err(failed(Failure::NoLeader)),
            }
        }
        self.evaluate(scope, self.snapshot().await?)
    }

    /// Describes a blocking query for the list of consumers, with its name as the client has sent it.
    fn watched_resource(&self, scope: &Scope) -> Resource<'_> {
        match scope {
            Scope::Key(_) => Resource::new("key", &self.name),
            Scope::Prefix(_) => Resource::new("key-prefix", &self.name),
            // The ID of a session is a secret.
            Scope::Session(_) => Resource::new("session", b""),
            Scope::Health(_) | Scope::Definitions(_) => Resource::new("service", &self.name),
            Scope::Node(_) => Resource::new("node", &self.name),
            Scope::AllDefinitions | Scope::Everything => Resource::new("catalog", b""),
        }
    }

    fn evaluate(&self, scope: &Scope, store: Snapshot) -> Result<QueryResult, Problem> {
        let coordinator = self.app.coordinator();
        scope.authorize(coordinator, &store).map_err(failed)?;
        Ok(QueryResult { index: scope.index(&store), store, freshness: self.freshness()? })
    }

    pub(super) fn freshness(&self) -> Result<Freshness, Problem> {
        if !self.params.is_stale()? {
            return Ok(Freshness::LINEARIZABLE);
        }
        let has_leader = self.app.coordinator().has_leader();
        Ok(Freshness { has_leader, last_contact: self.consul.servers.last_contact() })
    }
}
