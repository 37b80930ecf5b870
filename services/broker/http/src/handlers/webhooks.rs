//! Webhook settings of a subscription, and the resume, rotate-secret and test routes.

use std::sync::Arc;

use api::broker::latest::SubscriptionView;
use api::broker::{
    PUSH_RESUME, PUSH_ROTATE, PUSH_TEST, PushFailing, PushFormat, PushPaused, PushSpec, PushTested,
    RotateSecretRequest, RotatedSecret,
};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::directory::SubscriptionHandle;
use broker_core::error::AdminError;
use broker_core::handlers::params::{RetryHeader, RetryKeyHeader};
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::Target;
use broker_core::webhooks::FailureStreak;
use chassis::extract::{Json, Path};
use chassis::problem::Problem;
use chassis::routing::post;
use client::Url;
use client::webhook::sign;
use messaging::catalog::{
    self, CatalogCommand, CatalogRejection, MAX_PUSH_URL, NewPush, Push, Secret,
};
use messaging::ids::Name;

use super::params::{SubscriptionParam, TopicParam};
use super::settings::{count, invalid, milliseconds, seconds};
use super::subscription_view::describe;

const DEFAULT_IN_FLIGHT: u32 = 32;
const MAX_IN_FLIGHT: u32 = 1_000;
/// Bounds of `push.timeout_seconds`.
const TIMEOUT_SECONDS: std::ops::RangeInclusive<f64> = 0.1..=300.0;
/// Default time for which the previous secret still signs after a rotation.
const DEFAULT_KEEP_SECONDS: f64 = 86_400.0;
const MAX_KEEP_SECONDS: f64 = 7.0 * 86_400.0;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(PUSH_RESUME, post(resume))
        .route(PUSH_ROTATE, post(rotate))
        .route(PUSH_TEST, post(test))
}

/// Resume a paused webhook
///
/// A webhook is paused when its endpoint returns 410, or after
/// `broker.webhooks.pause_after_seconds` of failures.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/resume",
    tag = "subscriptions", params(TopicParam, SubscriptionParam, RetryHeader),
    responses(
        (status = 200, body = SubscriptionView, description = "The subscription."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`"),
        (status = 409, description = "`conflict`: the subscription has no webhook.")))]
async fn resume(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
) -> Result<Json<SubscriptionView>, Problem> {
    let (_, push) = find_webhook(&broker, &topic, &name)?;
    let resume = CatalogCommand::SetPaused {
        topic: topic.clone(),
        name: name.clone(),
        url: push.url,
        reason: None,
    };
    broker.catalog.change(resume).await?;
    describe(&broker, &*broker.node.directory().topic(&topic)?, &name).await.map(Json)
}

/// Rotate a webhook secret
///
/// Replaces the signing secret. For `keep_seconds`, requests are signed with both the new and the
/// previous secret.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/rotate-secret",
    tag = "subscriptions", params(TopicParam, SubscriptionParam, RetryKeyHeader),
    request_body = RotateSecretRequest,
    responses(
        (status = 200, body = RotatedSecret, description = "The new secret."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`"),
        (status = 409, description = "`conflict`: the subscription has no webhook.")))]
async fn rotate(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    key: RetryKey,
    request: Option<Json<RotateSecretRequest>>,
) -> Result<Json<RotatedSecret>, Problem> {
    let Json(request) = request.unwrap_or_default();
    let keyed = key.with_body(&request);
    let RotateSecretRequest { secret, keep_seconds } = request;
    find_webhook(&broker, &topic, &name)?;
    let secret = parse_or_generate(secret.as_deref())?;
    let keep_seconds = Some(keep_seconds.unwrap_or(DEFAULT_KEEP_SECONDS));
    let keep_ms =
        milliseconds("keep_seconds", keep_seconds, 0.0..=MAX_KEEP_SECONDS)?.unwrap_or_default();
    let broker = &*broker;
    let target = Target::Subscription { topic: &topic, name: &name };
    let keyed = broker.idempotency.for_target(target, keyed).await?;
    let rotate = |id| async move {
        // A second rotation to the same secret changes nothing.
        let secret = broker.idempotency.first_choice(id, secret).await?;
        let command = CatalogCommand::RotateSecret { topic, name, secret: secret.clone(), keep_ms };
        broker.catalog.change(command).await?;
        let former_until = broker.node.timestamp(broker.node.now_ms().saturating_add(keep_ms));
        Ok(RotatedSecret { secret: sign::encode(&secret.0), former_until })
    };
    broker.idempotency.once(keyed, rotate).await.map(Json)
}

/// Test a webhook
///
/// Sends one signed test message (`webhook-id: msg_test_…`) and reports the endpoint's response.
/// This also works while the webhook is paused.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/test", tag = "subscriptions",
    params(TopicParam, SubscriptionParam, RetryKeyHeader),
    responses(
        (status = 200, body = PushTested, description = "The result of the test request."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`"),
        (status = 409, description = "`conflict`: the subscription has no webhook.")))]
async fn test(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    key: RetryKey,
) -> Result<Json<PushTested>, Problem> {
    let (subscription, _) = find_webhook(&broker, &topic, &name)?;
    let webhooks = &broker.webhooks;
    let target = Target::Subscription { topic: &topic, name: &name };
    let keyed = broker.idempotency.for_target(target, key.with_body(&())).await?;
    let test = |_| async move {
        let tested = webhooks.test_push(topic.as_str(), &subscription).await;
        tested.ok_or_else(|| no_webhook(topic, name))
    };
    broker.idempotency.once(keyed, test).await.map(Json)
}

/// Returns the subscription and its webhook. Fails if it has none.
fn find_webhook(
    broker: &Broker,
    topic: &Name,
    name: &Name,
) -> Result<(Arc<SubscriptionHandle>, Push), Problem> {
    let subscription = broker.node.directory().topic(topic)?.subscription(name)?;
    let push = subscription.entry.push.clone();
    let push = push.ok_or_else(|| no_webhook(topic.clone(), name.clone()))?;
    Ok((subscription, push))
}

fn no_webhook(topic: Name, name: Name) -> Problem {
    AdminError::Catalog(CatalogRejection::NoPush { topic, name }).into()
}

/// Validates the webhook settings of a request.
pub(super) fn validate(broker: &Broker, spec: PushSpec) -> Result<NewPush, Problem> {
    let PushSpec { url, secret, format, max_in_flight, timeout_seconds } = spec;
    check_url(broker, &url)?;
    let is_drawn = secret.is_none();
    let secret = parse_or_generate(secret.as_deref())?;
    let in_flight = count("push.max_in_flight", max_in_flight, DEFAULT_IN_FLIGHT, MAX_IN_FLIGHT)?;
    let timeout = milliseconds("push.timeout_seconds", timeout_seconds, TIMEOUT_SECONDS)?;
    let default = broker.limits.webhooks.timeout_seconds * 1_000;
    Ok(NewPush {
        url,
        secret,
        is_drawn,
        format: match format {
            PushFormat::Raw => catalog::PushFormat::Raw,
            PushFormat::CloudeventsBinary => catalog::PushFormat::CloudeventsBinary,
            PushFormat::CloudeventsStructured => catalog::PushFormat::CloudeventsStructured,
        },
        max_in_flight: u32::try_from(in_flight).expect("max_in_flight is at most 1,000"),
        timeout_ms: timeout.unwrap_or(default),
    })
}

fn check_url(broker: &Broker, text: &str) -> Result<(), Problem> {
    if text.is_empty() {
        return Err(invalid("push.url is required, such as https://example.com/hook"));
    }
    if text.len() > MAX_PUSH_URL {
        return Err(invalid(format!("push.url must be at most {MAX_PUSH_URL} bytes long")));
    }
    let url: Url = text.parse().map_err(|error| {
        invalid(format!(
            "push.url `{text}` is not a valid URL ({error}); use https://host[:port]/path"
        ))
    })?;
    match url.scheme() {
        "http" | "https" if url.has_host() => (),
        _ => return Err(invalid("push.url must start with https:// or http://")),
    }
    if !url.username().is_empty() || url.password().is_some() || url.fragment().is_some() {
        return Err(invalid(
            "push.url must not contain credentials or a fragment; authenticate requests by their \
             signature",
        ));
    }
    api::address::check_url(url.as_str()).map_err(|cause| invalid(format!("push.url: {cause}")))?;
    broker.webhooks.caller.check(&url).map_err(|forbidden| {
        invalid(format!(
            "push.url: {forbidden}; set broker.webhooks.allow_private to allow private addresses"
        ))
    })
}

fn parse_or_generate(secret: Option<&str>) -> Result<Secret, Problem> {
    let bytes = secret.map_or_else(|| Ok(sign::generate()), sign::parse);
    bytes.map(Secret).map_err(|error| Problem::from_error(Code::InvalidRequest, &error))
}

/// Converts webhook settings for a response, without the secret.
pub(super) fn spec(push: &Push) -> PushSpec {
    PushSpec {
        url: push.url.clone(),
        secret: None,
        format: match push.format {
            catalog::PushFormat::Raw => PushFormat::Raw,
            catalog::PushFormat::CloudeventsBinary => PushFormat::CloudeventsBinary,
            catalog::PushFormat::CloudeventsStructured => PushFormat::CloudeventsStructured,
        },
        max_in_flight: Some(push.max_in_flight),
        timeout_seconds: Some(seconds(push.timeout_ms)),
    }
}

pub(super) fn pause_view(broker: &Broker, push: &Push) -> Option<PushPaused> {
    let (reason, since) = push.paused.as_ref()?;
    Some(PushPaused { reason: reason.clone(), since: broker.node.timestamp(*since) })
}

pub(super) fn failure_view(broker: &Broker, failing: FailureStreak) -> PushFailing {
    let FailureStreak { reason, since_ms, next_ms, .. } = failing;
    PushFailing {
        reason,
        since: broker.node.timestamp(since_ms),
        next_try: next_ms.map(|ms| broker.node.timestamp(ms)),
    }
}

/// Adds a generated secret to the response of the request that created it.
pub(super) fn reveal_secret(
    view: &mut SubscriptionView,
    stored: Option<&Push>,
    generated: &Secret,
) {
    let is_new = stored.is_some_and(|push| push.secret == *generated);
    if is_new && let Some(push) = &mut view.config.push {
        push.secret = Some(sign::encode(&generated.0));
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(resume, rotate, test))]
pub(super) struct Api;
