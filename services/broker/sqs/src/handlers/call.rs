//! The context of an SQS request: authorization, body parsing and queue lookup.

use std::ops::RangeInclusive;
use std::sync::Arc;

use api::auth::Role;
use axum::extract::Request;
use broker_core::Broker;
use broker_core::directory::QueueHandle;
use broker_core::error::AdminError;
use broker_core::handlers::base_url;
use broker_core::handlers::retry_key::RetryKey;
use broker_core::queues::access::{ReturnError, may_use};
use broker_core::retry::{Backoff, Failure, Limit, Retry};
use chassis::Caller;
use chassis::connections::HttpConsumer;
use chassis::deadline::Deadline;
use chassis::extract::{decode_json, strip_bom};
use chassis::problem::Problem;
use http::{HeaderMap, header};
use messaging::catalog::CatalogRejection;
use messaging::ids::{Millis, Name};
use mutex::Mutex;
use serde::de::DeserializeOwned;

use super::metrics::Metrics;
use super::trace;
use crate::SqsSettings;
use crate::protocol::{Attempts, Code, Fault, QueueMetadata, QueueNaming, Settings, TraceHeader};

/// Maximum number of attempts at a change that conflicts with concurrent changes.
const MAX_ATTEMPTS: u32 = 20;
const BACKOFF: Backoff = Backoff::constant_ms(25);

/// The state that all requests share.
pub(super) struct SharedState {
    pub(super) settings: SqsSettings,
    pub(super) attempts: Mutex<Attempts>,
    pub(super) metrics: Metrics,
}

/// The context of one SQS request.
pub(super) struct Call {
    pub(super) broker: Arc<Broker>,
    pub(super) naming: QueueNaming,
    pub(super) deadline: Option<Deadline>,
    pub(super) trace_header: Option<TraceHeader>,
    pub(super) retry_key: RetryKey,
    pub(super) consumer: HttpConsumer,
    caller: Caller,
    /// The role that the action requires on its queues. `None` means any role.
    role: Option<Role>,
    pub(super) shared: Arc<SharedState>,
}

impl Call {
    pub(super) fn new(
        broker: Arc<Broker>,
        shared: Arc<SharedState>,
        deadline: Option<Deadline>,
        role: Option<Role>,
        retry_key: RetryKey,
        request: &Request,
    ) -> Self {
        let settings = &shared.settings;
        let headers = request.headers();
        let base = base_url(&broker, request.uri(), headers, request.extensions());
        let region = signed_region(headers).unwrap_or_else(|| settings.region.clone());
        let naming = QueueNaming { base, account: settings.account.clone(), region };
        let trace_header = TraceHeader::of(headers);
        let caller = Caller::of(request.extensions());
        let consumer = HttpConsumer::of(headers, request.extensions());
        Self { broker, naming, deadline, trace_header, retry_key, consumer, caller, role, shared }
    }

    /// Runs `access` with the locked cache of receive attempts.
    pub(super) fn attempts<R>(&self, access: impl FnOnce(&mut Attempts, Millis) -> R) -> R {
        let now = self.broker.node.now_ms();
        access(&mut self.shared.attempts.lock(), now)
    }

    /// Looks up and authorizes the queue of a `QueueUrl`.
    pub(super) fn queue(&self, url: Option<&str>) -> Result<Arc<QueueHandle>, Fault> {
        let url = url.filter(|url| !url.is_empty()).ok_or_else(|| Fault::missing("QueueUrl"))?;
        let name = self.naming.queue_of_url(url)?;
        trace::describe_queue(&self.naming, &name);
        self.allow(&name)?;
        Ok(self.broker.node.directory().queue(&name)?)
    }

    /// Fails unless the caller has the action's role on the queue.
    pub(super) fn allow(&self, name: &Name) -> Result<(), Fault> {
        match self.role {
            // These actions show settings and statistics, but no messages.
            Some(Role::Read) => {
                self.caller.may(Role::Read, name.as_str()).map_err(|problem| denied(&problem))
            }
            Some(role) => may_use(&self.caller, role, name).map_err(|problem| denied(&problem)),
            None if self.is_visible(name) => Ok(()),
            None => Err(Fault::new(
                Code::AccessDenied,
                format!(
                    "The token does not grant access to queue {name}; any role for it suffices."
                ),
            )),
        }
    }

    /// Fails unless the caller may send to the queue.
    pub(super) fn allow_sending(&self, name: &Name) -> Result<(), Fault> {
        may_use(&self.caller, Role::Write, name).map_err(|problem| denied(&problem))
    }

    /// Fails unless the caller may return the dead letters in this queue to their sources.
    pub(super) async fn allow_returning(&self, name: &Name) -> Result<(), Fault> {
        let allowed = self.broker.queues.may_return_dead_letters(&self.caller, name).await;
        allowed.map_err(|error| match error {
            ReturnError::Forbidden(problem) => denied(&problem),
            ReturnError::Message(error) => error.into(),
        })
    }

    /// Scopes a client's retry id to the caller, so that callers cannot see each other's responses.
    pub(super) fn scoped(&self, id: String) -> String {
        self.caller.principal().map(|principal| principal.scope(id.as_bytes())).unwrap_or(id)
    }

    /// Returns true if the caller's token covers the queue.
    pub(super) fn is_visible(&self, name: &Name) -> bool {
        self.caller.knows(name.as_str())
    }

    /// Changes a queue's settings atomically. `edit` runs again after a concurrent change.
    pub(super) async fn change(
        &self,
        name: &Name,
        mut edit: impl FnMut(&mut Settings) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut retry = Retry::new(BACKOFF, Limit::Attempts(MAX_ATTEMPTS));
        loop {
            let queue = self.broker.node.directory().queue(name)?;
            let before = settings(&queue);
            let mut after = before.clone();
            edit(&mut after)?;
            if after == before {
                return Ok(());
            }
            if !after.has_same_attributes(&before) {
                after.metadata.modified_ms = Some(self.broker.node.now_ms());
            }
            let version = Some((queue.entry.group, queue.entry.version));
            let metadata = after.metadata.text();
            match self
                .broker
                .catalog
                .put_queue_as(name.clone(), version, after.config, metadata)
                .await
            {
                Err(AdminError::Catalog(CatalogRejection::QueueChanged(_))) => {
                    tokio::time::sleep(retry.next(modified_concurrently(), Failure::Transient)?)
                        .await;
                }
                result => return result.map(|_changed| ()).map_err(Fault::from),
            }
        }
    }
}

/// The retryable error of a request that lost to other changes of its queue.
pub(super) fn modified_concurrently() -> Fault {
    let message = "The queue is being modified concurrently. Retry the request.";
    Fault::new(Code::ServiceUnavailable, message)
}

fn denied(problem: &Problem) -> Fault {
    Fault::new(Code::AccessDenied, &problem.details().detail)
}

pub(super) fn settings(queue: &QueueHandle) -> Settings {
    Settings::of_queue(queue.entry.config.clone(), QueueMetadata::read(&queue.entry.notes))
}

/// Parses a request body. Unknown members are ignored, because they may come from a newer SDK.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Fault> {
    let body = if strip_bom(body).trim_ascii().is_empty() { b"{}" } else { body };
    decode_json(body).map_err(|problem| {
        let message = format!("Cannot parse the request: {}", problem.details().detail);
        Fault::new(Code::SerializationException, message)
    })
}

/// The region in the credential of a signature: `KEY/DATE/REGION/sqs/aws4_request`.
fn signed_region(headers: &HeaderMap) -> Option<String> {
    let header = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, credential) = header.split_once("Credential=")?;
    let region = credential.split(',').next()?.split('/').nth(2)?;
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
    let is_region = (1..=32).contains(&region.len()) && region.bytes().all(is_allowed);
    is_region.then(|| region.to_owned())
}

/// Validates an optional integer parameter.
pub(super) fn bounded(
    name: &str,
    value: Option<i64>,
    bounds: RangeInclusive<u32>,
) -> Result<Option<u32>, Fault> {
    let Some(value) = value else { return Ok(None) };
    let number = u32::try_from(value).ok().filter(|number| bounds.contains(number));
    number.map(Some).ok_or_else(|| {
        let reason =
            format!("Must be between {} and {}, if provided.", bounds.start(), bounds.end());
        Fault::value(name, value, &reason)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_taken_from_signature() {
        let mut headers = HeaderMap::new();
        assert_eq!(signed_region(&headers), None);
        let signature = "AWS4-HMAC-SHA256 Credential=AKID/20261123/eu-central-1/sqs/aws4_request, \
                         SignedHeaders=host, Signature=00";
        headers.insert(header::AUTHORIZATION, signature.parse().unwrap());
        assert_eq!(signed_region(&headers).as_deref(), Some("eu-central-1"));
        headers.insert(header::AUTHORIZATION, "Bearer x".parse().unwrap());
        assert_eq!(signed_region(&headers), None);
    }
}
