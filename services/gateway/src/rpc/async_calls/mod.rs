//! Asynchronous RPC calls. Calls and their results are stored in queues of the broker.
//!
//! ```text
//! respond-async ─▶ quartet.rpc ─▶ any gateway's worker ─▶ the method ─▶ quartet.rpc.results
//! GET /v1/rpc/{id} ◀── by correlation ID ─────────────────────────────────────┘
//! ```
//!
//! Results with a callback URL also go to a third queue ([`callbacks`]).
//!
//! **Invariant:** a call never runs with the gateway's own token ([`credentials`]).
//!
//! **Invariant:** the [`worker`] acks a call only after its result is on disk. If the gateway dies
//! in between, another one runs the call again, with the same `Idempotency-Key`.
//!
//! **Invariant:** a call leaves its queue only with a result. The queue has no TTL, and the worker stores
//! an error for a call that has expired ([`execution`]).
//!
//! **Invariant:** a duplicate counts as stored only if the call or its result has been read back.

mod broker;
mod callbacks;
mod credentials;
mod execution;
mod key_ring;
mod worker;

use std::sync::Arc;

use api::broker::PeekedMessage;
use api::gateway::RpcRequest;
use api::problem::Code;
use chassis::problem::Problem;
use client::webhook::{Caller, sign};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use telemetry::trace::TraceContext;
use tokio::sync::Notify;

use crate::rpc::Rpc;
use crate::upstream::exposure::Audience;

use self::broker::{Attributes, Broker, Message};
pub(crate) use self::credentials::{Requester, Vault};
pub(crate) use self::key_ring::KeyRing;
pub(crate) use self::worker::Worker;

/// The queue of pending calls.
const CALLS: &str = "quartet.rpc";
/// The queue of results.
const RESULTS: &str = "quartet.rpc.results";
/// The queue of results that await delivery to a callback URL.
const CALLBACKS: &str = "quartet.rpc.callbacks";
/// The attribute of a call and of its result that holds a hash of the call's data and callback URL.
/// It detects the reuse of an idempotency key.
const FINGERPRINT: &str = "told";
/// The attribute of a call and of its result that identifies the caller.
const OWNER: &str = "owner";
/// Time for which a call is retried, and time to live of a result.
const TTL_SECONDS: u64 = 3_600;
/// How often one call or result can be stored within the broker's deduplication window.
const MAX_GENERATIONS: u32 = 8;

/// Stores asynchronous calls and reads their results. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AsyncCalls {
    broker: Broker,
    rpc: Rpc,
    vault: Vault,
    /// Wakes the worker after this gateway has stored a call.
    call_stored: Arc<Notify>,
    /// Wakes the worker after this gateway has stored a callback.
    callback_stored: Arc<Notify>,
    webhook_client: Caller,
}

/// The message body of a pending call.
#[derive(Debug, Serialize, Deserialize)]
struct StoredCall {
    id: String,
    /// The `Idempotency-Key` with which the method is called.
    key: String,
    /// The signing secret of the callback. It is outside `call`, because older gateways drop a call
    /// with unknown fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    call: RpcRequest,
    /// The caller's sealed `Authorization` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credentials: Option<String>,
    /// The same header, sealed with a sealing key instead of the service token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credentials_copy: Option<String>,
    /// An empty value that is sealed with the service token. It distinguishes another token from
    /// an altered call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_check: Option<String>,
    /// Replaces `call.method` in a call that older gateways must not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    method: Option<String>,
    /// The call was submitted on a public listener, which may be that of another gateway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_public: bool,
}

/// The result of storing a call.
pub(crate) struct Receipt {
    /// The ID under which the result can be read.
    pub id: String,
    /// The callback's signing secret, if the gateway has just generated it.
    pub generated_secret: Option<String>,
}

/// A pending call or a result that a queue already has.
struct FoundMessage {
    queue: &'static str,
    message: PeekedMessage,
}

pub(crate) enum CallState {
    /// The call has completed with this `RpcResponse`.
    Completed(Box<serde_json::value::RawValue>),
    /// The call is queued or running.
    Pending,
    /// The call does not exist, its result has expired, or it belongs to another caller.
    NotFound,
}

impl AsyncCalls {
    pub(crate) fn new(rpc: Rpc, webhook_client: Caller, vault: Vault) -> Self {
        // Only the gateway uses these queues, so they do not expose the broker.
        let gateway = rpc.gateway.for_audience(Audience::Trusted);
        let broker = Broker::new(gateway, vault.service_token.clone());
        Self {
            broker,
            rpc,
            vault,
            call_stored: Arc::default(),
            callback_stored: Arc::default(),
            webhook_client,
        }
    }

    /// Returns a handle that stores and runs calls on behalf of `audience`.
    pub(crate) fn for_audience(&self, audience: Audience) -> Self {
        let mut handle = self.clone();
        handle.rpc.gateway.audience = audience;
        handle
    }

    /// Validates the callback URL and secret of a call, if it has them.
    pub(crate) fn check(&self, call: &RpcRequest) -> Result<(), Problem> {
        let invalid = |field: &str, reason: &dyn std::fmt::Display| {
            Problem::new(Code::InvalidRequest, format!("{field}: {reason}"))
        };
        let (callback, secret) = match (&call.callback, &call.callback_secret) {
            (Some(callback), secret) => (callback, secret),
            (None, Some(_)) => return Err(invalid("callback_secret", &"requires `callback`")),
            (None, None) => return Ok(()),
        };
        if let Some(secret) = secret {
            sign::parse(secret).map_err(|error| invalid("callback_secret", &error))?;
        }
        let url = callbacks::url(callback).map_err(|reason| invalid("callback", &reason))?;
        api::address::check_url(url.as_str()).map_err(|error| invalid("callback", &error))?;
        self.webhook_client.check(&url).map_err(|error| invalid("callback", &error))
    }

    /// Stores a call. A retry by the same requester with the same key is the same call.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not store the call, or the key was used before with different data.
    pub(crate) async fn store(
        &self,
        mut call: RpcRequest,
        key: Option<&str>,
        requester: &Requester,
    ) -> Result<Receipt, Problem> {
        let caller = requester.scope();
        let id = match key {
            Some(key) => digest(&[caller.unwrap_or_default(), &call.method, key]),
            None => TraceContext::random().trace_id.to_string(),
        };
        let data = call.data.as_ref().map_or("null", |data| data.get());
        let fingerprint = digest(&[data, call.callback.as_deref().unwrap_or_default()]);
        let client_secret = call.callback_secret.take();
        let is_unsigned = call.callback.is_some() && client_secret.is_none();
        let generated_secret = is_unsigned.then(|| sign::encode(&sign::generate()));
        let mut stored = StoredCall {
            id: id.clone(),
            // The ID is scoped to the caller, which a service without authentication cannot do
            // itself.
            key: match key {
                Some(key) if caller.is_none() => key.to_owned(),
                _ => id.clone(),
            },
            secret: client_secret.or_else(|| generated_secret.clone()),
            call,
            credentials: None,
            credentials_copy: None,
            key_check: None,
            method: None,
            is_public: self.rpc.gateway.audience == Audience::Public,
        };
        self.vault.seal(&mut stored, requester)?;
        let body = serde_json::to_vec(&stored).map_err(|error| Problem::internal(&error))?;
        let attributes =
            Attributes { fingerprint: Some(&fingerprint), owner: requester.owner.as_deref() };
        let message = Message { id: &id, attributes, body: body.into() };
        // A call outlives the broker's deduplication window, so a retry must look it up first.
        let mut existing = if key.is_some() { self.find(&id).await? } else { None };
        if existing.is_none() {
            existing = self.send_once(CALLS, &message).await?;
        }
        if let Some(existing) = &existing {
            check_fingerprint(&existing.message, &fingerprint)?;
        }
        // The existing call is this request's own if the gateway has retried its send.
        let is_own = existing.is_none_or(|existing| {
            key.is_none() || callback_secret(&existing.message) == stored.secret
        });
        self.call_stored.notify_one();
        Ok(Receipt { id, generated_secret: if is_own { generated_secret } else { None } })
    }

    /// Stores a call or a result, unless it exists. Returns the existing one with its queue.
    ///
    /// The broker remembers a deduplication ID after the message is gone, such as after a purge. The
    /// message is then sent with the ID of its next generation, on which concurrent requests agree.
    async fn send_once(
        &self,
        queue: &'static str,
        message: &Message<'_>,
    ) -> Result<Option<FoundMessage>, Problem> {
        let id = message.id;
        for generation in 0..MAX_GENERATIONS {
            let dedup_id = match generation {
                0 => id.to_owned(),
                later => format!("{id}-{later}"),
            };
            if self.broker.send(queue, &dedup_id, message).await? {
                return Ok(None);
            }
            let existing = match queue {
                CALLS => self.find(id).await?,
                _ => self
                    .broker
                    .peek(queue, id)
                    .await?
                    .map(|message| FoundMessage { queue, message }),
            };
            if existing.is_some() {
                return Ok(existing);
            }
        }
        let detail = format!(
            "call {id} was removed from `{queue}` {MAX_GENERATIONS} times; stop the client that \
             purges or consumes that queue, then retry with a new Idempotency-Key"
        );
        Err(Problem::new(Code::Conflict, detail))
    }

    /// Returns the state of a call, as far as the requester may see it.
    pub(crate) async fn state(
        &self,
        id: &str,
        requester: &Requester,
    ) -> Result<CallState, Problem> {
        let Some(FoundMessage { queue, message }) = self.find(id).await? else {
            return Ok(CallState::NotFound);
        };
        if !requester.may_see(&message) {
            return Ok(CallState::NotFound);
        }
        if queue == RESULTS { completed(message) } else { Ok(CallState::Pending) }
    }

    /// Returns the result of a call, or else the pending call, with the name of its queue.
    async fn find(&self, id: &str) -> Result<Option<FoundMessage>, Problem> {
        // The call may complete between the first two reads.
        for queue in [RESULTS, CALLS, RESULTS] {
            if let Some(message) = self.broker.peek(queue, id).await? {
                return Ok(Some(FoundMessage { queue, message }));
            }
        }
        Ok(None)
    }
}

/// Fails if an existing call or result belongs to a request with other data.
fn check_fingerprint(existing: &PeekedMessage, fingerprint: &str) -> Result<(), Problem> {
    // Older gateways record no fingerprint.
    if existing.attributes.get(FINGERPRINT).is_none_or(|before| before == fingerprint) {
        return Ok(());
    }
    let detail = "this Idempotency-Key was already used for this method with different data; use a \
                  new key for each call, and reuse a key only to retry";
    Err(Problem::new(Code::IdempotencyMismatch, detail))
}

/// Returns the signing secret in a pending call. A result has none.
fn callback_secret(message: &PeekedMessage) -> Option<String> {
    let data = message.data.as_ref()?;
    let call: StoredCall = serde_json::from_str(data.get()).ok()?;
    call.secret
}

fn completed(message: PeekedMessage) -> Result<CallState, Problem> {
    message.data.map(CallState::Completed).ok_or_else(|| {
        let detail = format!("the stored result is not JSON; another client wrote to `{RESULTS}`");
        Problem::new(Code::BadGateway, detail)
    })
}

/// Returns a 128-bit hash of the texts, in hexadecimal.
fn digest(texts: &[&str]) -> String {
    let mut digest = Sha256::new();
    for text in texts {
        digest.update((text.len() as u64).to_be_bytes());
        digest.update(text);
    }
    digest.finalize()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}
