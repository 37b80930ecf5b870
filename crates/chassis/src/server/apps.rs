//! Builds the routes of each listener, with their middleware.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use axum::Router;
use client::etcd::ClusterIdentity;
use serde_json::Value;
use telemetry::ServerLayer;
use utoipa::openapi::OpenApi;

use super::sockets::Socket;
use crate::auth::Authenticator;
use crate::config::{Listener, Purpose, ServiceInfo};
use crate::context::{Context, Listeners};
use crate::fast_path::FastPath;
use crate::layers::{self, FastPathService, Middleware, RejectionReporter};
use crate::listen::routes::Routes;
use crate::listen::{self, App, ProxyProtocol, Ready, ServerTls, Shutdown};
use crate::problem::Problem;
use crate::system_routes::SystemRoutes;

/// The apps of all listeners but the peer listener.
pub(super) struct Apps {
    /// Serves the service's API, on the admin listener if there is one.
    pub(super) public: Arc<App>,
    /// Serves the client listener if there is an admin listener.
    traffic: Option<Arc<App>>,
    named: BTreeMap<&'static str, Arc<App>>,
}

/// Builds the routers of one listener, with their middleware.
pub(super) struct AppBuilder {
    system_routes: SystemRoutes,
    pub(super) middleware: Arc<Middleware>,
    layer: ServerLayer,
    is_proxy: bool,
}

impl AppBuilder {
    pub(super) fn new(
        context: &Context<ServiceInfo>,
        shutdown: &Shutdown,
        authenticator: Option<Arc<Authenticator>>,
        layer: ServerLayer,
    ) -> Self {
        let middleware = Middleware::new(context, Arc::clone(&shutdown.closing), authenticator);
        Self {
            system_routes: SystemRoutes {
                service: context.config.service,
                node: context.node.as_str().into(),
                health: context.health.clone(),
                metrics: context.metrics.clone(),
                identity: (context.config.is_stateful)
                    .then(|| Arc::new(ClusterIdentity::from_meta(&context.config.meta))),
                cluster_id: context.members.cluster_id(),
                is_insecure: context.config.base.insecure && !context.config.auth.is_on(),
            },
            middleware: Arc::new(middleware),
            layer,
            is_proxy: context.config.is_proxy,
        }
    }

    /// Starts accepting connections. The returned apps respond with 503 until they are ready.
    pub(super) fn listen(
        &self,
        context: &Context<ServiceInfo>,
        sockets: Vec<Socket>,
        tls: Option<&Arc<ServerTls>>,
        proxy_protocol: Option<&Arc<ProxyProtocol>>,
        shutdown: &Shutdown,
    ) -> Apps {
        let has_admin = !context.listeners().addresses(Listener::ADMIN).is_empty();
        let traffic = || App { starting: self.bare_routes(unavailable()), ready: OnceLock::new() };
        let traffic = has_admin.then(|| Arc::new(traffic()));
        let public = self.app();
        let mut named = BTreeMap::new();
        for Socket { endpoint, listener } in sockets {
            let tls = tls.filter(|_| endpoint.is_tls).cloned();
            let mut settings = self.listen_settings(context.listeners(), endpoint.purpose, tls);
            settings.is_public_https = match endpoint.key {
                "listen" => Arc::clone(&context.listeners().is_public_https),
                _ => Arc::new(endpoint.is_public_https.into()),
            };
            settings.proxy_protocol = proxy_protocol.cloned();
            settings.diversion = Some(context.progress().diversion().clone());
            let app = match endpoint.purpose {
                Purpose::Raw(name) => {
                    let handler = context.listeners().raw_handler(name);
                    listen::raw::spawn(
                        &context.tasks,
                        listener,
                        handler,
                        settings,
                        shutdown.clone(),
                    );
                    continue;
                }
                Purpose::Named(Listener::ADMIN) => &public,
                Purpose::Named(name) => named
                    .entry(name)
                    .or_insert_with(|| self.for_listener(context.listeners(), name).named_app()),
                _ => traffic.as_ref().unwrap_or(&public),
            };
            let app = Arc::clone(app);
            let shutdown = shutdown.clone();
            listen::spawn(&context.tasks, listener, endpoint.purpose, app, settings, shutdown);
        }
        Apps { public, traffic, named }
    }

    /// Starts accepting the connections of other nodes, and serves `router` to them.
    pub(super) fn listen_for_peers(
        &self,
        context: &Context<ServiceInfo>,
        sockets: Vec<Socket>,
        router: Router,
        tls: Option<&Arc<ServerTls>>,
        shutdown: &Shutdown,
    ) {
        let app = self.app();
        let _ = app.ready.set(self.ready(router, None, empty_document()));
        for Socket { listener, .. } in sockets {
            let settings = self.listen_settings(context.listeners(), Purpose::Peers, tls.cloned());
            let app = Arc::clone(&app);
            listen::spawn(
                &context.tasks,
                listener,
                Purpose::Peers,
                app,
                settings,
                shutdown.clone(),
            );
        }
    }

    fn listen_settings(
        &self,
        listeners: &Listeners,
        purpose: Purpose,
        tls: Option<Arc<ServerTls>>,
    ) -> listen::Settings {
        let Middleware { node, limits, clock, access_log, .. } = &*self.middleware;
        let observer = Arc::new(self.layer.observer());
        listen::Settings {
            limits: limits.clone(),
            node: node.clone(),
            clock: clock.clone(),
            tls,
            is_public_https: Arc::default(),
            proxy_protocol: None,
            diversion: None,
            log: listeners.connection_log(purpose.listener_name()),
            reporter: RejectionReporter { observer, access_log: Arc::clone(access_log) },
            is_proxy: self.is_proxy,
        }
    }

    pub(super) fn for_peers(self) -> Self {
        Self { middleware: Arc::new(self.middleware.for_peers()), ..self }
    }

    /// Derives the builder of the additional listener `name`, which shares all limits.
    fn for_listener(&self, listeners: &Listeners, name: &'static str) -> Self {
        let conventions = listeners.conventions(name);
        Self {
            system_routes: self.system_routes.clone(),
            middleware: Arc::new(self.middleware.with_conventions(conventions)),
            layer: self.layer.clone(),
            is_proxy: self.is_proxy,
        }
    }

    /// Builds the app for the startup phase, which serves the system routes and 503 for all others.
    pub(super) fn app(&self) -> Arc<App> {
        let starting = self.routes(unavailable(), empty_document());
        Arc::new(App { starting, ready: OnceLock::new() })
    }

    /// Like [`Self::app`], for an additional listener.
    fn named_app(&self) -> Arc<App> {
        Arc::new(App { starting: self.named_routes(unavailable()), ready: OnceLock::new() })
    }

    /// Gives the apps besides the public one the routes that the service has set for them.
    pub(super) fn finish_other_apps(&self, listeners: &Listeners, apps: Apps) {
        if let Some(app) = apps.traffic {
            let (router, fast_path) = listeners.take_traffic();
            let fast_path = Some(self.fast_path(fast_path));
            let _ = app.ready.set(Ready { routes: self.bare_routes(router), fast_path });
        }
        for (name, app) in apps.named {
            let routes =
                self.for_listener(listeners, name).named_routes(listeners.take_router(name));
            let _ = app.ready.set(Ready { routes, fast_path: None });
        }
    }

    /// Adds the probes, the metrics and the middleware to the router of an additional listener.
    fn named_routes(&self, router: Router) -> Routes {
        self.bare_routes(router.merge(self.system_routes.clone().monitoring_router()))
    }

    /// Adds only the middleware to a router.
    fn bare_routes(&self, router: Router) -> Routes {
        let router = layers::wrap(router, Arc::clone(&self.middleware), self.layer.clone());
        Routes::new(router, None, self.middleware.error_formats.clone())
    }

    pub(super) fn ready(
        &self,
        router: Router,
        fast_path: Option<FastPath>,
        document: Value,
    ) -> Ready {
        let fast_path = fast_path.map(|fast_path| self.fast_path(fast_path));
        Ready { routes: self.routes(router, document), fast_path }
    }

    fn fast_path(&self, fast_path: FastPath) -> FastPathService {
        FastPathService::new(fast_path, Arc::clone(&self.middleware), &self.layer)
    }

    /// Adds the shared routes and the middleware to a service's router, which `document` describes.
    fn routes(&self, router: Router, document: Value) -> Routes {
        let index = self.system_routes.clone().index_router(&document);
        let router = router.merge(self.system_routes.clone().router(document));
        let router = layers::wrap(router, Arc::clone(&self.middleware), self.layer.clone());
        // The index is public, whatever the service's rules require for other methods on `/`.
        let wrap = |index| {
            layers::wrap(index, Arc::new(self.middleware.unauthenticated()), self.layer.clone())
        };
        Routes::new(router, index.map(wrap), self.middleware.error_formats.clone())
    }
}

/// Returns an OpenAPI document without operations.
fn empty_document() -> Value {
    serde_json::to_value(OpenApi::default()).unwrap_or_default()
}

/// Returns a router that responds to every request with 503, for the startup phase.
fn unavailable() -> Router {
    let unavailable = || async {
        let detail = "the service is starting; retry shortly";
        Problem::new(api::problem::Code::Unavailable, detail)
            .with_header(http::HeaderName::from_static(client::http::NODE_STATE), "starting")
    };
    Router::new()
        .route("/", axum::routing::any(unavailable))
        .route("/{*path}", axum::routing::any(unavailable))
}
