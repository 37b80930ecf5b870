//! Locks and elections over both APIs, behind one wait queue interface.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sim::history::Outcome;
use sim::linearizability::lock::Ret;

use super::etcd;
use super::http::{CallResult, send};
use crate::cluster::Endpoint;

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
}

/// A lock or an election. Both share one namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitQueue {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
}

/// The wait queues of a run.
pub(super) const WAIT_QUEUES: [WaitQueue; 4] = [
    WaitQueue { name: "door", kind: Kind::Lock },
    WaitQueue { name: "gate", kind: Kind::Lock },
    WaitQueue { name: "chair", kind: Kind::Election },
    WaitQueue { name: "bench", kind: Kind::EtcdElection },
];

/// Ownership of a lock or election.
pub(super) struct Ownership {
    pub(super) token: u64,
    lease: String,
    /// The leader key of an etcd election, which is needed to resign.
    leader: Value,
}

impl WaitQueue {
    /// Grants a lease if the API needs one from the client, and otherwise returns an empty ID.
    pub(super) async fn lease(&self, endpoint: &Endpoint) -> Option<String> {
        if self.kind != Kind::EtcdElection {
            return Some(String::new());
        }
        let body = json!({ "TTL": TTL_SECONDS.to_string() });
        let granted = etcd::call(endpoint, "/v3/lease/grant", body).await.success()?;
        granted["ID"].as_str().map(str::to_owned)
    }

    /// Waits a limited time for ownership.
    pub(super) async fn acquire(
        &self,
        endpoint: &Endpoint,
        owner: &str,
        lease: &str,
    ) -> Result<Ownership, Outcome<Ret>> {
        let (path, body) = match self.kind {
            Kind::Lock => (
                format!("/v1/locks/{}", self.name),
                json!({ "ttl_seconds": TTL_SECONDS, "wait_seconds": 1, "owner": owner }),
            ),
            Kind::Election => (
                format!("/v1/elections/{}/campaign", self.name),
                json!({ "ttl_seconds": TTL_SECONDS, "wait_seconds": 1, "value": owner }),
            ),
            Kind::EtcdElection => {
                let (name, value) = (etcd::encode(self.name), etcd::encode(owner));
                let body = json!({ "name": name, "lease": lease, "value": value });
                ("/v3/election/campaign".to_owned(), body)
            }
        };
        let result =
            send(endpoint.request(Method::POST, &path).timeout(ACQUIRE_TIMEOUT).json(&body)).await;
        let Some(reply) = result.success() else {
            return Err(match result.complete() {
                // Another client is ahead in the queue, and may not know of its grant yet.
                Some((409, _)) => Outcome::Failed,
                _ => self.failure(&result),
            });
        };
        Ok(match self.kind {
            Kind::Lock | Kind::Election => Ownership {
                token: reply["fencing_token"].as_u64().expect("a token"),
                lease: reply["lease"].as_str().expect("a lease").to_owned(),
                leader: Value::Null,
            },
            Kind::EtcdElection => Ownership {
                token: etcd::number(&reply["leader"]["rev"]),
                lease: lease.to_owned(),
                leader: reply["leader"].clone(),
            },
        })
    }

    /// Renews the lease. Returns `Some(false)` if it has expired, and `None` if the call failed.
    pub(super) async fn renew(&self, endpoint: &Endpoint, ownership: &Ownership) -> Option<bool> {
        if self.kind == Kind::EtcdElection {
            let body = json!({ "ID": ownership.lease });
            let reply = etcd::call(endpoint, "/v3/lease/keepalive", body).await.success()?;
            // The response omits a TTL of zero.
            return reply["result"].is_object().then(|| !reply["result"]["TTL"].is_null());
        }
        let path = format!("/v1/leases/{}/keepalive", ownership.lease);
        let result = send(endpoint.request(Method::PUT, &path)).await;
        match result.complete()? {
            (404, _) => Some(false),
            (200..300, _) => Some(true),
            _ => None,
        }
    }

    /// Releases the lock or resigns.
    pub(super) async fn release(&self, endpoint: &Endpoint, ownership: &Ownership) -> Outcome<Ret> {
        let (name, lease) = (self.name, &ownership.lease);
        let result = match self.kind {
            Kind::Lock => {
                send(endpoint.request(Method::DELETE, &format!("/v1/locks/{name}?lease={lease}")))
                    .await
            }
            Kind::Election => {
                let path = format!("/v1/elections/{name}/resign");
                send(endpoint.request(Method::POST, &path).json(&json!({ "lease": lease }))).await
            }
            Kind::EtcdElection => {
                let body = json!({ "leader": ownership.leader });
                etcd::call(endpoint, "/v3/election/resign", body).await
            }
        };
        match result.complete() {
            // The etcd API also returns 200 to a client that is no longer the leader.
            Some((200, _)) if self.kind == Kind::EtcdElection => Outcome::Done(Ret::Gone),
            Some((200, _)) => Outcome::Done(Ret::Released),
            Some((404, _)) => Outcome::Done(Ret::NotHeld),
            _ => self.failure(&result),
        }
    }

    fn failure(&self, result: &CallResult) -> Outcome<Ret> {
        match self.kind {
            Kind::EtcdElection => etcd::failure(result),
            Kind::Lock | Kind::Election => result.failure(),
        }
    }
}
