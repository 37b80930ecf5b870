//! Locks and elections over all APIs, behind one wait queue interface.

use std::time::Duration;

use api::etcd::{
    Blob, HeaderOnly, Int, LeaderKey, LockRequest, LockResponse, RangeRequest, UnlockRequest,
    method,
};
use reqwest::Method;
use serde_json::{Value, json};
use sim::history::Outcome;
use sim::linearizability::lock::Ret;
use tokio::time::timeout;

use super::endpoint::Endpoint;
use super::etcd::{self, CallError, EtcdClient, Transport, blob, number};
use super::http::send;
use super::keepalive::KeepAlive;

/// Lease TTL, after which an abandoned lock is released.
pub(super) const TTL_SECONDS: u64 = 2;
/// Longer than the `wait_seconds` of any request.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);

/// The API through which a wait queue is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Lock,
    Election,
    /// An election over `/v3`, with a lease that the client grants itself.
    EtcdElection,
    /// A lock over gRPC, likewise.
    GrpcLock,
}

/// A lock or an election. Both share one namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitQueue {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
}

/// The wait queues of a run.
pub(super) const WAIT_QUEUES: [WaitQueue; 5] = [
    WaitQueue { name: "door", kind: Kind::Lock },
    WaitQueue { name: "gate", kind: Kind::Lock },
    WaitQueue { name: "chair", kind: Kind::Election },
    WaitQueue { name: "bench", kind: Kind::EtcdElection },
    WaitQueue { name: "latch", kind: Kind::GrpcLock },
];

/// Ownership of a lock or election.
pub(super) struct Ownership {
    pub(super) token: u64,
    handle: Handle,
}

/// The data with which an owner renews and releases.
enum Handle {
    Native { lease: String },
    Leader(LeaderKey),
    Lock { key: Blob, lease: Int },
}

impl WaitQueue {
    pub(super) const fn is_election(&self) -> bool {
        matches!(self.kind, Kind::Election | Kind::EtcdElection)
    }

    /// Grants a lease if the API needs one from the client, and otherwise returns ID 0.
    pub(super) async fn lease(&self, endpoint: &Endpoint) -> Option<Int> {
        let transport = match self.kind {
            Kind::Lock | Kind::Election => return Some(Int(0)),
            Kind::EtcdElection => Transport::Json,
            Kind::GrpcLock => Transport::Grpc,
        };
        EtcdClient { endpoint, transport }.grant(TTL_SECONDS).await.ok()
    }

    /// Returns the name by which the store's history identifies a waiter. The waiter of an etcd
    /// lock has no value, so its key identifies it.
    pub(super) fn owner(&self, value: String, lease: Int) -> String {
        if self.kind == Kind::GrpcLock { format!("{}/{:x}", self.name, lease.0) } else { value }
    }

    /// Waits a limited time for ownership.
    pub(super) async fn acquire(
        &self,
        endpoint: &Endpoint,
        owner: &str,
        lease: Int,
    ) -> Result<Ownership, Outcome<Ret>> {
        let name = self.name;
        let (path, field) = match self.kind {
            Kind::Lock => (format!("/v1/locks/{name}"), "owner"),
            Kind::Election => (format!("/v1/elections/{name}/campaign"), "value"),
            Kind::EtcdElection => {
                return self.campaign(endpoint, owner, lease).await.map_err(CallError::outcome);
            }
            Kind::GrpcLock => return self.lock(endpoint, lease).await.map_err(CallError::outcome),
        };
        let body = json!({ "ttl_seconds": TTL_SECONDS, "wait_seconds": 1, field: owner });
        let result =
            send(endpoint.request(Method::POST, &path).timeout(ACQUIRE_TIMEOUT).json(&body)).await;
        let Some(reply) = result.success() else {
            return Err(match result.complete() {
                // Another client is ahead in the queue, and may not know of its grant yet.
                Some((409, _)) => Outcome::Failed,
                _ => result.failure(),
            });
        };
        let lease = reply["lease"].as_str().expect("a lease").to_owned();
        let token = reply["fencing_token"].as_u64().expect("a token");
        Ok(Ownership { token, handle: Handle::Native { lease } })
    }

    async fn campaign(
        &self,
        endpoint: &Endpoint,
        owner: &str,
        lease: Int,
    ) -> Result<Ownership, CallError> {
        let body = json!({ "name": blob(self.name), "lease": lease, "value": blob(owner) });
        let request = endpoint.request(Method::POST, "/v3/election/campaign").json(&body);
        let mut reply: Value = etcd::parse(send(request.timeout(ACQUIRE_TIMEOUT)).await)?;
        let leader: LeaderKey = serde_json::from_value(reply["leader"].take()).expect("a leader");
        Ok(Ownership { token: number(leader.rev), handle: Handle::Leader(leader) })
    }

    async fn lock(&self, endpoint: &Endpoint, lease: Int) -> Result<Ownership, CallError> {
        let call = endpoint.grpc.call(method::LOCK, LockRequest { name: blob(self.name), lease });
        let LockResponse { header, key } = timeout(ACQUIRE_TIMEOUT, call).await??;
        // The fencing token is the creation revision of the key. Without it, the grant is recorded
        // like one whose response was lost.
        let get =
            RangeRequest { key: key.clone(), revision: header.revision, ..Default::default() };
        let client = EtcdClient { endpoint, transport: Transport::Grpc };
        let response = client.call(get).await.map_err(|_| CallError::Indeterminate)?;
        let waiter = response.kvs.first().expect("the key exists at the revision of the grant");
        Ok(Ownership { token: number(waiter.create_revision), handle: Handle::Lock { key, lease } })
    }

    /// Releases the lock or resigns.
    pub(super) async fn release(&self, endpoint: &Endpoint, ownership: &Ownership) -> Outcome<Ret> {
        let result = match &ownership.handle {
            Handle::Native { lease } => return self.release_native(endpoint, lease).await,
            Handle::Leader(leader) => {
                let request = endpoint.request(Method::POST, "/v3/election/resign");
                etcd::parse::<Value>(send(request.json(&json!({ "leader": leader }))).await)
                    .map(drop)
            }
            Handle::Lock { key, .. } => unlock(endpoint, key.clone()).await,
        };
        // The etcd API also reports success to a client that is no longer the owner.
        result.map_or_else(CallError::outcome, |()| Outcome::Done(Ret::Gone))
    }

    async fn release_native(&self, endpoint: &Endpoint, lease: &str) -> Outcome<Ret> {
        let name = self.name;
        let request = if self.is_election() {
            let path = format!("/v1/elections/{name}/resign");
            endpoint.request(Method::POST, &path).json(&json!({ "lease": lease }))
        } else {
            endpoint.request(Method::DELETE, &format!("/v1/locks/{name}?lease={lease}"))
        };
        let result = send(request).await;
        match result.complete() {
            Some((200, _)) => Outcome::Done(Ret::Released),
            Some((404, _)) => Outcome::Done(Ret::NotHeld),
            _ => result.failure(),
        }
    }
}

async fn unlock(endpoint: &Endpoint, key: Blob) -> Result<(), CallError> {
    let call = endpoint.grpc.call::<HeaderOnly>(method::UNLOCK, UnlockRequest { key });
    timeout(endpoint.timeout, call).await??;
    Ok(())
}

impl Ownership {
    /// Renews the lease. Returns `Some(false)` if it has expired, and `None` if the call failed.
    pub(super) async fn renew(&self, endpoint: &Endpoint) -> Option<bool> {
        let (transport, lease) = match &self.handle {
            Handle::Leader(leader) => (Transport::Json, leader.lease),
            Handle::Lock { lease, .. } => (Transport::Grpc, *lease),
            Handle::Native { lease } => {
                let path = format!("/v1/leases/{lease}/keepalive");
                return match send(endpoint.request(Method::PUT, &path)).await.complete()? {
                    (404, _) => Some(false),
                    (200..300, _) => Some(true),
                    _ => None,
                };
            }
        };
        KeepAlive::default().renew(EtcdClient { endpoint, transport }, lease).await
    }
}
