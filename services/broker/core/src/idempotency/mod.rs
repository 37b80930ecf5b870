//! `Idempotency-Key`: a duplicate is the same request, for the same incarnation of its target.
//!
//! A publish or send has a [`PublishKey`]. For another operation, such as a purge, seek or redrive, two
//! records make a retry safe:
//!
//! 1. The catalog stores the response to a completed request. Any broker returns it for a retry, and
//!    rejects the key for a different request.
//! 2. Each command that the request proposes to a queue or partition has a [`RequestId`], and the group
//!    applies it at most once. A retry after an unknown outcome therefore completes the first attempt.
//!
//! Both need entry version 10. Until every broker supports it, a request runs without a request ID,
//! and only the broker that served it remembers the response.

mod publish_key;
mod reuse_check;
mod target;

use std::sync::Arc;

use bytes::Bytes;
use erased::boxed;
use futures_util::future::BoxFuture;
use messaging::catalog::Catalog;
use messaging::ids::RequestId;
use messaging::request_results::RequestResults;
use mutex::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use crate::error::{LogError, MessageError};
use crate::features::Feature;
use crate::node::Node;
use crate::route::retryable_if_upgraded;
use crate::storage::state_machine::CatalogMachine;

pub use publish_key::PublishKey;
pub(crate) use publish_key::{compares_whole_requests, keyed_payload, message_digest};
pub(crate) use reuse_check::{PartitionKeyReuse, QueueKeyReuse, ReuseCheck};
pub use target::Target;

type Digest = [u8; 16];

/// An `Idempotency-Key`, scoped to the caller and the operation.
#[derive(Clone, Copy, Debug)]
pub struct ScopedKey(Digest);

/// A request that has an `Idempotency-Key`.
#[derive(Clone, Copy, Debug)]
pub struct KeyedRequest {
    key: ScopedKey,
    /// The digest of the request's content.
    fingerprint: Digest,
}

/// Hashes each part with its length, so that no two lists of parts have the same input.
fn digest(parts: &[&[u8]]) -> Digest {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    *hasher.finalize().first_chunk().expect("a SHA-256 digest has 32 bytes")
}

impl ScopedKey {
    /// `scope` has the key and everything that separates it from the same key of other requests.
    pub(crate) fn new(scope: &[&[u8]]) -> Self {
        Self(digest(scope))
    }

    /// Combines the key with the parts of the request that a retry must repeat.
    pub fn with_content(self, content: &[&[u8]]) -> KeyedRequest {
        KeyedRequest { key: self, fingerprint: digest(content) }
    }

    /// Returns the key as 32 hexadecimal digits.
    pub fn text(self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.0))
    }
}

impl KeyedRequest {
    /// The ID of the request's commands. A different request with the same key has another one.
    fn command_id(self) -> RequestId {
        RequestId::new(digest(&[&self.key.0, &self.fingerprint]))
    }

    /// The ID under which the response is stored.
    const fn response_id(self) -> RequestId {
        RequestId::new(self.key.0)
    }

    /// Encodes the stored form of a response: the fingerprint, then the JSON.
    fn encode(self, response: &impl Serialize) -> Vec<u8> {
        [&self.fingerprint[..], &to_json(response)].concat()
    }

    fn decode<T: DeserializeOwned>(self, stored: &[u8]) -> Result<T, MessageError> {
        let json = stored.strip_prefix(&self.fingerprint);
        from_json(json.ok_or(MessageError::IdempotencyMismatch)?)
    }
}

pub fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("requests and responses are valid JSON")
}

fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, MessageError> {
    serde_json::from_slice(json).map_err(|_| LogError::UnexpectedReply.into())
}

fn in_catalog(error: impl Into<MessageError>) -> MessageError {
    error.into().in_group(|| "catalog".to_owned())
}

/// Executes keyed requests at most once.
pub struct Idempotency {
    node: Arc<Node>,
    /// The responses that the catalog could not store.
    unreplicated: Mutex<RequestResults>,
}

impl Idempotency {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self { node: node.clone(), unreplicated: Mutex::default() }
    }

    /// Returns the stored response if `request` is a retry, and otherwise runs `execute`. An error is
    /// not stored.
    ///
    /// `execute` gets the ID for its commands. It runs again for a retry that arrives before the
    /// response is stored.
    pub async fn once<T, E, F>(
        &self,
        request: Option<KeyedRequest>,
        execute: impl FnOnce(Option<RequestId>) -> F,
    ) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<MessageError>,
        F: Future<Output = Result<T, E>>,
    {
        let Some(request) = request else { return Box::pin(execute(None)).await };
        let Lookup { stored, is_supported, is_full } = self.lookup(request.response_id()).await?;
        if let Some(stored) = stored {
            return Ok(request.decode(&stored)?);
        }
        if is_full {
            return Err(MessageError::KeyLimit.into());
        }
        let command_id = if is_supported { Some(request.command_id()) } else { None };
        let response = Box::pin(execute(command_id)).await?;
        let encoded = request.encode(&response);
        let reason = if is_supported {
            match self.store(request.response_id(), &encoded).await {
                // A concurrent retry may have stored its response first.
                Ok(first) => return Ok(request.decode(&first).unwrap_or(response)),
                Err(error) => error.to_string(),
            }
        } else {
            "a broker runs an older release".to_owned()
        };
        tracing::warn!(reason, "only this broker remembers the response for an Idempotency-Key");
        self.unreplicated.lock().insert(request.response_id(), &encoded, self.node.now_ms());
        Ok(response)
    }

    /// Returns the `choice` of the first attempt of a request. Use it for an input of the commands that
    /// differs between attempts, such as the offset of `latest`.
    pub async fn first_choice<T: Serialize + DeserializeOwned>(
        &self,
        request: Option<RequestId>,
        choice: T,
    ) -> Result<T, MessageError> {
        let Some(request) = request else { return Ok(choice) };
        let encoded = to_json(&choice);
        from_json(&self.store(request, &encoded).await?)
    }

    /// Returns the ID for a request that is one command, and that needs no record in the catalog.
    #[boxed]
    pub async fn command_id(
        &self,
        request: Option<KeyedRequest>,
    ) -> Result<Option<RequestId>, MessageError> {
        let Some(request) = request else { return Ok(None) };
        // The local catalog may lag behind an upgrade, but the version never decreases.
        let is_supported = self.node.supports(Feature::RequestIds).await
            || self.lookup(request.response_id()).await?.is_supported;
        if !is_supported {
            tracing::warn!("cannot honour an Idempotency-Key while a broker runs an older release");
            return Ok(None);
        }
        Ok(Some(request.command_id()))
    }

    fn lookup(&self, id: RequestId) -> BoxFuture<'_, Result<Lookup, MessageError>> {
        Box::pin(async move {
            let now = self.node.now_ms();
            let query = move |machine: &CatalogMachine| Lookup {
                stored: machine.state.request_values().get(id, now).cloned(),
                is_supported: Feature::RequestIds.is_in(machine.state.min_version()),
                is_full: machine.state.request_values().is_full(now),
            };
            let mut lookup = self.node.catalog.query(query).await.map_err(in_catalog)?;
            if lookup.stored.is_none() {
                let unreplicated = self.unreplicated.lock();
                lookup.stored = unreplicated.get(id, now).cloned();
                lookup.is_full |= unreplicated.is_full(now);
            }
            Ok(lookup)
        })
    }

    /// Stores a value in the catalog unless it has one for this ID, and returns the stored value.
    fn store<'a>(
        &'a self,
        id: RequestId,
        value: &'a [u8],
    ) -> BoxFuture<'a, Result<Bytes, MessageError>> {
        Box::pin(async move {
            let now = self.node.now_ms();
            let payload = self.node.retaining_keys(Catalog::request_value_payload(now, id, value));
            // A purge must work on a full disk.
            let applied = self.node.catalog.propose_freeing(payload).await;
            let applied = applied
                .map_err(|error| retryable_if_upgraded(error, RequestId::VERSION.into()))
                .map_err(in_catalog)?;
            applied.reply.map_err(|_| LogError::UnexpectedReply)?;
            let read = move |machine: &mut CatalogMachine| {
                machine.state.request_values().get(id, now).cloned()
            };
            let stored = self.node.catalog.local(read).await.map_err(in_catalog)?;
            Ok(stored.unwrap_or_else(|| Bytes::copy_from_slice(value)))
        })
    }
}

struct Lookup {
    stored: Option<Bytes>,
    /// Every broker supports request IDs.
    is_supported: bool,
    /// There is no room for the response to a new request.
    is_full: bool,
}
