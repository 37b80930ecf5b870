//! [`Etcd`]: one method for each etcd call that Quartet's services use.

use std::sync::Arc;
use std::time::Duration;

use api::etcd::{self as wire, Int};
use erased::boxed;
use http::HeaderValue;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use url::Url;

use super::auth::{self, Credentials, CredentialsSource, Session};
use super::failover::{Exchange, Failover, Request, Resend, Served, decode, erase};
use super::kv::{
    DeleteRequest, DeleteResponse, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use super::lease::{self, Lease, LeaseId};
use super::watch::{WatchRequest, WatchStream};
use super::watchdog::{Baseline, Watchdog};
use super::{Header, kv};
use crate::credentials::{FileWatcher, TokenFile};
use crate::http::Config;
use crate::{BoxError, Error, TlsConfig};

/// Client of one coordinator or etcd cluster. Clones share connections.
///
/// A call fails if no endpoint responds or the server rejects it: see [`Error::etcd_code`].
#[derive(Clone, Debug)]
pub struct Etcd {
    failover: Arc<Failover>,
    session: Option<Session>,
}

impl Etcd {
    /// Creates a client for the given endpoints.
    ///
    /// # Errors
    ///
    /// Fails if there is no URL, or a URL is not a valid base URL.
    pub fn new(nodes: impl IntoIterator<Item = Url>) -> Result<Self, Error> {
        Self::with(nodes, Arc::default(), None)
    }

    /// Like [`Etcd::new`], with TLS settings and an `Authorization` header for all requests.
    ///
    /// # Errors
    ///
    /// See [`Etcd::new`].
    pub fn with(
        nodes: impl IntoIterator<Item = Url>,
        trust: Arc<TlsConfig>,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, Error> {
        let config = Config {
            breaker: resilience::breaker::Config {
                open_max: Duration::from_secs(2),
                ramp: Duration::from_millis(500),
                ..Config::default().breaker
            },
            // Registration and discovery send so few requests that a 10% budget would allow almost
            // no retries.
            budget: resilience::budget::Config { permille: 500, floor_per_second: 5 },
            trust,
            authorization,
            ..Config::default()
        };
        let failover = Failover::new(nodes.into_iter().collect(), &config)?;
        Ok(Self { failover: Arc::new(failover), session: None })
    }

    /// Sends the current token of `file` with every request. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_token_file(&self, file: &Arc<TokenFile>) {
        self.failover.clients().for_each(|client| client.set_token_file(file));
    }

    /// Authenticates as `user` if the cluster has authentication enabled.
    #[must_use]
    pub fn with_credentials(self, user: Credentials) -> Self {
        self.with_session(CredentialsSource::new(user, None))
    }

    /// Like [`Self::with_credentials`], and `watcher` replaces `user` with the result of `read`. This
    /// item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_password_file(
        self,
        user: Credentials,
        watcher: &FileWatcher,
        read: impl Fn() -> Result<Credentials, BoxError> + Send + Sync + 'static,
    ) -> Self {
        let source = CredentialsSource::new(user, Some(Box::new(read)));
        watcher.watch("coordinator.password_file", &source);
        self.with_session(source)
    }

    fn with_session(self, source: Arc<CredentialsSource>) -> Self {
        Self { session: Some(Session::new(Arc::clone(&self.failover), source)), ..self }
    }

    /// Reads a range of keys.
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.unary("/v3/kv/range", request, Resend::Hedged).await
    }

    /// Reads the latest value of one key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<kv::KeyValue>, Error> {
        Ok(self.range(&RangeRequest::key(key)).await?.kvs.pop())
    }

    /// Writes one key. The request is never retried once it may have been applied, because a second
    /// execution would undo the writes of other clients.
    ///
    /// # Errors
    ///
    /// Returns code 5 (`NotFound`) if the lease has ended.
    pub async fn put(&self, request: &PutRequest) -> Result<Header, Error> {
        let response: wire::PutResponse =
            self.unary("/v3/kv/put", request, Resend::IfNotExecuted).await?;
        Ok(response.header.into())
    }

    /// Deletes keys. Like [`Etcd::put`], it is never retried once it may have been applied.
    pub async fn delete(&self, request: &DeleteRequest) -> Result<DeleteResponse, Error> {
        self.unary("/v3/kv/deleterange", request, Resend::IfNotExecuted).await
    }

    /// Runs a transaction. It is never retried once it may have been applied, because its own first
    /// attempt could make the comparison fail.
    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.unary("/v3/kv/txn", request, Resend::IfNotExecuted).await
    }

    /// Grants a lease. If a response is lost, the orphaned lease expires by itself.
    pub async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX).max(1);
        let request = wire::LeaseGrantRequest { ttl: Int(seconds), id: Int(0) };
        lease::granted(self.unary("/v3/lease/grant", &request, Resend::Hedged).await?)
    }

    /// Renews a lease and returns its TTL. `None` means that the lease has ended, and the caller
    /// must stop acting as its holder.
    pub async fn keepalive(&self, id: LeaseId) -> Result<Option<Duration>, Error> {
        let request = wire::LeaseRequest { id: Int(id.0) };
        let request = Request::new("/v3/lease/keepalive", &request, Resend::Hedged)?;
        // The response is a stream, so an error can arrive with status 200.
        let exchange: Exchange =
            |call| Box::pin(async { lease::renewed_ttl(call.send().await?.json()?).map(erase) });
        Ok(self.send_authenticated(request, exchange).await?.into_response())
    }

    /// Revokes a lease and deletes its keys. Revoking a lease that has already ended succeeds.
    pub async fn revoke(&self, id: LeaseId) -> Result<(), Error> {
        let request = wire::LeaseRequest { id: Int(id.0) };
        match self.unary::<IgnoredAny>("/v3/lease/revoke", &request, Resend::Hedged).await {
            Err(error) if error.etcd_code() == Some(5) => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// Opens a watch. The stream fails if its connection breaks or its endpoint is partitioned or
    /// unresponsive, and the next watch then uses another endpoint. [`super::Mirror`] reconnects
    /// automatically.
    pub async fn watch(&self, request: &WatchRequest) -> Result<WatchStream, Error> {
        let header = Header { revision: request.previous_revision(), ..Header::default() };
        self.watch_since(request, Baseline { header, count: None }).await
    }

    /// Opens a watch on a range whose state before the first event is `baseline`.
    pub(super) async fn watch_since(
        &self,
        request: &WatchRequest,
        baseline: Baseline,
    ) -> Result<WatchStream, Error> {
        let mut open = Request::new("/v3/watch", &request.to_wire(), Resend::Hedged)?;
        open.requires_leader = true;
        let exchange: Exchange = |call| Box::pin(async { call.stream().await.map(erase) });
        let served = self.send_authenticated(open, exchange).await?;
        let watchdog = Watchdog {
            etcd: self.clone(),
            endpoint: served.endpoint,
            request: request.clone(),
            baseline,
            progress: Arc::default(),
        };
        Ok(WatchStream::new(served.into_response(), watchdog))
    }

    /// Reads keys from one endpoint, which must have a leader.
    pub(super) async fn range_at(
        &self,
        endpoint: usize,
        request: &RangeRequest,
    ) -> Result<RangeResponse, Error> {
        let mut request = Request::new("/v3/kv/range", request, Resend::Hedged)?;
        request.requires_leader = true;
        request.pinned = Some(endpoint);
        Ok(self.send_authenticated(request, decode::<RangeResponse>).await?.into_response())
    }

    pub(super) fn failover(&self) -> &Failover {
        &self.failover
    }

    async fn unary<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &'static str,
        request: &impl Serialize,
        resend: Resend,
    ) -> Result<T, Error> {
        let request = Request::new(path, request, resend)?;
        Ok(self.send_authenticated(request, decode::<T>).await?.into_response())
    }

    /// Sends a request with the user's token, and once more with a new token if that is rejected.
    #[boxed]
    async fn send_authenticated(
        &self,
        mut request: Request,
        exchange: Exchange,
    ) -> Result<Served, Error> {
        let Some(session) = &self.session else {
            return self.failover.send(&request, exchange).await;
        };
        let token = session.token(None).await?;
        token.add_to(&mut request);
        match self.failover.send(&request, exchange).await {
            Err(error) if auth::is_auth_failure(&error) => {
                session.token(Some(&token)).await?.add_to(&mut request);
                self.failover.send(&request, exchange).await
            }
            result => result,
        }
    }
}
