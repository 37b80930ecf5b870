//! The client: one method per path that our services use.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::HeaderValue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use url::Url;

use super::auth::{self, Credentials, Session};
use super::failover::{Exchange, Failover, Request, Resend, Served};
use super::kv::{
    DeleteRequest, DeleteResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use super::lease::{GrantReply, KeepaliveReply, Lease, LeaseId, LeaseRequest};
use super::watch::{WatchRequest, WatchStream};
use super::watchdog::{Baseline, Watchdog};
use super::{Header, kv};
use crate::http::{Call, Config};
use crate::{Error, Trust};

/// Calls the nodes of one coordinator, or of one etcd. Clones share connections.
#[derive(Clone, Debug)]
pub struct Etcd {
    failover: Arc<Failover>,
    session: Option<Session>,
}

impl Etcd {
    /// A client of these nodes.
    ///
    /// # Errors
    ///
    /// When there is none, or one is not `http://host[:port]`.
    pub fn new(nodes: impl IntoIterator<Item = Url>) -> Result<Self, Error> {
        Self::with(nodes, Arc::default(), None)
    }

    /// The same, with a say in whose word counts for who a node on `https` is, and with an `Authorization` of
    /// its own.
    ///
    /// # Errors
    ///
    /// As [`Etcd::new`].
    pub fn with(
        nodes: impl IntoIterator<Item = Url>,
        trust: Arc<Trust>,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, Error> {
        let config = Config {
            breaker: resilience::breaker::Config {
                open_max: Duration::from_secs(2),
                ramp: Duration::from_millis(500),
                ..Config::default().breaker
            },
            // Registration, discovery and a few readers: the share of so little is nothing.
            budget: resilience::budget::Config { permille: 500, floor_per_second: 5 },
            trust,
            authorization,
            ..Config::default()
        };
        let failover = Failover::new(nodes.into_iter().collect(), &config)?;
        Ok(Self { failover: Arc::new(failover), session: None })
    }

    /// The same client, acting for a user where authentication is on. Where it is off, nobody asks.
    #[must_use]
    pub fn acting_for(self, user: Credentials) -> Self {
        Self { session: Some(Session::new(Arc::clone(&self.failover), user)), ..self }
    }

    /// Reads keys.
    ///
    /// # Errors
    ///
    /// When no node answers, or the answer is no.
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.unary("/v3/kv/range", request, Resend::Hedged).await
    }

    /// The newest value of one key.
    ///
    /// # Errors
    ///
    /// As [`Etcd::range`].
    pub async fn get(&self, key: &[u8]) -> Result<Option<kv::KeyValue>, Error> {
        Ok(self.range(&RangeRequest::key(key)).await?.kvs.pop())
    }

    /// Writes one key. Sent again when its answer is lost: the key then has the same value, with a
    /// higher revision.
    ///
    /// # Errors
    ///
    /// As [`Etcd::range`]; code 5 when the lease is gone.
    pub async fn put(&self, request: &PutRequest) -> Result<Header, Error> {
        let reply: PutResponse = self.unary("/v3/kv/put", request, Resend::AfterFailure).await?;
        Ok(reply.header)
    }

    /// Deletes keys. Sent again when its answer is lost: it then says that nothing was deleted.
    ///
    /// # Errors
    ///
    /// As [`Etcd::range`].
    pub async fn delete(&self, request: &DeleteRequest) -> Result<DeleteResponse, Error> {
        self.unary("/v3/kv/deleterange", request, Resend::AfterFailure).await
    }

    /// Compares, and carries out one of two branches. Never sent again once it may have been
    /// carried out: its own first attempt could fail the comparison.
    ///
    /// # Errors
    ///
    /// As [`Etcd::range`].
    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.unary("/v3/kv/txn", request, Resend::IfNotExecuted).await
    }

    /// Makes a lease. If the answer is lost, the lease that may exist ends by itself.
    ///
    /// # Errors
    ///
    /// As [`Etcd::range`].
    pub async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let seconds = ttl.as_secs().max(1);
        let request = LeaseRequest { id: LeaseId(0), ttl: Some(seconds.to_string()) };
        let reply: GrantReply = self.unary("/v3/lease/grant", &request, Resend::Hedged).await?;
        reply.into_lease()
    }

    /// Renews a lease. `None`: it is gone; stop acting as its owner.
    ///
    /// # Errors
    ///
    /// When no node answers.
    pub async fn keepalive(&self, id: LeaseId) -> Result<Option<Duration>, Error> {
        let request = LeaseRequest { id, ttl: None };
        let request = Request::new("/v3/lease/keepalive", &request, Resend::Hedged)?;
        // The response is a stream, so an error can arrive with status 200.
        let exchange: Exchange<Option<Duration>> =
            |call| Box::pin(async { call.send().await?.json::<KeepaliveReply>()?.into_ttl() });
        Ok(self.as_user(request, exchange).await?.response)
    }

    /// Ends a lease and deletes its keys. A lease that is gone already is no error.
    ///
    /// # Errors
    ///
    /// When no node answers.
    pub async fn revoke(&self, id: LeaseId) -> Result<(), Error> {
        let request = LeaseRequest { id, ttl: None };
        let reply: Result<serde::de::IgnoredAny, Error> =
            self.unary("/v3/lease/revoke", &request, Resend::Hedged).await;
        match reply {
            Err(error) if error.etcd_code() == Some(5) => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// Opens a watch. The stream fails when its connection breaks or its endpoint is partitioned or
    /// unresponsive, and the next watch then uses another endpoint. [`super::Mirror`] reconnects
    /// by itself.
    ///
    /// # Errors
    ///
    /// When no node answers.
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
        let mut open = Request::new("/v3/watch", &request.document(), Resend::Hedged)?;
        open.requires_leader = true;
        let Served { endpoint, response } =
            self.as_user(open, |call| Box::pin(call.stream())).await?;
        let (etcd, request) = (self.clone(), request.clone());
        let watchdog = Watchdog { etcd, endpoint, request, baseline, progress: Arc::default() };
        Ok(WatchStream::new(response, watchdog))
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
        Ok(self.as_user(request, decode).await?.response)
    }

    pub(super) fn failover(&self) -> &Failover {
        &self.failover
    }

    async fn unary<T: DeserializeOwned + 'static>(
        &self,
        path: &'static str,
        request: &impl Serialize,
        resend: Resend,
    ) -> Result<T, Error> {
        let request = Request::new(path, request, resend)?;
        Ok(self.as_user(request, decode).await?.response)
    }

    /// Sends a request with the user's token, and once more with a new token if that is rejected.
    async fn as_user<T>(
        &self,
        mut request: Request,
        exchange: Exchange<T>,
    ) -> Result<Served<T>, Error> {
        let Some(session) = &self.session else {
            return self.failover.send(&request, exchange).await;
        };
        let token = session.token(None).await?;
        token.put_on(&mut request);
        match self.failover.send(&request, exchange).await {
            Err(error) if auth::is_refused(&error) => {
                session.token(Some(&token)).await?.put_on(&mut request);
                self.failover.send(&request, exchange).await
            }
            outcome => outcome,
        }
    }
}

/// Sends a call and decodes its JSON response.
pub(super) fn decode<T: DeserializeOwned + 'static>(
    call: Call,
) -> BoxFuture<'static, Result<T, Error>> {
    Box::pin(async { call.send().await?.json() })
}
