//! Startup: builds the gateway's components and spawns their tasks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::latest::{RouteSpec, SiteSpec};
use api::gateway::{METHOD_KEYS, MethodSpec, ROUTE_KEYS, SERVICE_KEYS, SITE_KEYS, WANT_KEYS};
use arc_swap::ArcSwap;
use chassis::config::Listener;
use chassis::error_formats::Render;
use chassis::{Context, Service, StartError};
use client::TlsConfig;
use client::etcd::{CLUSTER_PREFIX, Discovery, Etcd, Mirror};
use client::webhook::{AddressPolicy, Caller};
use futures_util::FutureExt as _;
use runtime::Spawn as _;
use telemetry::trace::WithContext as _;
use tokio::sync::watch;
use utoipa::OpenApi as _;

use crate::access_log::AccessLog;
use crate::acme::{Acme, Environment, Secrets};
use crate::availability::Availability;
use crate::call::mirror::Mirrors;
use crate::config::{Settings, trust};
use crate::config_facade::Config;
use crate::discovery::clusters::{ClusterFilter, Prober};
use crate::discovery::datacenters::Datacenters;
use crate::discovery::disk_cache;
use crate::discovery::dns::DnsResolver;
use crate::discovery::staleness;
use crate::discovery::{self, Sources};
use crate::gateway::{Gateway, Shared};
use crate::handlers::dispatch::{Port, fast_path};
use crate::handlers::{self, Description, RoutesFileWatch, ServicesWatch, State};
use crate::limits::shared_limits::{self, SharedLimits};
use crate::message::headers::Pseudonym;
use crate::message::trusted_proxies::TrustedProxies;
use crate::metrics::Metrics;
use crate::notices;
use crate::operations::OperationCatalog;
use crate::route_auth::KeyCaches;
use crate::routing::registry::Registry;
use crate::routing::routes_file::FileContents;
use crate::routing::table::{DASHBOARD, RouteTable, SERVICES};
use crate::rpc::Rpc;
use crate::rpc::async_calls::{AsyncCalls, KeyRing, Vault, Worker};
use crate::rpc::schema::Schemas;
use crate::sites::{SiteUpdater, Sites, wait_for_uncached, watch_stored};
use crate::ui::{self, Dashboard};
use crate::upstream::address::{host_and_port, parse_url};
use crate::upstream::exposure::Audience;
use crate::upstream::health_check::{self, HealthCheck};
use crate::upstream::pool::Tasks;
use crate::upstream::pool::trust::RouteTrusts;
use crate::upstream::static_endpoints::StaticEndpoints;
use crate::upstream::{UpstreamSettings, Upstreams, node_monitor};

/// Time that the start waits for the current version of the stored sites.
const SITES_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs `quartet-gateway` with the arguments and environment of this process.
pub fn run() -> ExitCode {
    chassis::run_service(chassis::ProcessArgs::current(), start_service)
}

/// Starts the gateway even without the coordinator. Until its state is loaded, requests that
/// depend on it get 503.
///
/// # Errors
///
/// Fails if a coordinator URL is invalid, or a configured file cannot be loaded.
pub fn start(context: Context<Config>) -> impl Future<Output = Result<Service, StartError>> {
    // As a public `async fn`, this would compile the whole service into its unit tests.
    async { Box::pin(start_service(context.into_settings()?)).await }.boxed()
}

async fn start_service(context: Context<Settings>) -> Result<Service, StartError> {
    configure_chassis(&context);
    let config = &context.config;
    let etcd = config.base.coordinator.client(&context)?;
    let tasks = &context.tasks;
    let stop = &context.stop;
    let prefixes = [SERVICE_KEYS, METHOD_KEYS, ROUTE_KEYS, CLUSTER_PREFIX];
    let mirrors = prefixes.map(|prefix| watch_prefix(etcd.as_ref(), prefix, &context));
    staleness::start(mirrors.iter().flatten().map(Mirror::watch).collect(), &context);
    let [registrations, methods, routes, clusters] = mirrors;
    let discovery = registrations.as_ref().map(|mirror| Discovery::of(mirror, tasks, stop.clone()));
    let services = discovery.as_ref().map(Discovery::watch);
    let (methods, mut routes, sites) = start_registries(etcd.as_ref(), methods, routes, &context);
    let (clusters, prober) = ClusterFilter::new(clusters.as_ref().map(Mirror::watch), &context);

    let trust = Arc::new(watched_trust(&context, "pool.ca_file", &config.pool.ca_file)?);
    let gateway = build_gateway(Arc::clone(&trust), &context)?;
    let file = watch_routes_file(&context)?;
    let sites = Box::pin(start_sites(sites, etcd.clone(), file.clone(), &context)).await?;
    if let Some(discovery) = discovery.clone() {
        await_coordinator(discovery, &sites, &context);
    }
    let (dns, resolver) = DnsResolver::new();
    tasks.spawn_until("resolve_names", stop.clone(), resolver);
    let sources = Sources {
        configured: static_endpoints(config)?,
        services: services.clone(),
        changed_services: discovery.as_ref().map(Discovery::changed_services),
        upstream_updates: discovery::update_counter(&context.metrics),
        registrations: registrations.as_ref().map(Mirror::watch),
        routes: routes.watch(),
        are_sites_loaded: sites.is_loaded.subscribe(),
        applied_routes: Arc::default(),
        applied_revision: routes.wait_for_applier(),
        file: file.clone(),
        dns,
        zone: config.base.zone.clone(),
        shares: start_shared_limits(&gateway, etcd, &context),
        clusters,
        datacenters: Datacenters::start(&context)?,
    };
    maintain_upstreams(&gateway, sources, prober, &context).await;
    let availability = sample_availability(&gateway, &context);

    let data = ui::DataSources {
        gateway: gateway.for_audience(api_audience(&context)),
        routes: routes.clone(),
        methods: methods.clone(),
        sites: Arc::clone(&sites),
        routes_file: file.clone(),
        services: services.clone(),
        registrations,
        availability: availability.clone(),
    };
    let dashboard = Dashboard::start(&context, trust, data)?;
    let rpc =
        Rpc { gateway: gateway.clone(), methods: methods.clone(), schemas: Schemas::default() };
    let async_calls = start_async_calls(&rpc, &context)?;
    let state = State {
        gateway,
        rpc,
        async_calls,
        methods,
        routes,
        sites,
        file: RoutesFileWatch(file),
        services: ServicesWatch(services),
        availability,
        clock: context.clock.clone(),
    };
    Ok(serve(state, dashboard, &context))
}

fn configure_chassis(context: &Context<Settings>) {
    context.faces.set([(DASHBOARD, ui::error_page as Render)]);
    context.check_options(&["/v1/"]);
    if context.config.is_public_https() {
        context.listeners().set_public_https();
    }
}

/// Starts the task that records the availability of the upstreams.
fn sample_availability(gateway: &Gateway, context: &Context<Settings>) -> Availability {
    let availability = Availability::open(&context.config.base.data_dir);
    let clock = context.clock.clone();
    let sampling = availability.clone().run(gateway.clone(), clock, context.stop.clone());
    context.tasks.spawn_essential("sample_availability", sampling);
    availability
}

/// Divides the routes between the listeners.
fn serve(state: State, dashboard: Dashboard, context: &Context<Settings>) -> Service {
    let mut port = Port::Shared;
    if context.config.features().has_admin_listener {
        let state = state.for_audience(traffic_audience(context));
        let proxy = fast_path(&state, Port::Traffic);
        context.listeners().serve_traffic(handlers::traffic_router(state), proxy);
        port = Port::Admin;
    }
    let state = state.for_audience(api_audience(context));
    let connections = chassis::connections::router(context.listeners().connections());
    Service {
        front: Some(fast_path(&state, port)),
        public: handlers::router(state).merge(connections).merge(ui::router(dashboard)),
        peer: None,
        openapi: Description::openapi().merge_from(chassis::connections::openapi()),
        failed: Box::pin(std::future::pending()),
    }
}

/// Returns the clients of `listen` and `extra_listen`.
fn traffic_audience(context: &Context<Settings>) -> Audience {
    audience(&context.listeners().client_addresses(), &context.config)
}

/// Returns the clients of the listener that serves the management API and the dashboard.
fn api_audience(context: &Context<Settings>) -> Audience {
    match &context.listeners().addresses(Listener::ADMIN)[..] {
        [] => traffic_audience(context),
        addresses => audience(addresses, &context.config),
    }
}

fn audience(addresses: &[SocketAddr], config: &Settings) -> Audience {
    let is_local = addresses.iter().all(|address| address.ip().is_loopback());
    if is_local || config.base.insecure { Audience::Trusted } else { Audience::Public }
}

/// Starts the tasks that keep the upstreams current. When this returns, the configured endpoints
/// are in place and have been probed for their cluster and their health.
async fn maintain_upstreams(
    gateway: &Gateway,
    mut sources: Sources,
    mut prober: Prober,
    context: &Context<Settings>,
) {
    let tasks = &context.tasks;
    let stop = &context.stop;
    sources.apply(gateway);
    prober.probe_all(gateway).await;
    sources.apply(gateway);
    health_check::run_first_round(gateway.upstreams()).await;
    tasks.spawn_until("probe_clusters", stop.clone(), prober.run(gateway.clone()));
    tasks.spawn_essential("discovery", discovery::run(gateway.clone(), sources, stop.clone()));
    for service in SERVICES {
        let reader = discovery::operations::run(gateway.clone(), service);
        tasks.spawn_until("read_operations", stop.clone(), reader);
        let gateway = gateway.clone();
        let monitor = async move { node_monitor::run(gateway.upstreams(), service).await };
        tasks.spawn_until("monitor_nodes", stop.clone(), monitor);
    }
    let gateway = gateway.clone();
    let checking = async move { health_check::run(gateway.upstreams()).await };
    tasks.spawn_until("schedule_health_checks", stop.clone(), checking);
}

/// Starts the worker for asynchronous calls, and returns the handle that stores them.
fn start_async_calls(rpc: &Rpc, context: &Context<Settings>) -> Result<AsyncCalls, StartError> {
    let config = &context.config;
    let vault = Vault {
        service_token: context.token_file("service_token_file", &config.service_token_file)?,
        sealing_keys: watch_sealing_keys(context)?,
        key_ring: Arc::new(KeyRing::load(&config.base.data_dir)),
        authenticates: !config.auth.tokens_file.is_empty(),
    };
    maintain_key_ring(&vault, context);
    let webhooks = webhook_client(context)?;
    let async_calls = AsyncCalls::new(rpc.clone(), webhooks, vault);
    let worker = Worker {
        is_token_rejected: notices::watch_service_token(&context.health),
        async_calls: async_calls.clone(),
        clock: context.clock.clone(),
        budget: context.budget().clone(),
        tasks: context.tasks.clone(),
    };
    context.tasks.spawn_until("consume_async_calls", context.draining.clone(), worker.run());
    Ok(async_calls)
}

/// Stores the sealing key of each service token, unless `acme.sealing_key_file` provides the keys.
fn maintain_key_ring(vault: &Vault, context: &Context<Settings>) {
    let (Some(token), None) = (vault.service_token.clone(), &vault.sealing_keys) else { return };
    let key_ring = Arc::clone(&vault.key_ring);
    if let Err(error) = key_ring.remember(&token.current()) {
        tracing::warn!(error, "cannot store the sealing key of asynchronous calls");
    }
    // The watcher reloads the token first, because that was registered earlier.
    context.file_watcher().watch_fn("service_token_file", move || {
        key_ring.remember(&token.current())?;
        Ok(false)
    });
}

/// Reads and reloads `acme.sealing_key_file`, if it is set.
fn watch_sealing_keys(
    context: &Context<Settings>,
) -> Result<Option<Arc<ArcSwap<Secrets>>>, StartError> {
    let file = context.config.acme.sealing_key_file.clone();
    if file.is_empty() {
        return Ok(None);
    }
    let keys = Arc::new(ArcSwap::from_pointee(Secrets::read(&file).map_err(StartError::new)?));
    let watched = Arc::clone(&keys);
    context.file_watcher().watch_fn("acme.sealing_key_file", move || {
        let current = Arc::new(Secrets::read(&file)?);
        let previous = watched.swap(Arc::clone(&current));
        Ok(current != previous)
    });
    Ok(Some(keys))
}

/// Watches a key prefix in the coordinator, if one is configured.
fn watch_prefix(
    etcd: Option<&Etcd>,
    prefix: &'static str,
    context: &Context<Settings>,
) -> Option<Mirror> {
    let directory = &context.config.base.data_dir;
    let tasks = &context.tasks;
    Some(disk_cache::watch_prefix(etcd?.clone(), prefix, directory, tasks, &context.stop))
}

/// Starts the registries of methods, routes and sites.
fn start_registries(
    etcd: Option<&Etcd>,
    method_mirror: Option<Mirror>,
    route_mirror: Option<Mirror>,
    context: &Context<Settings>,
) -> (Registry<MethodSpec>, Registry<RouteSpec>, Registry<SiteSpec>) {
    let help = "Sites, routes or methods in the coordinator that this gateway rejected as invalid";
    let invalid = context.metrics.gauges("gateway_documents_refused", help, &["kind"]);
    let tasks = &context.tasks;
    let stop = &context.stop;
    let methods = invalid.with(&["methods"]);
    let routes = invalid.with(&["routes"]);
    let features = context.config.features();
    let method_keys = method_mirror.as_ref().map(Mirror::watch);
    let route_keys = route_mirror.as_ref().map(Mirror::watch);
    let methods =
        Registry::start(etcd.cloned(), method_keys, METHOD_KEYS, features, methods, tasks, stop);
    let routes =
        Registry::start(etcd.cloned(), route_keys, ROUTE_KEYS, features, routes, tasks, stop);
    let directory = &context.config.base.data_dir;
    let site_keys = etcd.map(|etcd| watch_stored(etcd.clone(), directory, &tasks_of(context)));
    let sites = invalid.with(&["sites"]);
    let sites = Registry::start(etcd.cloned(), site_keys, SITE_KEYS, features, sites, tasks, stop);
    notices::watch_definitions(&context.health, &routes, &methods, &sites);
    (methods, routes, sites)
}

/// Starts the ACME client and the task that keeps the sites current.
async fn start_sites(
    mut registry: Registry<SiteSpec>,
    etcd: Option<Etcd>,
    file: watch::Receiver<Arc<FileContents>>,
    context: &Context<Settings>,
) -> Result<Arc<Sites>, StartError> {
    let config = &context.config;
    let file_watcher = context.file_watcher().clone();
    let environment = Environment {
        node: context.node.clone(),
        data_dir: config.base.data_dir.clone(),
        etcd: etcd.clone(),
        clock: context.clock.clone(),
        tasks: tasks_of(context),
        file_watcher: file_watcher.clone(),
        metrics: context.metrics.clone(),
    };
    let acme = Acme::start(&config.acme, environment).await.map_err(StartError::new)?;
    let mut stored = registry.watch();
    if let Some(etcd) = &etcd {
        let has_file_routes = !file.borrow().routes.is_empty();
        let _ = tokio::time::timeout(SITES_TIMEOUT, stored.wait_for(|sites| sites.connected)).await;
        if has_file_routes {
            wait_for_uncached(etcd, &mut stored).await;
        }
    }
    let applied_revision = registry.wait_for_applier();
    let listeners = config.site_listeners(context.listeners().client_listeners());
    let sites = Arc::new(Sites::new(registry, listeners, acme, context.clock.clone()));
    let mut updater =
        SiteUpdater { sites: Arc::clone(&sites), stored, file, applied_revision, file_watcher };
    updater.apply();
    context.tasks.spawn_until("update_sites", context.stop.clone(), updater.run());
    context.listeners().serve_certificates(sites.clone());
    Ok(sites)
}

/// Makes the node ready once the coordinator has returned the services and the sites, or is
/// unavailable and the disk cache has data.
fn await_coordinator(discovery: Discovery, sites: &Sites, context: &Context<Settings>) {
    let check =
        context.health.check("coordinator", "waiting for the first response from the coordinator");
    let mut are_sites_loaded = sites.is_loaded.subscribe();
    context.tasks.spawn_until("await_discovery", context.stop.clone(), async move {
        discovery.ready().await;
        let mut services = discovery.watch();
        tokio::select! {
            _ = are_sites_loaded.wait_for(|is_loaded| *is_loaded) => (),
            _ = services.wait_for(|services| !services.connected) => (),
        }
        // The last known state is served from now on, even without the coordinator.
        check.pass();
    });
}

/// Starts exchanging the demand for global rate limits with the other gateways.
fn start_shared_limits(
    gateway: &Gateway,
    etcd: Option<Etcd>,
    context: &Context<Settings>,
) -> SharedLimits {
    let published = etcd.map(|etcd| {
        let tasks = &context.tasks;
        let stop = context.stop.clone();
        let published = Mirror::start(etcd.clone(), WANT_KEYS, tasks, stop.clone()).watch();
        let gateway = gateway.clone();
        let take_demand = move || gateway.shared.table.load().take_demand();
        let health = context.health.clone();
        let node = context.node.clone();
        let publisher =
            shared_limits::publish_demand(take_demand, etcd, health, node, published.clone());
        tasks.spawn_until("publish_demand", stop, publisher.untraced());
        published
    });
    SharedLimits::new(&context.node, published)
}

/// Builds the shared state, without any endpoints yet.
fn build_gateway(
    trust: Arc<TlsConfig>,
    context: &Context<Settings>,
) -> Result<Gateway, StartError> {
    let config = &context.config;
    let features = config.features();
    let metrics = Metrics::new(&context.metrics);
    let settings = UpstreamSettings {
        route_trusts: RouteTrusts::new(config.pool.ca_file.clone(), context.file_watcher().clone()),
        metrics: metrics.clone(),
        pool: config.pool.settings(),
        trust,
        breaker: config.breaker.settings(),
        budget: config.retry_budget.settings(),
        max_in_flight: config.max_in_flight_per_service,
        tasks: tasks_of(context),
        services: &SERVICES,
        operations: Arc::new(OperationCatalog::new(&SERVICES)),
        coordinator_ports: coordinator_ports(config),
    };
    let proxies = TrustedProxies::parse(&config.trusted_proxies);
    let log = &config.access_log;
    let shared = Shared {
        table: ArcSwap::from_pointee(RouteTable::empty(features.has_admin_listener)),
        upstreams: Upstreams::new(settings),
        metrics,
        idle_timeout: Duration::from_secs(config.idle_timeout_seconds),
        max_timeout: features.max_timeout.unwrap_or(Duration::MAX),
        max_body_bytes: config.base.limits.max_body_bytes,
        body_timeout: Duration::from_secs(config.base.limits.body_timeout_seconds),
        pseudonym: Pseudonym::new(&context.node, resilience::system_random()),
        proxies: proxies.map_err(|error| StartError::new(error.to_string()))?,
        drain: Arc::clone(context.drain_period()),
        tokens: context.token_verifier(),
        rate_limits: context.rate_limits().clone(),
        key_caches: KeyCaches::new(&context.metrics),
        mirrors: Mirrors::default(),
        access_log: AccessLog::open(&log.file, log.sample_ratio, context.clock.clone())?,
    };
    if let Some(log) = shared.access_log.clone() {
        let reopening = log.reopen_on(context.reload_requests());
        context.tasks.spawn_until("reopen_access_log", context.stop.clone(), reopening);
    }
    let gateway = Gateway { shared: Arc::new(shared), audience: Audience::Trusted };
    notices::watch_signing_keys(&context.health, &gateway);
    Ok(gateway)
}

fn tasks_of(context: &Context<Settings>) -> Tasks {
    Tasks { tracker: context.tasks.clone(), stop: context.stop.clone() }
}

fn coordinator_ports(config: &Settings) -> Vec<u16> {
    let addresses = config.base.coordinator.endpoints.iter().filter_map(|url| parse_url(url).ok());
    addresses.map(|address| host_and_port(&address.authority).1).collect()
}

/// Builds the callback client with SSRF protection. A gateway that listens only on loopback may
/// also call loopback.
fn webhook_client(context: &Context<Settings>) -> Result<Caller, StartError> {
    let callbacks = &context.config.callbacks;
    let policy = match callbacks.allow_private {
        true => AddressPolicy::Everything,
        false if context.listen.ip().is_loopback() => AddressPolicy::Loopback,
        false => AddressPolicy::Public,
    };
    Ok(Caller::new(policy, watched_trust(context, "callbacks.ca_file", &callbacks.ca_file)?))
}

/// Like [`trust`], and reloads the file when it changes.
fn watched_trust(
    context: &Context<Settings>,
    key: &'static str,
    file: &str,
) -> Result<TlsConfig, StartError> {
    let tls = trust(key, file)?;
    context.file_watcher().watch_tls(key, &tls);
    Ok(tls)
}

/// Loads the routes file, if one is configured, and starts watching it.
fn watch_routes_file(
    context: &Context<Settings>,
) -> Result<watch::Receiver<Arc<FileContents>>, StartError> {
    if context.config.routes_file.is_empty() {
        return Ok(watch::channel(Arc::default()).1);
    }
    let (file, contents) = context.config.open_routes_file()?;
    let (publish, contents) = watch::channel(Arc::new(contents));
    let help = "1 if the last load of the routes file succeeded, otherwise 0";
    let valid = context.metrics.gauge("gateway_routes_file_valid", help);
    notices::watch_routes_file(&context.health, valid.clone());
    let stop = context.stop.clone();
    context.tasks.spawn_until(
        "follow_routes_file",
        stop,
        file.follow(publish, valid, context.reload_requests()),
    );
    Ok(contents)
}

/// Returns the static endpoints. Those of the coordinator default to `coordinator.endpoints`.
fn static_endpoints(config: &Settings) -> Result<BTreeMap<String, StaticEndpoints>, StartError> {
    let mut configured = BTreeMap::new();
    for (service, endpoints) in &config.upstreams {
        let statics = StaticEndpoints::parse(endpoints)
            .map_err(|error| StartError::new(error.to_string()))?;
        configured.insert(service.clone(), statics);
    }
    let [coordinator, ..] = SERVICES;
    let urls = config.base.coordinator.endpoints.iter();
    let addresses = urls.filter_map(|url| parse_url(url).ok()).collect();
    // Coordinators do not register, and a dead one would count as healthy until a request fails.
    // etcd serves this path too. A store that is over its quota still serves reads and deletes.
    let health_check = Some(Arc::new(HealthCheck::of_path("/health?exclude=NOSPACE")));
    let endpoints = StaticEndpoints { addresses, health_check, ..StaticEndpoints::default() };
    configured.entry(coordinator.to_owned()).or_insert(endpoints);
    Ok(configured)
}
