//! The routes of the replica service as prepared requests.

use api::replica::{
    self as wire, BatchGetRequest, BatchGetResponse, BatchRequest, DemoteRequest, DigestResponse,
    DiscardedWrites, ElementsResponse, IncrementRequest, IncrementResponse, MoveSlots, MovingSlots,
    Page, Position, PrefixDeleted, PromoteRequest, Promoted, ReplicationStatus, SlotTable,
    TtlRequest, Verification, Written,
};
use bytes::Bytes;
use http::Method;
use resilience::retry::Repeat;

use crate::http::{Events, Streaming, encode_key};
use crate::request::{KeyRead, KeyWrite, Opaque, Request, RequestFactory};

impl KeyRead for BatchGetResponse {}
impl KeyRead for ElementsResponse {}
impl KeyWrite for IncrementResponse {}

/// Builds the requests of the replica service. See [`crate::request`].
///
/// The requests are not part of a [session](super::Replica::session); pass tokens explicitly with
/// [`Request::session_token`].
#[derive(Clone, Debug)]
pub struct ReplicaRequests(pub(super) RequestFactory);

/// Keys.
impl ReplicaRequests {
    /// Reads the value of a key. The ETag of the response is its version.
    pub fn get(&self, key: &[u8]) -> Request<Opaque> {
        self.0.key(Method::GET, wire::KEY, key)
    }

    /// Reads several keys, from one consistent view per replication group.
    pub fn get_many(&self, keys: &[impl AsRef<[u8]>]) -> Request<BatchGetResponse> {
        let body = BatchGetRequest::new(keys.iter().map(|key| encode_key(key.as_ref())).collect());
        self.0.post(wire::BATCH_GET, &[]).json(&body).map(|call| call.repeat(Repeat::Safe))
    }

    /// Lists a page of the elements of a Redis collection or stream. `cursor` is that of the previous
    /// page.
    pub fn elements(
        &self,
        key: &[u8],
        cursor: Option<&str>,
        limit: Option<usize>,
    ) -> Request<ElementsResponse> {
        let request = self.0.key(Method::GET, wire::ELEMENTS, key);
        request.parameter("cursor", cursor).parameter("limit", limit)
    }

    /// Writes a key. The content type is stored with the value.
    pub fn put(&self, key: &[u8], content_type: &str, value: impl Into<Bytes>) -> Request<Written> {
        self.0.key(Method::PUT, wire::KEY, key).body(content_type, value)
    }

    /// Writes a key with an empty value and no content type.
    pub fn put_empty(&self, key: &[u8]) -> Request<Written> {
        self.0.key(Method::PUT, wire::KEY, key)
    }

    /// Atomically adds to the integer in a key.
    pub fn increment(&self, key: &[u8], request: &IncrementRequest) -> Request<IncrementResponse> {
        self.0.key(Method::POST, wire::INCREMENT, key).json(request)
    }

    /// Sets the TTL of an existing key, or removes it with `None`.
    pub fn set_ttl(&self, key: &[u8], ttl_seconds: Option<u64>) -> Request<Written> {
        match ttl_seconds {
            Some(ttl) => self.0.key(Method::POST, wire::TTL, key).json(&TtlRequest::new(ttl)),
            None => self.0.key(Method::DELETE, wire::TTL, key),
        }
    }

    /// Deletes a key.
    pub fn delete(&self, key: &[u8]) -> Request<Written> {
        self.0.key(Method::DELETE, wire::KEY, key)
    }

    /// Deletes all keys that start with `prefix`, in several atomic steps.
    pub fn delete_prefix(&self, prefix: &[u8]) -> Request<PrefixDeleted> {
        self.0.delete(wire::KEYS, &[]).bytes_parameter("prefix", Some(prefix))
    }

    /// Lists a page of the keys that start with `prefix`. `start` is the previous page's `next`.
    pub fn list(&self, prefix: &[u8], start: Option<&str>, limit: Option<usize>) -> Request<Page> {
        let request = self.0.get(wire::KEYS, &[]).bytes_parameter("prefix", Some(prefix));
        request.parameter("start", start).parameter("limit", limit)
    }

    /// Applies several writes atomically.
    pub fn batch(&self, batch: &BatchRequest) -> Request<Written> {
        self.0.post(wire::BATCH, &[]).json(batch)
    }

    /// Applies a batch that only the server validates.
    pub fn batch_json(&self, batch: &serde_json::Value) -> Request<Written> {
        self.0.post(wire::BATCH, &[]).json(batch)
    }

    /// Streams the changes after a position, optionally only those of keys with a prefix.
    pub fn changes(&self, from: Option<Position>, prefix: Option<&[u8]>) -> Request<Events> {
        self.0.get(wire::CHANGES, &[]).parameter("from", from).bytes_parameter("prefix", prefix)
    }
}

/// Administration. A `group` is required if the store is sharded.
impl ReplicaRequests {
    /// Reads the role, position and lag of the node.
    pub fn replication(&self) -> Request<ReplicationStatus> {
        self.0.get(wire::REPLICATION, &[])
    }

    /// Like [`Self::replication`], for a node of `group`.
    pub fn group_replication(&self, group: Option<&str>) -> Request<ReplicationStatus> {
        self.replication().parameter("group", group)
    }

    /// Lists the members of a group.
    pub fn members(&self, group: Option<&str>) -> Request<wire::MemberListResponse> {
        self.0.get(wire::MEMBERS, &[]).parameter("group", group)
    }

    /// Adds a learner, which becomes a replica once it has caught up.
    pub fn add_member(
        &self,
        group: Option<&str>,
        request: &wire::MemberAddRequest,
    ) -> Request<wire::MemberAddResponse> {
        self.0.post(wire::MEMBERS, &[]).parameter("group", group).json(request)
    }

    /// Removes a member, and returns the remaining ones.
    pub fn remove_member(
        &self,
        group: Option<&str>,
        name: &str,
    ) -> Request<wire::MemberListResponse> {
        self.0.delete(wire::MEMBER, &[name]).parameter("group", group)
    }

    /// Reads the digest of the node's data, by default at its current position.
    pub fn digest(&self, at: Option<Position>) -> Request<DigestResponse> {
        self.0.get(wire::DIGEST, &[]).parameter("at", at)
    }

    /// Compares the digests of all members. With `count`, each node also rereads its records.
    pub fn verify(&self, group: Option<&str>, count: bool) -> Request<Verification> {
        self.0.get(wire::VERIFY, &[]).flag("count", count).parameter("group", group)
    }

    /// Makes a node the primary.
    pub fn promote(&self, request: &PromoteRequest) -> Request<Promoted> {
        self.0.post(wire::PROMOTE, &[]).json(request)
    }

    /// Makes the primary step down.
    pub fn demote(&self, request: &DemoteRequest) -> Request<Promoted> {
        self.0.post(wire::DEMOTE, &[]).json(request)
    }

    /// Reads the bandwidth limit of full resyncs. The default group is that of the receiving node.
    pub fn copy_limit(&self, group: Option<&str>) -> Request<wire::CopyLimitResponse> {
        self.0.get(wire::COPY_LIMIT, &[]).parameter("group", group)
    }

    /// Sets the copy limit of all nodes of a group, also for running transfers.
    pub fn set_copy_limit(
        &self,
        group: Option<&str>,
        mib_per_second: u64,
    ) -> Request<wire::CopyLimitResponse> {
        let body = wire::CopyLimitRequest::new(mib_per_second);
        self.0.put(wire::COPY_LIMIT, &[]).parameter("group", group).json(&body)
    }

    /// Returns each node of a group to its own setting `replication.copy_mib_per_second`.
    pub fn reset_copy_limit(&self, group: Option<&str>) -> Request<wire::CopyLimitResponse> {
        self.0.delete(wire::COPY_LIMIT, &[]).parameter("group", group)
    }

    /// Lists a page of the writes that a former primary discarded.
    pub fn discarded(&self, after: Option<Position>) -> Request<DiscardedWrites> {
        self.0.get(wire::DISCARDED, &[]).parameter("after", after)
    }

    /// Reads the slot table, or the slot and group of one key.
    pub fn slots(&self, key: Option<&[u8]>) -> Request<SlotTable> {
        self.0.get(wire::SLOTS, &[]).bytes_parameter("key", key)
    }

    /// Starts or cancels slot migrations.
    pub fn move_slots(&self, request: &MoveSlots) -> Request<MovingSlots> {
        self.0.post(wire::MOVE_SLOTS, &[]).json(request)
    }

    /// Downloads a backup. A `stale` one needs no quorum and may lack acknowledged writes.
    pub fn snapshot(&self, group: Option<&str>, stale: bool) -> Request<Streaming> {
        self.0.get(wire::SNAPSHOT, &[]).parameter("group", group).flag("stale", stale)
    }
}
