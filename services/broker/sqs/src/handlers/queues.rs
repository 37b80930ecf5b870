//! The SQS actions that create, list, configure, purge and delete queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use broker_core::directory::QueueHandle;
use broker_core::error::{AdminError, NotFound};
use broker_core::idempotency::Target;
use messaging::catalog::{CatalogCommand, CatalogRejection};
use messaging::ids::{Name, RequestId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, bounded, modified_concurrently, settings};
use crate::protocol::{COUNTS, Code, Fault, Settings, TIMES, no_such_queue};

/// Maximum number of queues in one response.
const MAX_RESULTS: u32 = 1_000;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Create {
    queue_name: Option<String>,
    attributes: Option<BTreeMap<String, String>>,
    #[serde(rename = "tags")]
    tags: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ByName {
    queue_name: Option<String>,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    owner: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ByUrl {
    queue_url: Option<String>,
    attribute_names: Option<Vec<String>>,
    attributes: Option<BTreeMap<String, String>>,
    queue_name_prefix: Option<String>,
    next_token: Option<String>,
    max_results: Option<i64>,
}

/// `CreateQueue`, which is idempotent.
pub(super) async fn create(call: &Call, request: Create) -> Result<Value, Fault> {
    let name = request.queue_name.filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| Fault::missing("QueueName"))?;
    let attributes = request.attributes.unwrap_or_default();
    let (name, mut requested) = Settings::new(&name, &attributes)?;
    call.allow(&name)?;
    if let Ok(existing) = call.broker.node.directory().queue(&name) {
        return check_existing(call, &existing, &attributes);
    }
    requested.set_all(&attributes, &call.naming)?;
    check_dead_letter(call, &name, &requested)?;
    requested.metadata.tag(request.tags.unwrap_or_default())?;
    let metadata = requested.metadata.text();
    match call.broker.catalog.put_queue_as(name.clone(), None, requested.config, metadata).await {
        Err(AdminError::Catalog(CatalogRejection::QueueChanged(_))) => {
            match call.broker.node.directory().queue(&name) {
                Ok(existing) => check_existing(call, &existing, &attributes),
                // Another client has already deleted it again.
                Err(_) => Err(modified_concurrently()),
            }
        }
        Err(error) => Err(error.into()),
        Ok(_) => Ok(json!({ "QueueUrl": call.naming.url(&name) })),
    }
}

/// Succeeds if the existing queue already has the requested attributes.
fn check_existing(
    call: &Call,
    existing: &QueueHandle,
    attributes: &BTreeMap<String, String>,
) -> Result<Value, Fault> {
    let current = settings(existing);
    let (_, new) = Settings::new(existing.name.as_str(), attributes)?;
    if new.config.fifo && !current.config.fifo {
        let message = format!("Queue {} already exists and is not a FIFO queue.", existing.name);
        return Err(Fault::new(Code::QueueNameExists, message));
    }
    let mut requested = current.clone();
    requested.set_all(attributes, &call.naming)?;
    if requested != current {
        let message = "A queue already exists with the same name and a different value for an \
                       attribute.";
        return Err(Fault::new(Code::QueueNameExists, message));
    }
    Ok(json!({ "QueueUrl": call.naming.url(&existing.name) }))
}

/// Checks that the dead-letter queue exists, has the same type and allows this source.
fn check_dead_letter(call: &Call, name: &Name, requested: &Settings) -> Result<(), Fault> {
    let Some(target) = &requested.config.dead_letter else { return Ok(()) };
    let invalid = |reason: &str| Err(Fault::attribute("RedrivePolicy", reason));
    if target == name {
        return invalid("A queue cannot be its own dead letter queue.");
    }
    call.allow_sending(target)?;
    let target = match call.broker.node.directory().queue(target) {
        Ok(target) => target,
        Err(NotFound::NotCaughtUp) => return Err(NotFound::NotCaughtUp.into()),
        Err(_) => return invalid("Dead letter target does not exist."),
    };
    let target = settings(&target);
    if target.config.fifo != requested.config.fifo {
        return invalid("Dead letter target must be same type of queue as the source.");
    }
    if !target.allows(&call.naming.arn(name)) {
        return invalid(
            "The RedriveAllowPolicy of the dead letter target does not allow this queue.",
        );
    }
    Ok(())
}

/// `GetQueueUrl`.
pub(super) fn url(call: &Call, request: ByName) -> Result<Value, Fault> {
    let name = request.queue_name.filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| Fault::missing("QueueName"))?;
    if request.owner.is_some_and(|owner| owner != call.naming.account) {
        return Err(no_such_queue());
    }
    let name = Name::extended(name).map_err(|_| no_such_queue())?;
    call.allow(&name)?;
    let queue = call.broker.node.directory().queue(&name)?;
    Ok(json!({ "QueueUrl": call.naming.url(&queue.name) }))
}

/// `ListQueues`.
pub(super) fn list(call: &Call, request: ByUrl) -> Result<Value, Fault> {
    let prefix = request.queue_name_prefix.as_deref().unwrap_or_default();
    let directory = call.broker.node.complete_directory()?;
    let names = directory.user_queues().map(|queue| &queue.name);
    let names = names.filter(|name| name.as_str().starts_with(prefix));
    page(call, names, &request, "QueueUrls")
}

/// `ListDeadLetterSourceQueues`.
pub(super) fn sources(call: &Call, request: ByUrl) -> Result<Value, Fault> {
    let target = call.queue(request.queue_url.as_deref())?;
    let directory = call.broker.node.complete_directory()?;
    let names = directory.user_queues().filter(|queue| {
        let config = &queue.entry.config;
        config.policy.max_deliveries.is_some() && config.dead_letter.as_ref() == Some(&target.name)
    });
    page(call, names.map(|queue| &queue.name), &request, "queueUrls")
}

/// Returns one page of queue URLs. `NextToken` encodes the last name of the page.
fn page<'a>(
    call: &Call,
    names: impl Iterator<Item = &'a Name>,
    request: &ByUrl,
    member: &str,
) -> Result<Value, Fault> {
    let max = bounded("MaxResults", request.max_results, 1..=MAX_RESULTS)?.unwrap_or(MAX_RESULTS);
    let after = match request.next_token.as_deref().filter(|token| !token.is_empty()) {
        None => None,
        Some(token) => {
            let name = BASE64.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let name = name.and_then(|name| Name::extended(name).ok());
            Some(name.ok_or_else(|| {
                Fault::value("NextToken", token, "The token was not issued by this service.")
            })?)
        }
    };
    let names = names.filter(|name| call.is_visible(name));
    let mut names =
        names.filter(|name| after.as_ref().is_none_or(|after| *name > after)).peekable();
    let page: Vec<&Name> = names.by_ref().take(max as usize).collect();
    let urls: Vec<String> = page.iter().map(|name| call.naming.url(name)).collect();
    let mut response = json!({ member: urls });
    if request.max_results.is_some()
        && names.peek().is_some()
        && let Some(last) = page.last()
    {
        response["NextToken"] = BASE64.encode(last.as_str()).into();
    }
    Ok(response)
}

/// `DeleteQueue`.
pub(super) async fn delete(call: &Call, request: ByUrl) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    call.broker.catalog.change(CatalogCommand::DeleteQueue { name: queue.name.clone() }).await?;
    Ok(json!({}))
}

/// `PurgeQueue`.
pub(super) async fn purge(call: &Call, request: ByUrl) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let keyed = call.retry_key.with_body(&queue.name);
    let keyed = call.broker.idempotency.for_target(Target::Queue(&queue.name), keyed).await?;
    call.broker.idempotency.once(keyed, |id| purge_queue(call, &queue, id)).await
}

async fn purge_queue(
    call: &Call,
    queue: &QueueHandle,
    id: Option<RequestId>,
) -> Result<Value, Fault> {
    let interval_ms = call.shared.settings.purge_pause_seconds.saturating_mul(1_000);
    if interval_ms > 0 {
        let now = call.broker.node.now_ms();
        let check = |settings: &mut Settings| {
            let last = settings.metadata.purged_ms.replace(now);
            if last.is_some_and(|last| now < last.saturating_add(interval_ms)) {
                let message = format!(
                    "Only one PurgeQueue operation on {} is allowed every {} seconds.",
                    queue.name,
                    interval_ms / 1_000
                );
                return Err(Fault::new(Code::PurgeQueueInProgress, message));
            }
            Ok(())
        };
        call.change(&queue.name, check).await?;
    }
    call.broker.queues.purge(&queue.name, id).await?;
    Ok(json!({}))
}

/// `GetQueueAttributes`.
pub(super) async fn get_attributes(call: &Call, request: ByUrl) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let names = request.attribute_names.unwrap_or_default();
    let settings = settings(&queue);
    let mut attributes = settings.show(&names, &queue.name, &call.naming)?;
    let is_requested = |name: &&str| names.iter().any(|other| other == "All" || other == name);
    let created_ms = queue.entry.created_ms;
    let times = [created_ms, settings.metadata.modified_ms.unwrap_or(created_ms)];
    let times = times.map(|ms| call.broker.node.skew().to_wall(ms) / 1_000);
    let selected = TIMES.into_iter().zip(times).filter(|(name, _)| is_requested(name));
    attributes.extend(selected.map(|(name, value)| (name.to_owned(), value.to_string())));
    if COUNTS.iter().any(&is_requested) {
        let counts = counts(call, &queue).await?;
        let selected = COUNTS.into_iter().zip(counts).filter(|(name, _)| is_requested(name));
        attributes.extend(selected.map(|(name, value)| (name.to_owned(), value.to_string())));
    }
    Ok(if attributes.is_empty() { json!({}) } else { json!({ "Attributes": attributes }) })
}

/// Returns the message counts in the order of [`COUNTS`].
async fn counts(call: &Call, queue: &Arc<QueueHandle>) -> Result<[u64; 3], Fault> {
    let stats = call.broker.queues.queue_stats(queue).await?;
    let ready = stats.depths.iter().map(|depth| depth.ready).sum();
    let in_flight = stats.depths.iter().map(|depth| depth.in_flight).sum();
    let delayed = stats.depths.iter().map(|depth| depth.delayed).sum();
    Ok([ready, in_flight, delayed])
}

/// `SetQueueAttributes`.
pub(super) async fn set_attributes(call: &Call, request: ByUrl) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let attributes = request.attributes.ok_or_else(|| Fault::missing("Attributes"))?;
    let edit = |settings: &mut Settings| {
        let dead_letter = settings.config.dead_letter.clone();
        settings.set_all(&attributes, &call.naming)?;
        if settings.config.dead_letter != dead_letter {
            check_dead_letter(call, &queue.name, settings)?;
        }
        Ok(())
    };
    call.change(&queue.name, edit).await?;
    Ok(json!({}))
}
