//! The context of an SQS request: authorization, body parsing and queue lookup.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::auth::Role;
use axum::extract::Request;
use chassis::Caller;
use chassis::deadline::Deadline;
use chassis::extract::{decode_json, strip_bom};
use chassis::problem::Problem;
use http::{HeaderMap, header};
use messaging::catalog::CatalogRefused;
use messaging::ids::{Millis, Name};
use serde::de::DeserializeOwned;

use crate::broker::Broker;
use crate::directory::QueueHandle;
use crate::error::AdminError;
use crate::handlers::base_url;
use crate::queues::access::{may_return_dead_letters, may_use};
use crate::sqs::{Attempts, Code, Fault, QueueMetadata, QueueNaming, Settings, TraceHeader};

/// How often a change is tried when others change the same queue.
const TRIES: u32 = 20;
/// Between two of them.
const PAUSE: Duration = Duration::from_millis(25);

/// A request of a client.
pub(super) struct Call {
    pub(super) broker: Arc<Broker>,
    pub(super) home: QueueNaming,
    pub(super) deadline: Option<Deadline>,
    pub(super) trace_header: Option<TraceHeader>,
    caller: Caller,
    /// What the action needs for the queues that it names; `None`: any role.
    role: Option<Role>,
    attempts: Arc<Mutex<Attempts>>,
}

impl Call {
    pub(super) fn new(
        broker: Arc<Broker>,
        attempts: Arc<Mutex<Attempts>>,
        deadline: Option<Deadline>,
        caller: Caller,
        role: Option<Role>,
        request: &Request,
    ) -> Self {
        let settings = &broker.limits.sqs;
        let headers = request.headers();
        let base = base_url(&broker, request.uri(), headers, request.extensions());
        let region = signed_region(headers).unwrap_or_else(|| settings.region.clone());
        let home = QueueNaming { base, account: settings.account.clone(), region };
        let trace_header = TraceHeader::of(headers);
        Self { broker, home, deadline, trace_header, caller, role, attempts }
    }

    /// Answers that may be asked for again. Locked for a look only.
    pub(super) fn attempts<R>(&self, look: impl FnOnce(&mut Attempts, Millis) -> R) -> R {
        let now = self.broker.node.now_ms();
        look(&mut self.attempts.lock().unwrap_or_else(PoisonError::into_inner), now)
    }

    /// The queue that a request names.
    pub(super) fn queue(&self, url: Option<&str>) -> Result<Arc<QueueHandle>, Fault> {
        let url = url.filter(|url| !url.is_empty()).ok_or_else(|| Fault::missing("QueueUrl"))?;
        let name = self.home.queue_of_url(url)?;
        telemetry::trace::annotate_request("messaging.destination.name", name.as_str());
        self.allow(&name)?;
        Ok(self.broker.node.directory().queue(&name)?)
    }

    /// Fails unless the caller may do this to a queue.
    pub(super) fn allow(&self, name: &Name) -> Result<(), Fault> {
        match self.role {
            // These actions show settings and statistics, but no messages.
            Some(Role::Read) => {
                self.caller.may(Role::Read, name.as_str()).map_err(|problem| denied(&problem))
            }
            Some(role) => may_use(&self.caller, role, name).map_err(|problem| denied(&problem)),
            None if self.is_shown(name) => Ok(()),
            None => Err(Fault::new(
                Code::AccessDenied,
                format!("The token does not grant access to queue {name}."),
            )),
        }
    }

    /// Fails unless the caller may put messages there.
    pub(super) fn allow_sending(&self, name: &Name) -> Result<(), Fault> {
        may_use(&self.caller, Role::Write, name).map_err(|problem| denied(&problem))
    }

    /// Fails unless the caller may return the dead letters in this queue to their sources.
    pub(super) fn allow_returning(&self, name: &Name) -> Result<(), Fault> {
        may_return_dead_letters(&self.caller, &self.broker.node.directory(), name)
            .map_err(|problem| denied(&problem))
    }

    /// The key to store for an id under which this caller retries a request.
    pub(super) fn scoped(&self, id: String) -> String {
        self.caller.principal().map(|principal| principal.scope(id.as_bytes())).unwrap_or(id)
    }

    /// Whether a queue is in the part of the caller.
    pub(super) fn is_shown(&self, name: &Name) -> bool {
        self.caller.knows(name.as_str())
    }

    /// Changes a queue. `edit` sees it as it is, once more when somebody else was faster.
    pub(super) async fn change(
        &self,
        name: &Name,
        mut edit: impl FnMut(&mut Settings) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for _ in 0..TRIES {
            let queue = self.broker.node.directory().queue(name)?;
            let before = settings(&queue);
            let mut after = before.clone();
            edit(&mut after)?;
            if after == before {
                return Ok(());
            }
            if !after.has_same_attributes(&before) {
                after.notes.modified_ms = Some(self.broker.node.now_ms());
            }
            let seen = Some((queue.entry.group, queue.entry.version));
            let notes = after.notes.text();
            match self.broker.catalog.put_queue_as(name.clone(), seen, after.config, notes).await {
                Err(AdminError::Refused(CatalogRefused::QueueChanged(_))) => {
                    tokio::time::sleep(PAUSE).await;
                }
                result => return result.map(|_changed| ()).map_err(Fault::from),
            }
        }
        let message = "The queue is being modified concurrently. Retry the request.";
        Err(Fault::new(Code::ServiceUnavailable, message))
    }
}

fn denied(problem: &Problem) -> Fault {
    Fault::new(Code::AccessDenied, &problem.details().detail)
}

/// A queue as SQS sees it.
pub(super) fn settings(queue: &QueueHandle) -> Settings {
    Settings { config: queue.entry.config.clone(), notes: QueueMetadata::read(&queue.entry.notes) }
}

/// A request's members. Those that are not known are newer than this broker, and left alone.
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
    let fits = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
    let is_region = (1..=32).contains(&region.len()) && region.bytes().all(fits);
    is_region.then(|| region.to_owned())
}

/// A number of a request within its bounds.
pub(super) fn bounded(
    name: &str,
    given: Option<i64>,
    bounds: RangeInclusive<u32>,
    default: u32,
) -> Result<u32, Fault> {
    let Some(given) = given else { return Ok(default) };
    let number = u32::try_from(given).ok().filter(|number| bounds.contains(number));
    number.ok_or_else(|| {
        let reason =
            format!("Must be between {} and {}, if provided.", bounds.start(), bounds.end());
        Fault::value(name, given, &reason)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_the_one_that_was_signed_for() {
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
