//! The web dashboard under `/ui`.
//!
//! Pages are rendered on the server from the services' APIs, which are called with the visitor's
//! own token ([`visitor`]). All actions are links and forms. The only script refreshes the page.
//!
//! **Invariant:** a page loads nothing from another origin and runs no script but ours.
//! **Invariant:** only a form from this origin changes anything.
//! **Invariant:** reads are untraced, and do not count in the rates that the pages show.

mod coordinator;
mod overview;
mod queues;
mod routes;
mod services;
mod store;
mod topics;
mod upstreams;

mod messages;
mod recent;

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
mod page;
mod pager;
mod redact;

pub(crate) use page::refusal;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::{get, post};
use chassis::clock::Clock;
use chassis::health::Health;
use chassis::{Context, StartError};
use client::Trust;
use diagnosis::Fetcher;
use telemetry::metrics::Registry;
use telemetry::trace::WithContext as _;

use self::history::History;
use self::monitor::Monitor;
use self::roster::Roster;
use crate::config::Config;
use crate::gateway::Gateway;
use crate::handlers::State;

/// Path prefix of the dashboard.
pub(crate) const ROOT: &str = "/ui";
/// A node that does not respond within this time is shown as down.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// State that all pages share.
#[derive(Clone)]
pub(crate) struct Dashboard {
    history: History,
    roster: Roster,
    /// Sends no credentials, and has the timeout [`NODE_TIMEOUT`].
    fetcher: Fetcher,
    /// This gateway's metrics.
    metrics: Registry,
    /// This gateway's readiness checks.
    health: Health,
    /// Base URL of the Jaeger UI; empty if there is none.
    jaeger: Arc<str>,
    /// This gateway's name.
    node: Arc<str>,
    clock: Clock,
}

impl Dashboard {
    /// Creates the dashboard and starts its background task.
    pub(crate) fn start(
        context: &Context<Config>,
        trust: Arc<Trust>,
        gateway: &Gateway,
    ) -> Result<Self, StartError> {
        let config = &context.config;
        let dashboard = Self {
            history: History::default(),
            roster: Roster::open(&config.base.data_dir),
            fetcher: Fetcher::new(trust, NODE_TIMEOUT),
            metrics: context.metrics.clone(),
            health: context.health.clone(),
            jaeger: config.jaeger_url.trim_end_matches('/').into(),
            node: context.node.as_str().into(),
            clock: context.clock.clone(),
        };
        let token = chassis::bearer("service_token_file", &config.service_token_file)?;
        let monitor = Monitor {
            fetcher: dashboard.fetcher.with_authorization(token),
            dashboard: dashboard.clone(),
            gateway: gateway.clone(),
        };
        context.tasks.spawn(monitor.run(context.stop.clone()).untraced());
        Ok(dashboard)
    }
}

pub(crate) fn router() -> Router<State> {
    Router::new()
        .route("/ui", get(overview::page))
        .route("/ui/queues", get(queues::list).post(queues::create))
        .route("/ui/queues/{queue}", get(queues::one))
        .route("/ui/queues/{queue}/send", post(queues::send))
        .route("/ui/queues/{queue}/redrive", post(queues::redrive))
        .route("/ui/queues/{queue}/purge", post(queues::purge))
        .route("/ui/topics", get(topics::list).post(topics::create))
        .route("/ui/topics/{topic}", get(topics::one))
        .route("/ui/topics/{topic}/publish", post(topics::publish))
        .route("/ui/store", get(store::page).post(store::put))
        .route("/ui/store/delete", post(store::delete))
        .route("/ui/keys", get(coordinator::keys::page))
        .route("/ui/leases", get(coordinator::leases::page))
        .route("/ui/locks", get(coordinator::locks::page))
        .route("/ui/routes", get(routes::routes))
        .route("/ui/methods", get(routes::methods))
        .route("/ui/services", get(services::page))
        .route("/ui/nodes/forget", post(overview::forget))
        .route("/ui/upstreams", get(upstreams::page))
        .route("/ui/login", get(login::form).post(login::enter))
        .route("/ui/logout", post(login::leave))
        .route("/ui/style.css", get(page::style))
        .route("/ui/live.js", get(page::script))
        .route("/ui/icon.svg", get(page::icon))
}
