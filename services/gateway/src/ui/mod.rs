//! The web dashboard under `/ui`.
//!
//! Pages are rendered on the server from the services' APIs, which are called with the user's own
//! token ([`context`]). All actions are links and forms. The only script refreshes the page.
//!
//! **Invariant:** a page loads nothing from another origin and runs only the dashboard's own script.
//! **Invariant:** only a form from this origin changes anything.
//! **Invariant:** reads are untraced, and do not count in the rates that the pages show.

mod clients;
mod consumer_groups;
mod coordinator;
mod exchanges;
mod live_subjects;
mod overview;
mod queues;
mod rate_limits;
mod routes;
mod services;
mod sites;
mod storage_limits;
mod store;
mod topics;
mod transactions;
mod upstreams;

mod broker_lists;
mod capture;
mod deletion;
mod messages;

mod context;
mod form;
mod login;

mod history;
mod monitor;
mod reachability;
mod roster;
mod traffic;

mod chart;
mod format;
mod notation;
mod order;
mod page;
mod pager;
mod paths;
mod redact;

pub(crate) use page::error_page;

use std::sync::Arc;
use std::time::Duration;

use api::gateway::MethodSpec;
use api::gateway::latest::RouteSpec;
use axum::Router;
use chassis::clock::Clock;
use chassis::connections::Connections;
use chassis::health::Health;
use chassis::routing::{MethodRouterExt as _, get, post};
use chassis::{Context, StartError};
use client::TlsConfig;
use client::etcd::Services;
use diagnosis::Fetcher;
use runtime::Spawn as _;
use telemetry::trace::WithContext as _;
use tokio::sync::watch;

use self::consumer_groups::{kafka, subscription};
use self::history::History;
use self::monitor::Monitor;
use self::roster::Roster;
use crate::availability::Availability;
use crate::config::Settings;
use crate::gateway::Gateway;
use crate::routing::registry::Registry;
use crate::routing::routes_file::FileContents;

/// A node that does not respond within this time is shown as down.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The gateway's components whose state the pages show.
#[derive(Clone)]
pub(crate) struct DataSources {
    pub(crate) gateway: Gateway,
    pub(crate) routes: Registry<RouteSpec>,
    pub(crate) methods: Registry<MethodSpec>,
    pub(crate) sites: Arc<crate::sites::Sites>,
    pub(crate) routes_file: watch::Receiver<Arc<FileContents>>,
    /// Registered service instances; `None` without a coordinator.
    pub(crate) services: Option<watch::Receiver<Arc<Services>>>,
    /// The stored form of `services`, which has the reasons for failing health checks.
    pub(crate) registrations: Option<client::etcd::Mirror>,
    pub(crate) availability: Availability,
}

/// State that all pages share.
#[derive(Clone)]
pub(crate) struct Dashboard {
    data: DataSources,
    history: History,
    roster: Roster,
    /// Sends no credentials, and has the timeout [`NODE_TIMEOUT`].
    fetcher: Fetcher,
    /// This gateway's metrics.
    metrics: telemetry::metrics::Registry,
    /// This gateway's readiness checks.
    health: Health,
    /// This gateway's client connections.
    connections: Connections,
    /// Base URL of the Jaeger UI; empty if there is none.
    jaeger: Arc<str>,
    /// This gateway's name.
    node: Arc<str>,
    clock: Clock,
}

impl Dashboard {
    /// Creates the dashboard and starts its background task.
    pub(crate) fn start(
        context: &Context<Settings>,
        trust: Arc<TlsConfig>,
        data: DataSources,
    ) -> Result<Self, StartError> {
        let config = &context.config;
        let jaeger = config.jaeger_url.trim_end_matches('/');
        // A browser would take the host of `host:port` for a scheme.
        let has_port = api::address::split(jaeger).is_ok_and(|(_, port)| port.is_some());
        let jaeger = format!("{}{jaeger}", if has_port { "http://" } else { "" });
        let dashboard = Self {
            data,
            history: History::default(),
            roster: Roster::open(&config.base.data_dir),
            fetcher: Fetcher::new(trust, NODE_TIMEOUT),
            metrics: context.metrics.clone(),
            health: context.health.clone(),
            connections: context.listeners().connections(),
            jaeger: jaeger.into(),
            node: context.node.as_str().into(),
            clock: context.clock.clone(),
        };
        let token = context.token_file("service_token_file", &config.service_token_file)?;
        let monitor = Monitor { token, dashboard: dashboard.clone() };
        context
            .tasks
            .spawn_essential("monitor_nodes", monitor.run(context.stop.clone()).untraced());
        Ok(dashboard)
    }
}

/// Keeps the pages, which reload themselves, from starting traces. A submitted form is traced.
async fn mark_reads_idle(request: axum::extract::Request) -> axum::extract::Request {
    if request.method().is_safe() {
        telemetry::trace::mark_idle();
    }
    request
}

pub(crate) fn router(dashboard: Dashboard) -> Router {
    Router::new()
        .route("/ui", get(overview::page))
        .route("/ui/queues", get(queues::list::page).or_post(queues::list::create))
        .route("/ui/queues/{queue}", get(queues::detail))
        .route("/ui/queues/{queue}/send", post(queues::send))
        .route("/ui/queues/{queue}/redrive", post(queues::redrive))
        .route("/ui/queues/{queue}/purge", post(queues::purge))
        .route("/ui/exchanges", get(exchanges::list).or_post(exchanges::create))
        .route("/ui/exchanges/{exchange}", get(exchanges::detail))
        .route("/ui/exchanges/{exchange}/bind", post(exchanges::bindings::bind))
        .route("/ui/exchanges/{exchange}/unbind", post(exchanges::bindings::unbind))
        .route("/ui/exchanges/{exchange}/publish", post(exchanges::publish))
        .route("/ui/live", get(live_subjects::list).or_post(live_subjects::publish))
        .route("/ui/topics", get(topics::list::page).or_post(topics::list::create))
        .route("/ui/topics/{topic}", get(topics::detail))
        .route("/ui/topics/{topic}/publish", post(topics::publish::submit))
        .route("/ui/topics/{topic}/messages", get(topics::search::page))
        .route("/ui/topics/{topic}/subscriptions/{name}", get(subscription::page))
        .route("/ui/topics/{topic}/reset", post(kafka::reset_from_topic))
        .route("/ui/consumer-groups", get(consumer_groups::list))
        .route("/ui/consumer-groups/kafka", get(kafka::page))
        .route("/ui/consumer-groups/kafka/reset", post(kafka::reset_from_group))
        .route("/ui/transactions", get(transactions::page))
        .route("/ui/transactions/abort", post(transactions::abort))
        .route("/ui/connections", get(clients::connections::page))
        .route("/ui/consumers", get(clients::consumers::page))
        .route("/ui/store", get(store::list::page).or_post(store::forms::put))
        .route("/ui/store/key", get(store::key::page))
        .route("/ui/store/ttl", post(store::forms::set_ttl))
        .route("/ui/store/delete", post(store::forms::delete))
        .route("/ui/keys", get(coordinator::keys::page))
        .route("/ui/leases", get(coordinator::leases::page))
        .route("/ui/locks", get(coordinator::locks::page))
        .route("/ui/routes", get(routes::routes))
        .route("/ui/routes/{route}", get(routes::detail))
        .route("/ui/methods", get(routes::methods))
        .route("/ui/services", get(services::page))
        .route("/ui/nodes/forget", post(overview::forget))
        .route("/ui/upstreams", get(upstreams::page))
        .route("/ui/rate-limits", get(rate_limits::page))
        .route("/ui/delete", get(deletion::confirmation).or_post(deletion::submit))
        .route("/ui/login", get(login::form).or_post(login::sign_in))
        .route("/ui/logout", post(login::sign_out))
        .route("/ui/style.css", get(page::style))
        .route("/ui/live.js", get(page::script))
        .route("/ui/icon.svg", get(page::icon))
        .route_layer(axum::middleware::map_request(mark_reads_idle))
        .with_state(dashboard)
}
