//! `/api/queues`: the read-only queue routes of RabbitMQ's management API, for Flower and KEDA.
//!
//! Any role can see a queue, as with a passive AMQP declaration. The clients send their token as the
//! password of HTTP Basic, which no other route accepts.

mod columns;
mod errors;
mod query;
mod rates;
mod view;
mod virtual_host;

use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use broker_core::Broker;
use broker_core::directory::{INTERNAL_QUEUES, QueueHandle};
use broker_core::error::MessageError;
use chassis::Caller;
use chassis::extract::{Json, Path, Query};
use chassis::problem::Problem;
use chassis::routing::get;
use erased::SortErased as _;
use messaging::ids::Name;

use super::lists::{read_missing, unless_deleted};
use columns::Columns;
use query::{ListQuery, ViewQuery};
use rates::RateSampler;
use view::{ManagementQueue, ScopedQueue};
use virtual_host::VirtualHost;

pub use errors::MANAGEMENT_ERROR_FORMAT;

pub(super) const ALL_QUEUES: &str = "/api/queues";
pub(super) const HOST_QUEUES: &str = "/api/queues/{vhost}";
pub(super) const HOST_QUEUE: &str = "/api/queues/{vhost}/{name}";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(ALL_QUEUES, get(list_all))
        .route(HOST_QUEUES, get(list_virtual_host))
        .route(HOST_QUEUE, get(show))
        .layer(Extension(Arc::new(RateSampler::default())))
}

/// List the queues of all virtual hosts
///
/// Has the queues within the token's prefixes.
#[utoipa::path(get, path = "/api/queues", tag = "rabbitmq", operation_id = "rabbitmq_list_all_queues",
    params(ListQuery, ViewQuery),
    responses(
        (status = 200, body = Value, description = "An array of the queues that \
            `GET /api/queues/{vhost}/{name}` describes. With `page`, an object with that array as \
            `items`.")))]
async fn list_all(
    State(broker): State<Arc<Broker>>,
    Extension(sampler): Extension<Arc<RateSampler>>,
    Query(list): Query<ListQuery>,
    Query(view): Query<ViewQuery>,
    caller: Caller,
) -> Result<Response, Problem> {
    QueueReader::new(&broker, &sampler, &view)?.list(&caller, None, &list).await
}

/// List the queues of a virtual host
///
/// Has the queues within the token's prefixes. A queue that was not declared for a virtual host appears
/// in `/`, and in each virtual host whose prefix its name has.
#[utoipa::path(get, path = "/api/queues/{vhost}", tag = "rabbitmq", operation_id = "rabbitmq_list_queues",
    params(
        ("vhost" = String, Path, description = "The virtual host, percent-encoded.", example = "shop"),
        ListQuery, ViewQuery),
    responses(
        (status = 200, body = Value, description = "An array of the queues that \
            `GET /api/queues/{vhost}/{name}` describes. With `page`, an object with that array as \
            `items`.")))]
async fn list_virtual_host(
    State(broker): State<Arc<Broker>>,
    Extension(sampler): Extension<Arc<RateSampler>>,
    Path(virtual_host): Path<String>,
    Query(list): Query<ListQuery>,
    Query(view): Query<ViewQuery>,
    caller: Caller,
) -> Result<Response, Problem> {
    let virtual_host = VirtualHost::open(&caller, &virtual_host)?;
    QueueReader::new(&broker, &sampler, &view)?.list(&caller, Some(&virtual_host), &list).await
}

/// Get a queue of a virtual host
///
/// Returns the flags, arguments, length and rates of the queue.
#[utoipa::path(get, path = "/api/queues/{vhost}/{name}", tag = "rabbitmq", operation_id = "rabbitmq_get_queue",
    params(
        ("vhost" = String, Path, description = "The virtual host, percent-encoded.", example = "shop"),
        ("name" = String, Path, description = "The name of the queue in the virtual host, \
            percent-encoded.", example = "jobs"),
        ViewQuery),
    responses(
        (status = 200, body = ManagementQueue, description = "The queue.")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Extension(sampler): Extension<Arc<RateSampler>>,
    Path((virtual_host, name)): Path<(String, String)>,
    Query(view): Query<ViewQuery>,
    caller: Caller,
) -> Result<Response, Problem> {
    let virtual_host = VirtualHost::open(&caller, &virtual_host)?;
    let name = virtual_host.qualify(&name).ok_or_else(queue_not_found)?;
    if !caller.knows(name.as_str()) {
        caller.may(Role::Read, name.as_str())?;
    }
    let reader = QueueReader::new(&broker, &sampler, &view)?;
    let handle = find_queue(&broker, &name).await?;
    let queue = virtual_host.scope(&handle).filter(|_| is_visible(&caller, &handle));
    let views = reader.read(queue.as_slice()).await?;
    let view = views.first().ok_or_else(queue_not_found)?;
    Ok(Json(reader.columns.of(view)).into_response())
}

fn queue_not_found() -> Problem {
    Problem::new(Code::QueueNotFound, "the virtual host has no such queue")
}

fn is_visible(caller: &Caller, queue: &QueueHandle) -> bool {
    let name = queue.name.as_str();
    caller.knows(name) && !INTERNAL_QUEUES.contains(&name)
}

/// Also finds a queue that a client has just declared on another broker.
async fn find_queue(broker: &Broker, name: &Name) -> Result<Arc<QueueHandle>, Problem> {
    if let Ok(queue) = broker.node.directory().queue(name) {
        return Ok(queue);
    }
    let directory = broker.node.current_directory().await.map_err(MessageError::from)?;
    Ok(directory.queue(name)?)
}

/// Describes queues as one request has specified.
struct QueueReader<'a> {
    broker: &'a Broker,
    sampler: &'a RateSampler,
    query: &'a ViewQuery,
    columns: Columns,
}

impl<'a> QueueReader<'a> {
    fn new(
        broker: &'a Broker,
        sampler: &'a RateSampler,
        query: &'a ViewQuery,
    ) -> Result<Self, Problem> {
        query.validate()?;
        Ok(Self { broker, sampler, query, columns: Columns::parse(query.columns.as_deref()) })
    }

    async fn list(
        &self,
        caller: &Caller,
        virtual_host: Option<&VirtualHost>,
        query: &ListQuery,
    ) -> Result<Response, Problem> {
        let directory = self.broker.node.complete_directory()?;
        let mut queues = Vec::new();
        for handle in directory.user_queues().filter(|handle| is_visible(caller, handle)) {
            match virtual_host {
                Some(virtual_host) => queues.extend(virtual_host.scope(handle)),
                None => queues.push(virtual_host::scope_to_home(handle)),
            }
        }
        let total_count = queues.len();
        let mut queues = query.filter(queues).await?;
        let page = query.page(queues.len())?;
        queues.sort_erased_by_key(|queue| (queue.virtual_host, queue.name));
        let views = match query.sort_column() {
            // Only the queues of the page are read.
            None => self.read(&query.arrange(queues, page)).await?,
            Some(column) => query.arrange(columns::sort(self.read(&queues).await?, column), page),
        };
        let items: Vec<_> = views.iter().map(|view| self.columns.of(view)).collect();
        Ok(match page {
            Some(page) => Json(page.response(items, total_count)).into_response(),
            None => Json(items).into_response(),
        })
    }

    /// Omits the queues that are deleted meanwhile. An unavailable queue fails the request, because a
    /// client would take a missing length for 0.
    async fn read(&self, queues: &[ScopedQueue<'_>]) -> Result<Vec<ManagementQueue>, Problem> {
        let mut views = Vec::with_capacity(queues.len());
        if !self.query.has_lengths() {
            views.extend(queues.iter().map(ManagementQueue::new));
            return Ok(views);
        }
        let broker = self.broker;
        let handles: Vec<_> = queues.iter().map(|queue| queue.handle).collect();
        let in_bulk = broker.queues.stats_in_bulk(&handles).await;
        let in_bulk = in_bulk.into_iter().map(|stats| stats.map(Ok)).collect();
        let reads = read_missing(in_bulk, |position| broker.queues.queue_stats(handles[position]));
        let all_stats = reads.await;
        let now = broker.node.now_ms();
        for (queue, stats) in queues.iter().zip(all_stats) {
            let Some(stats) = unless_deleted(stats.map_err(Problem::from))? else { continue };
            let mut view = ManagementQueue::new(queue);
            view.set_lengths(&stats);
            if !self.query.disable_stats {
                view.message_stats = Some(self.sampler.observe(queue.handle.id().0, &stats, now));
            }
            views.push(view);
        }
        Ok(views)
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(list_all, list_virtual_host, show))]
pub(super) struct Api;
