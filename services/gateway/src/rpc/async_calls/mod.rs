//! Calls that are answered later: they wait in a queue of the broker, and so do their answers.
//!
//! ```text
//! respond-async ─▶ quartet.rpc ─▶ any gateway ([`worker`]) ─▶ the method ─▶ quartet.rpc.results
//! GET /v1/rpc/{id} ◀── by correlation ───────────────────────────────────────────┘
//! ```
//!
//! Answers that somebody wants to be sent wait in a third queue ([`callbacks`]).
//!
//! **Invariant:** a call never runs with the gateway's own token ([`credentials`]).
//!
//! **Invariant:** a call is taken off its queue after its answer is on disk: a gateway that dies in
//! between leaves it to another. So a method may be called twice, each time with the same
//! `Idempotency-Key`.

mod broker;
mod callbacks;
mod credentials;
mod seal;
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

use self::broker::{Attributes, Broker};
pub(crate) use self::credentials::{Requester, Vault};
pub(crate) use self::worker::Worker;

/// Calls that wait.
const CALLS: &str = "quartet.rpc";
/// Their answers.
const RESULTS: &str = "quartet.rpc.results";
/// Answers on their way to whoever wants them sent.
const CALLBACKS: &str = "quartet.rpc.callbacks";
/// The attribute of a call and of its answer that stands for what the method was told.
const TOLD: &str = "told";
/// The attribute of a call and of its result that identifies the caller.
const OWNER: &str = "owner";
/// How long an answer is kept, and a call waits at most.
const KEPT_SECONDS: u64 = 3_600;

/// The asynchronous calls of all gateways. Clones share everything.
#[derive(Clone)]
pub(crate) struct Later {
    broker: Broker,
    rpc: Rpc,
    vault: Vault,
    /// A call was stored here: somebody has to look.
    stored: Arc<Notify>,
    /// The same for a callback.
    answered: Arc<Notify>,
    poster: Caller,
}

/// A call as it is stored.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    id: String,
    /// Under which the method is called.
    key: String,
    /// What its callback is signed with. Older gateways drop a call with a field that they do not know, so it
    /// is not in there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    call: RpcRequest,
    /// The caller's sealed `Authorization` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credentials: Option<String>,
    /// Replaces `call.method` in a call that older gateways must not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    method: Option<String>,
}

/// A call that is stored.
pub(crate) struct Receipt {
    /// Under which its answer will be.
    pub id: String,
    /// What its callback will be signed with, if that was drawn now.
    pub drawn: Option<String>,
}

/// What is known of a call.
pub(crate) enum Known {
    /// The envelope of its answer, as it is.
    Answered(Box<serde_json::value::RawValue>),
    /// It waits, or runs.
    Pending,
    /// The call does not exist, has expired, or belongs to another caller.
    Nothing,
}

impl Later {
    /// `poster` sends callbacks.
    pub(crate) fn new(rpc: Rpc, poster: Caller, vault: Vault) -> Self {
        let broker = Broker::new(rpc.gateway.clone(), vault.service_token.clone());
        Self { broker, rpc, vault, stored: Arc::default(), answered: Arc::default(), poster }
    }

    /// Whether the callback of a call, if it has one, can be sent.
    pub(crate) fn check(&self, call: &RpcRequest) -> Result<(), Problem> {
        let invalid = |field: &str, why: &dyn std::fmt::Display| {
            Problem::new(Code::InvalidRequest, format!("{field}: {why}"))
        };
        let (callback, secret) = match (&call.callback, &call.callback_secret) {
            (Some(callback), secret) => (callback, secret),
            (None, Some(_)) => return Err(invalid("callback_secret", &"requires `callback`")),
            (None, None) => return Ok(()),
        };
        if let Some(secret) = secret {
            sign::parse(secret).map_err(|error| invalid("callback_secret", &error))?;
        }
        let url = callbacks::url(callback).map_err(|why| invalid("callback", &why))?;
        self.poster.check(&url).map_err(|error| invalid("callback", &error))
    }

    /// Stores a call. A retry by the same requester with the same key is the same call.
    ///
    /// # Errors
    ///
    /// When it is not stored, or was before under this key with other data.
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
        let told = digest(&[data, call.callback.as_deref().unwrap_or_default()]);
        let given = call.callback_secret.take();
        let is_unsigned = call.callback.is_some() && given.is_none();
        let drawn = is_unsigned.then(|| sign::show(&sign::draw()));
        let mut stored = Stored {
            id: id.clone(),
            // The ID includes the caller, which a service that does not know it cannot do itself.
            key: key.filter(|_| caller.is_none()).unwrap_or(&id).to_owned(),
            secret: given.or_else(|| drawn.clone()),
            call,
            credentials: None,
            method: None,
        };
        self.vault.seal(&mut stored, requester)?;
        // A retry of a completed call refers to its result.
        let is_known = key.is_some() && self.is_known(&id, &told).await?;
        let is_new = !is_known && {
            let body = serde_json::to_vec(&stored).map_err(|error| Problem::internal(&error))?;
            let attributes = Attributes { told: Some(&told), owner: requester.owner.as_deref() };
            let is_first = self.broker.send(CALLS, &id, attributes, body).await?;
            // Somebody else may have been faster.
            let _ = is_first || self.is_known(&id, &told).await?;
            is_first
        };
        self.stored.notify_one();
        Ok(Receipt { id, drawn: drawn.filter(|_| is_new) })
    }

    /// Whether a call is stored or answered already; it must have been `told` the same.
    async fn is_known(&self, id: &str, told: &str) -> Result<bool, Problem> {
        let Some((_, known)) = self.find(id).await? else { return Ok(false) };
        // Older gateways do not note it.
        if known.attributes.get(TOLD).is_some_and(|before| before != told) {
            let detail = "this Idempotency-Key was already used for this method with different data; use a \
                          new key for each call, and reuse a key only to retry";
            return Err(Problem::new(Code::IdempotencyMismatch, detail));
        }
        Ok(true)
    }

    /// The state of a call, as far as the requester may see it.
    pub(crate) async fn look(&self, id: &str, requester: &Requester) -> Result<Known, Problem> {
        match self.find(id).await?.filter(|(_, message)| requester.may_see(message)) {
            Some((RESULTS, answer)) => answered(answer),
            Some(_) => Ok(Known::Pending),
            None => Ok(Known::Nothing),
        }
    }

    /// The answer of a call or, without one, the call; and in which queue it is.
    async fn find(&self, id: &str) -> Result<Option<(&'static str, PeekedMessage)>, Problem> {
        // It may be answered between the first two looks.
        for queue in [RESULTS, CALLS, RESULTS] {
            if let Some(found) = self.broker.peek(queue, id).await? {
                return Ok(Some((queue, found)));
            }
        }
        Ok(None)
    }
}

fn answered(message: PeekedMessage) -> Result<Known, Problem> {
    message.data.map(Known::Answered).ok_or_else(|| {
        let detail = format!("the stored result is not JSON; another client wrote to `{RESULTS}`");
        Problem::new(Code::BadGateway, detail)
    })
}

/// 128 bits in hex that stand for these texts.
fn digest(texts: &[&str]) -> String {
    let mut digest = Sha256::new();
    for text in texts {
        digest.update((text.len() as u64).to_be_bytes());
        digest.update(text);
    }
    digest.finalize()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}
