//! The routes of the coordinator as prepared requests.

use std::fmt::Display;
use std::time::Duration;

use api::coordinator::latest::{Instance, ServiceInstances};
use api::coordinator::{
    self as wire, CampaignRequest, Candidate, Cluster, CompactReply, CompactRequest, DeleteReply,
    Election, KeyPage, KeyValue, Lease, LeaseGrantRequest, LeaseId, LeaseList, LeaseRevoked, Lock,
    LockRequest, LockState, Member, MemberAddRequest, MemberAdded, MemberMoveRequest,
    MemberRemoved, PutReply, RegisterRequest, Registered, Released, ResignRequest, ServiceList,
    TransferRequest, Transferred, TxnReply, TxnRequest,
};
use bytes::Bytes;
use http::Method;
use percent_encoding::percent_decode_str;
use resilience::retry::Repeat;

use super::ListOptions;
use crate::http::{Call, Streaming};
use crate::request::{Opaque, Request, RequestFactory, Resource};

/// Builds the requests of a coordinator. See [`crate::request`]. Event streams are opened by the
/// methods of [`super::Coordinator`], which also enable failover.
#[derive(Clone, Debug)]
pub struct CoordinatorRequests(pub(super) RequestFactory);

/// Keys.
impl CoordinatorRequests {
    /// Reads the value of a key. The ETag of the response is the revision of its last change.
    pub fn get(&self, key: &[u8]) -> Request<Opaque> {
        self.0.key(Method::GET, wire::KEY, key)
    }

    /// Reads a key with its revisions and lease.
    pub fn get_meta(&self, key: &[u8]) -> Request<KeyValue> {
        self.0.key(Method::GET, wire::KEY, key).flag("meta", true)
    }

    /// Writes a key.
    pub fn put(&self, key: &[u8], value: impl Into<Bytes>) -> Request<PutReply> {
        self.0.key(Method::PUT, wire::KEY, key).body("application/octet-stream", value)
    }

    /// Deletes a key.
    pub fn delete(&self, key: &[u8]) -> Request<DeleteReply> {
        self.0.key(Method::DELETE, wire::KEY, key)
    }

    /// Deletes all keys that start with `prefix`.
    pub fn delete_prefix(&self, prefix: &[u8]) -> Request<DeleteReply> {
        self.delete(prefix).flag("prefix", true)
    }

    /// Lists a page of the keys that start with `prefix`.
    pub fn list(&self, prefix: &[u8], options: &ListOptions) -> Request<KeyPage> {
        // The cursor is a percent-encoded key.
        let start: Option<Vec<u8>> =
            options.start.as_deref().map(|cursor| percent_decode_str(cursor).collect());
        let request: Request<KeyPage> = self.0.get(wire::KEYS, &[]);
        request
            .bytes_parameter("prefix", Some(prefix))
            .bytes_parameter("start", start.as_deref())
            .parameter("limit", options.limit)
            .flag("keys_only", options.keys_only)
            .revision(options.revision)
    }

    /// Runs a transaction.
    pub fn txn(&self, request: &TxnRequest) -> Request<TxnReply> {
        self.0.post(wire::TXN, &[]).json(request)
    }

    /// Runs a transaction that only the server validates.
    pub fn txn_json(&self, request: &serde_json::Value) -> Request<TxnReply> {
        self.0.post(wire::TXN, &[]).json(request)
    }

    /// Discards the key history before a revision.
    pub fn compact(&self, revision: u64) -> Request<CompactReply> {
        self.0.post(wire::COMPACT, &[]).json(&CompactRequest { revision })
    }
}

/// Leases. An `id` is a [`LeaseId`] or its text.
impl CoordinatorRequests {
    /// Creates a lease. A retry is safe, because an unused lease expires.
    pub fn grant(&self, ttl_seconds: u64) -> Request<Lease> {
        let body = LeaseGrantRequest { ttl_seconds, id: None };
        self.0.post(wire::LEASES, &[]).json(&body).map(|call| call.repeat(Repeat::Safe))
    }

    /// Lists the leases.
    pub fn leases(&self) -> Request<LeaseList> {
        self.0.get(wire::LEASES, &[])
    }

    /// Reads a lease with its keys.
    pub fn lease(&self, id: impl Display) -> Request<Lease> {
        self.0.get(wire::LEASE, &[&id.to_string()])
    }

    /// Renews a lease.
    pub fn keepalive(&self, id: impl Display) -> Request<Lease> {
        self.0.put(wire::LEASE_KEEPALIVE, &[&id.to_string()])
    }

    /// Revokes a lease and deletes its keys.
    pub fn revoke(&self, id: impl Display) -> Request<LeaseRevoked> {
        self.0.delete(wire::LEASE, &[&id.to_string()])
    }
}

/// Locks and elections. Add an idempotency key to make a change safe to retry.
impl CoordinatorRequests {
    /// Acquires a lock.
    pub fn lock(&self, name: &str, request: &LockRequest) -> Request<Lock> {
        long_poll(self.0.post(wire::LOCK, &[name]).json(request), request.wait_seconds)
    }

    /// Releases a lock.
    pub fn unlock(&self, name: &str, lease: LeaseId) -> Request<Released> {
        self.0.delete(wire::LOCK, &[name]).parameter("lease", Some(lease))
    }

    /// Reads the holder and the waiters of a lock.
    pub fn lock_state(&self, name: &str) -> Request<LockState> {
        self.0.get(wire::LOCK, &[name])
    }

    /// Campaigns for leadership.
    pub fn campaign(&self, name: &str, request: &CampaignRequest) -> Request<Candidate> {
        long_poll(self.0.post(wire::CAMPAIGN, &[name]).json(request), request.wait_seconds)
    }

    /// Gives up leadership or withdraws a candidacy.
    pub fn resign(&self, name: &str, lease: LeaseId) -> Request<Released> {
        self.0.post(wire::RESIGN, &[name]).json(&ResignRequest { lease })
    }

    /// Reads the leader and the candidates of an election.
    pub fn election(&self, name: &str) -> Request<Election> {
        self.0.get(wire::ELECTION, &[name])
    }
}

/// Service discovery.
impl CoordinatorRequests {
    /// Lists the registered services.
    pub fn services(&self) -> Request<ServiceList> {
        self.0.get(wire::SERVICES, &[])
    }

    /// Lists the instances of a service, optionally filtered by health.
    pub fn service(&self, service: &str, healthy: Option<bool>) -> Request<ServiceInstances> {
        self.0.get(wire::SERVICE, &[service]).parameter("healthy", healthy)
    }

    /// Lists the services, counting only the instances that have all of `tags`.
    pub fn services_tagged(&self, tags: &[String]) -> Request<ServiceList> {
        tags.iter().fold(self.services(), |request, tag| request.parameter("tag", Some(tag)))
    }

    /// Lists the instances of a service that have all of `tags`, optionally filtered by health.
    pub fn service_tagged(
        &self,
        service: &str,
        healthy: Option<bool>,
        tags: &[String],
    ) -> Request<ServiceInstances> {
        let request = self.service(service, healthy);
        tags.iter().fold(request, |request, tag| request.parameter("tag", Some(tag)))
    }

    /// Reads, registers, changes or deregisters an instance.
    pub fn instance(
        &self,
        service: &str,
        instance: &str,
    ) -> Resource<RegisterRequest, Instance, Registered> {
        self.0.resource(wire::INSTANCE, &[service, instance])
    }

    /// Sends a heartbeat for an instance with a TTL check.
    pub fn heartbeat(&self, service: &str, instance: &str) -> Request<Registered> {
        let request = self.0.put(wire::INSTANCE_HEARTBEAT, &[service, instance]);
        request.map(|call| call.repeat(Repeat::Safe))
    }
}

/// Cluster administration.
impl CoordinatorRequests {
    /// Lists the members.
    pub fn cluster(&self) -> Request<Cluster> {
        self.0.get(wire::CLUSTER, &[])
    }

    /// Adds a member.
    pub fn add_member(&self, request: &MemberAddRequest) -> Request<MemberAdded> {
        self.0.post(wire::MEMBERS, &[]).json(request)
    }

    /// Permanently removes a member; with `force`, even if no reachable quorum remains.
    pub fn remove_member(&self, id: &str, force: bool) -> Request<MemberRemoved> {
        self.0.delete(wire::MEMBER, &[id]).flag("force", force)
    }

    /// Changes the peer URL of a member.
    pub fn move_member(&self, id: &str, peer_url: &str) -> Request<Member> {
        let body = MemberMoveRequest { peer_url: peer_url.to_owned() };
        self.0.patch(wire::MEMBER, &[id]).json(&body)
    }

    /// Promotes a learner to a voter.
    pub fn promote_member(&self, id: &str) -> Request<Member> {
        self.0.post(wire::MEMBER_PROMOTE, &[id])
    }

    /// Transfers leadership to the member with this ID or name.
    pub fn transfer(&self, to: &str) -> Request<Transferred> {
        self.0.post(wire::TRANSFER, &[]).json(&TransferRequest { to: to.to_owned() })
    }

    /// Downloads a backup. A `stale` one needs no quorum and may lack acknowledged writes.
    pub fn snapshot(&self, stale: bool) -> Request<Streaming> {
        self.0.get(wire::SNAPSHOT, &[]).flag("stale", stale)
    }
}

/// Sets the timeout to the requested wait plus a margin for the response.
fn long_poll<T>(request: Request<T>, wait_seconds: Option<u64>) -> Request<T> {
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
    let wait = Duration::from_secs(wait_seconds.unwrap_or(0));
    request.timeout(RESPONSE_TIMEOUT.saturating_add(wait)).map(Call::long_poll)
}
