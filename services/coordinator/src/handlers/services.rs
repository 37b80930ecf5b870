//! `/v1/services`: service registration and discovery.

use api::coordinator::latest::{CheckRequest, Instance, RegisterRequest, ServiceInstances};
use api::coordinator::{
    Check, DeleteReply, InstanceStatus, MAX_NAME_BYTES, Registered, ServiceList, ServiceSummary,
    TargetGroup,
};
use api::problem::Code;
use axum::Router;
use axum::extract::RawQuery;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use chassis::connections::{HttpConsumer, Resource};
use chassis::extract::{Body, Json, MergePatch, Path, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get, put};
use chassis::sse::Event;
use erased::InsertEach as _;

use super::idempotency::{IdempotencyKey, Idempotent};
use super::instance_write::{self, registered, represent, validate};
use super::json_body::JsonBody;
use super::openapi_parts::{
    ConsistencyQuery, HealthyQuery, IdempotencyMismatch, InstanceNotFound, InstancePath,
    RenewalKey, ServicePath, TagQuery,
};
use super::paging::PageRequest;
use super::params::{Params, invalid, retain_known};
use super::watch::{self, SseWatch};
use super::{App, Authenticated, leases};
use crate::error::ToProblem as _;
use crate::registry::{self, InstanceName, RegistryError, has_tags};
use crate::store::{self, KeyRange, Record, WatchFilter};
use crate::watch::cache::{Encoding, WatchSpec};

const LIST_PARAMS: &[&str] = &["healthy", "tag", "limit", "cursor", "consistency"];

pub(super) fn router() -> Router<App> {
    Router::new()
        .route(api::coordinator::SERVICES, get(list))
        .route(api::coordinator::TARGETS, get(targets))
        .route(api::coordinator::SERVICE, get(show))
        .route(api::coordinator::SERVICE_WATCH, get(watch))
        .route(
            api::coordinator::INSTANCE,
            put(register).or_patch(update).or_get(one).or_delete(deregister),
        )
        .route(api::coordinator::INSTANCE_HEARTBEAT, put(heartbeat).or_post(heartbeat))
}

/// List services
#[utoipa::path(get, path = "/v1/services", tag = "services",
    params(HealthyQuery, TagQuery, PageQuery, ConsistencyQuery),
    responses(
        (status = 200, body = Paged<ServiceList>,
            description = "The services with their instance counts."),
    ))]
pub(super) async fn list(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    // Other parameters are ignored, for compatibility.
    let query = retain_known(query.as_deref(), LIST_PARAMS);
    let (params, tags) = params_and_tags(Some(&query), LIST_PARAMS)?;
    let page = PageRequest::parse(&params)?;
    let range = registry::keys_of(None);
    let filter = filter(&params, tags)?;
    let store = app.read_range(&params, &range).await?;
    let head = ServiceList { revision: store.revision().0, services: Vec::new() };
    let instances = registry::instances(&store, range.starting_at(page.start.clone()));
    let position =
        |summary: &ServiceSummary| registry::keys_of(Some(&summary.service)).start().to_vec();
    let body = page.body(&head, summaries(instances.filter(filter)), position, |summary| summary);
    Ok(body.into_response(&app, store.revision()))
}

/// Returns the predicate for the parameters `healthy` and `tag`.
fn filter(
    params: &Params,
    tags: Vec<String>,
) -> Result<impl Fn(&Instance) -> bool + Send + use<>, Problem> {
    let healthy = params.flag("healthy")?;
    Ok(move |instance: &Instance| {
        has_tags(instance, &tags) && (!healthy || instance.status == InstanceStatus::Passing)
    })
}

/// Counts the instances of each service. Those of one service are consecutive.
fn summaries(instances: impl Iterator<Item = Instance>) -> impl Iterator<Item = ServiceSummary> {
    let mut instances = instances.peekable();
    std::iter::from_fn(move || {
        let service = instances.peek()?.service.clone();
        let mut summary = ServiceSummary { service, instances: 0, healthy: 0 };
        while let Some(instance) = instances.next_if(|next| next.service == summary.service) {
            summary.instances += 1;
            summary.healthy += u64::from(instance.status == InstanceStatus::Passing);
        }
        Some(summary)
    })
}

/// Parses a query and its `tag` parameters.
fn params_and_tags(
    query: Option<&str>,
    allowed: &[&str],
) -> Result<(Params, Vec<String>), Problem> {
    let (params, tags) = Params::parse_with_list(query, allowed, "tag")?;
    let text = |tag: Bytes| match String::from_utf8(tag.into()) {
        Ok(tag) if !tag.is_empty() => Ok(tag),
        _ => Err(invalid("the parameter `tag` must be UTF-8 and not empty; omit it to match all")),
    };
    Ok((params, tags.into_iter().map(text).collect::<Result<_, _>>()?))
}

/// List the instances of a service
#[utoipa::path(get, path = "/v1/services/{service}", tag = "services",
    params(ServicePath, HealthyQuery, TagQuery, PageQuery, ConsistencyQuery),
    responses(
        (status = 200, body = Paged<ServiceInstances>,
            description = "The instances. The list is empty for an unknown service."),
    ))]
pub(super) async fn show(
    Authenticated(app): Authenticated,
    Path(service): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let (params, tags) = params_and_tags(query.as_deref(), LIST_PARAMS)?;
    let service = name("service", service)?;
    let page = PageRequest::parse(&params)?;
    let range = registry::keys_of(Some(&service));
    let filter = filter(&params, tags)?;
    let store = app.read_range(&params, &range).await?;
    let prefix = range.start().clone();
    let position = move |instance: &Instance| [&prefix[..], instance.instance.as_bytes()].concat();
    let instances =
        registry::instances(&store, range.starting_at(page.start.clone())).filter(filter);
    let head = ServiceInstances { service, revision: store.revision().0, instances: Vec::new() };
    Ok(page
        .body(&head, instances, position, |instance| instance)
        .into_response(&app, store.revision()))
}

/// List Prometheus scrape targets
///
/// Returns registered instances for Prometheus's `http_sd_configs`, whether or not they expose
/// metrics.
#[utoipa::path(get, path = "/v1/targets", tag = "services",
    params(
        ("service" = Option<String>, Query,
            description = "Return only instances of this service. Default: all services."),
        HealthyQuery,
        TagQuery,
        ConsistencyQuery,
    ),
    responses(
        (status = 200, body = Vec<TargetGroup>, description = "One target group per instance."),
    ))]
pub(super) async fn targets(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let (params, tags) =
        params_and_tags(query.as_deref(), &["service", "healthy", "tag", "consistency"])?;
    let service =
        params.bytes("service").map(|service| String::from_utf8_lossy(&service).into_owned());
    let service = service.map(|service| name("service", service)).transpose()?;
    let range = registry::keys_of(service.as_deref());
    let filter = filter(&params, tags)?;
    let store = app.read_range(&params, &range).await?;
    let instances = registry::instances(&store, range).filter(filter);
    let mut body = JsonBody::default();
    body.text("[").items(instances.map(target)).text("]");
    Ok(body.into_response(&app, store.revision()))
}

fn target(instance: Instance) -> TargetGroup {
    let Instance { service, instance, address, port, meta, .. } = instance;
    // An IPv6 address needs brackets before a port.
    let is_bare = address.contains(':') && !address.starts_with('[');
    let host = if is_bare { format!("[{address}]") } else { address };
    // A gateway with an admin listener serves its metrics there.
    let (scheme, target) =
        match meta.get(api::gateway::ADMIN_URL).and_then(|url| url.split_once("://")) {
            Some((scheme, authority)) => (Some(scheme.to_owned()), authority.to_owned()),
            None => (meta.get(api::gateway::SCHEME).cloned(), format!("{host}:{port}")),
        };
    let scheme = scheme.map(|scheme| ("__scheme__", scheme));
    let labels = [("service", service), ("node", instance)].into_iter().chain(scheme);
    TargetGroup {
        targets: vec![target],
        labels: labels.map(|(name, value)| (name.to_owned(), value)).insert_each(),
    }
}

/// Get an instance
#[utoipa::path(get, path = "/v1/services/{service}/{instance}", tag = "services",
    params(ServicePath, InstancePath, ConsistencyQuery),
    responses(
        (status = 200, body = Instance, description = "The registration and its health."),
        InstanceNotFound,
    ))]
pub(super) async fn one(
    Authenticated(app): Authenticated,
    Path((service, instance)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Result<Representation, Problem> {
    let params = Params::parse_known(query.as_deref(), &["consistency"])?;
    let name = instance_name(service, instance)?;
    let key = name.key();
    let store = app.read_range(&params, &KeyRange::One(key.clone())).await?;
    let found = store.mvcc.get(&key).and_then(|record| registry::instance(record));
    let instance = found.ok_or_else(|| name.not_found())?;
    let tag = instance_write::tag(&registry::request_of(instance.clone()));
    Ok(Representation::new(instance, tag))
}

/// Register an instance
///
/// Creates the registration or replaces it completely. Use `PATCH` to change individual fields.
/// The body may be an edited `Instance`, whose read-only fields are ignored.
/// The instance keeps its health if its address, port and the target of its check stay the same.
#[utoipa::path(put, path = "/v1/services/{service}/{instance}", tag = "services",
    request_body = RegisterRequest,
    params(ServicePath, InstancePath, IdempotencyKey),
    responses(
        (status = 200, body = Registered, description = "The instance is registered."),
        (status = 400,
            description = "`invalid-request`: a name, the address or the check is invalid."),
        (status = 413, description = "`too-large`: the data exceeds `max_request_bytes`."),
        IdempotencyMismatch,
    ))]
pub(super) async fn register(
    Authenticated(app): Authenticated,
    Path((service, instance)): Path<(String, String)>,
    options: WriteOptions,
    Idempotent(idempotency, body): Idempotent<Replacement>,
) -> Result<Representation, Problem> {
    let name = instance_name(service, instance)?;
    let mut body = registration(&name, &body)?;
    validate(&app, &mut body)?;
    let entry = if options.is_plain() {
        registry::register(app.coordinator().once(idempotency), &name, &body).await?
    } else {
        instance_write::replace(&app, &name, &options, &body, idempotency.as_ref()).await?
    };
    Ok(represent(name, entry, &body))
}

/// Decodes a [`RegisterRequest`], or an [`Instance`] as `GET` returns it.
fn registration(name: &InstanceName, body: &Replacement) -> Result<RegisterRequest, Problem> {
    #[derive(serde::Deserialize)]
    struct ProbeField {
        probe: Option<serde_json::Map<String, serde_json::Value>>,
    }
    let identity = [("service", name.service.as_str()), ("instance", name.instance.as_str())];
    let other_fields = ["status", "reason", "lease", "revision", "probe"];
    let mut request: RegisterRequest = body.settings(&identity, &other_fields)?;
    let ProbeField { probe: Some(fields) } = body.settings(&[], &[])? else { return Ok(request) };
    let check = request.check.take().ok_or_else(|| {
        invalid("`probe` has settings of a check, but `check` is missing; send both or neither")
    })?;
    let (check, in_check) = check.into_parts();
    let (rest, probe) = serde_json::from_value::<CheckRequest>(fields.into())
        .map_err(|error| invalid(format!("probe: {error}")))?
        .into_parts();
    if rest != Check::default() || in_check.is_some() && in_check != probe {
        return Err(invalid("`probe` conflicts with `check`; move its fields into `check`"));
    }
    request.check = Some(CheckRequest::from_parts(check, probe));
    Ok(request)
}

/// Update an instance
///
/// Applies a JSON merge patch (RFC 7396) to the registration atomically. Omitted fields keep their
/// values, `null` removes a field or a `meta` entry, and `tags` is replaced as a whole.
///
/// The instance keeps its lease unless `check.ttl_seconds` changes, and its health unless an HTTP,
/// TCP or gRPC check is added or removed. An update does not count as a heartbeat.
#[utoipa::path(patch, path = "/v1/services/{service}/{instance}", tag = "services",
    request_body(content = Object, content_type = "application/merge-patch+json",
        description = "The fields of `RegisterRequest` to change.",
        example = json!({"tags": ["v2"], "meta": {"zone": "b"}})),
    params(ServicePath, InstancePath, IdempotencyKey),
    responses(
        (status = 200, body = Registered, description = "The registration was updated."),
        (status = 400, description = "The patch or the resulting registration is invalid."),
        InstanceNotFound,
        (status = 409, description = "`conflict`: other clients kept changing the instance."),
        (status = 413, description = "`too-large`: the data exceeds `max_request_bytes`."),
        IdempotencyMismatch,
    ))]
pub(super) async fn update(
    Authenticated(app): Authenticated,
    Path((service, instance)): Path<(String, String)>,
    options: WriteOptions,
    Idempotent(idempotency, patch): Idempotent<MergePatch>,
) -> Result<Representation, Problem> {
    let name = instance_name(service, instance)?;
    let edit = |current: RegisterRequest| patch.apply(&current);
    instance_write::update(&app, name, &options, &edit, idempotency.as_ref()).await
}

impl From<RegistryError> for Problem {
    fn from(error: RegistryError) -> Self {
        match &error {
            RegistryError::NotFound { .. } => Self::from_error(Code::ServiceNotFound, &error),
            RegistryError::NoHeartbeat { .. } => Self::from_error(Code::Conflict, &error),
            RegistryError::Lease(error) => error.problem(),
            RegistryError::Write(error) => error.problem(),
            RegistryError::Failed(failure) => (*failure).into(),
        }
    }
}

/// Send a heartbeat
///
/// Renews the registration of an instance that has a TTL check. A body such as
/// `{"ttl_seconds": 30}` changes the TTL of that check.
#[utoipa::path(put, path = "/v1/services/{service}/{instance}/heartbeat", tag = "services",
    params(ServicePath, InstancePath, RenewalKey),
    responses(
        (status = 200, body = Registered, description = "The registration was renewed."),
        InstanceNotFound,
        (status = 409, description = "`conflict`: the instance has no TTL check."),
    ))]
pub(super) async fn heartbeat(
    Authenticated(app): Authenticated,
    Path((service, instance)): Path<(String, String)>,
    Body(body): Body,
) -> Result<Json<Registered>, Problem> {
    let name = instance_name(service, instance)?;
    let requested_ttl = leases::requested_ttl(&body)?;
    if let Some(ttl_seconds) = requested_ttl {
        change_check_ttl(&app, &name, ttl_seconds).await?;
    }
    let (entry, ttl_seconds) = registry::heartbeat(app.coordinator(), &name, requested_ttl).await?;
    Ok(Json(registered(name, entry, Some(ttl_seconds))))
}

/// Updates the TTL check of an instance, if it has one with another TTL.
async fn change_check_ttl(app: &App, name: &InstanceName, ttl_seconds: u64) -> Result<(), Problem> {
    let current = registry::current_instance(app.coordinator(), name).await?;
    let current_ttl = current.and_then(|instance| instance.check?.ttl_seconds);
    if current_ttl.is_none_or(|current_ttl| current_ttl == ttl_seconds) {
        return Ok(());
    }
    let set_ttl = |mut request: RegisterRequest| {
        if let Some(check) = &mut request.check {
            check.ttl_seconds = Some(ttl_seconds);
        }
        Ok(request)
    };
    instance_write::update(app, name.clone(), &WriteOptions::default(), &set_ttl, None)
        .await
        .map(drop)
}

/// Deregister an instance
#[utoipa::path(delete, path = "/v1/services/{service}/{instance}", tag = "services",
    params(ServicePath, InstancePath, IdempotencyKey),
    responses(
        (status = 200, body = DeleteReply, description = "The instance was removed."),
        InstanceNotFound,
        IdempotencyMismatch,
    ))]
pub(super) async fn deregister(
    Authenticated(app): Authenticated,
    Path((service, instance)): Path<(String, String)>,
    options: WriteOptions,
    Idempotent(idempotency, Body(_)): Idempotent<Body>,
) -> Result<Json<DeleteReply>, Problem> {
    let name = instance_name(service, instance)?;
    let revision = if options.is_plain() {
        registry::deregister(app.coordinator().once(idempotency), &name).await?
    } else {
        instance_write::deregister(&app, &name, &options, idempotency.as_ref()).await?
    };
    Ok(Json(DeleteReply { revision: revision.0, deleted: 1 }))
}

/// Watch a service
///
/// Streams the current instances and then every change as server-sent events. With `tag`, an
/// instance that loses one of the tags is reported with a `delete` event.
#[utoipa::path(get, path = "/v1/services/{service}/watch", tag = "services",
    params(
        ServicePath,
        ("from_revision" = Option<u64>, Query,
            description = "Skip the current instances and report changes from this revision on."),
        TagQuery,
        ("Last-Event-ID" = Option<u64>, Header,
            description = "Resume after this revision. Overrides `from_revision`."),
    ),
    responses(
        (status = 200, body = String, content_type = "text/event-stream",
            description = "`put` events carry an `Instance`. `delete` events carry `service`, \
            `instance` and `revision`. `error` ends the stream when the node has lost the quorum."),
        (status = 410, description = "`compacted`: the revision is older than `oldest_revision`."),
    ))]
pub(super) async fn watch(
    Authenticated(app): Authenticated,
    Path(service): Path<String>,
    RawQuery(query): RawQuery,
    consumer: HttpConsumer,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (params, tags) = params_and_tags(query.as_deref(), &["from_revision", "tag"])?;
    let consumption = consumer.stream("sse", Resource::new("service", service.as_bytes()));
    let range = registry::keys_of(Some(&name("service", service)?));
    let filter = WatchFilter { range, puts: true, deletes: true, previous: !tags.is_empty() };
    let spec = WatchSpec { filter, encoding: Encoding::Instance { tags: tags.clone() } };
    let required_tags = tags.clone();
    let stream =
        SseWatch { spec, encode: move |event: &store::Event| change(event, &required_tags) };
    let keep = |record: &Record| {
        tags.is_empty()
            || registry::instance(record).is_some_and(|instance| has_tags(&instance, &tags))
    };
    let response = match watch::start(&params, &headers)? {
        Some(from) => stream.open(&app, Some(from)).await?,
        None => stream.open_with_state(&app, keep).await?,
    };
    Ok(consumption.attach_to(response))
}

/// Returns the event for a change under a tag filter. An instance that loses a tag is reported as
/// deleted.
fn change(event: &store::Event, tags: &[String]) -> Option<Event> {
    let record = &event.record;
    let matching =
        |record: &Record| registry::instance(record).filter(|instance| has_tags(instance, tags));
    if let Some(instance) = matching(record) {
        return Some(watch::json(&instance).named("put"));
    }
    let was_listed = match &event.previous {
        _ if tags.is_empty() => record.is_delete(),
        Some(previous) => matching(previous).is_some(),
        // Unless the key is new, its previous value is compacted and may have matched.
        None => record.version != 1,
    };
    if !was_listed {
        return None;
    }
    let key = str::from_utf8(&record.key).ok()?;
    let path = key.strip_prefix(api::coordinator::SERVICE_PREFIX)?;
    let (service, instance) = path.split_once('/')?;
    let names = serde_json::json!({
        "service": service, "instance": instance, "revision": record.mod_revision.0
    });
    Some(watch::json(&names).named("delete"))
}

fn instance_name(service: String, instance: String) -> Result<InstanceName, Problem> {
    Ok(InstanceName { service: name("service", service)?, instance: name("instance", instance)? })
}

fn name(kind: &str, name: String) -> Result<String, Problem> {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || b"._-:@".contains(&c);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed) {
        return Ok(name);
    }
    let detail = format!(
        "the {kind} name must be 1 to {MAX_NAME_BYTES} characters long and contain only letters, \
         digits and . _ - : @"
    );
    Err(invalid(detail))
}
