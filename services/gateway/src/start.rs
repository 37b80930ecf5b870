//! Puts the gateway together.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::{METHOD_KEYS, MethodSpec, ROUTE_KEYS, RouteSpec, SERVICE_KEYS, WANT_KEYS};
use chassis::faces::Render;
use chassis::{Context, Service, StartError};
use client::Trust;
use client::etcd::{CLUSTER_PREFIX, Discovery, Etcd, Mirror, Services};
use client::webhook::{Caller, Reach};
use telemetry::trace::WithContext as _;
use tokio::sync::watch;
use utoipa::OpenApi as _;

use crate::access_log::AccessLog;
use crate::availability::Availability;
use crate::config::{Callbacks, Config};
use crate::discovery::clusters::{ClusterFilter, Prober};
use crate::discovery::disk_cache;
use crate::discovery::dns::Names;
use crate::discovery::staleness;
use crate::discovery::{self, Fixed, Sources};
use crate::gateway::Gateway;
use crate::handlers::{self, Description, InFile, Registered, State};
use crate::limits::shared_limits::{self, Shares};
use crate::message::headers::Pseudonym;
use crate::message::trusted_proxies::Proxies;
use crate::metrics::Metrics;
use crate::routing::registry::Registry;
use crate::routing::routes_file::{Known, RoutesFile};
use crate::routing::table::SERVICES;
use crate::rpc::Rpc;
use crate::rpc::async_calls::{Later, Vault, Worker};
use crate::rpc::schema::Schemas;
use crate::ui::{self, Dashboard};
use crate::upstream::address::address_of;
use crate::upstream::health_check;
use crate::upstream::pool::Tasks;
use crate::upstream::{Parts, Upstreams};

/// Runs `quartet-gateway` with the arguments and environment of this process.
#[must_use]
pub fn run() -> ExitCode {
    chassis::run(start)
}

/// Starts the gateway. It serves at once: what it does not know yet it answers with 503, and
/// learns from the coordinator as soon as that answers.
///
/// # Errors
///
/// When the coordinator's URLs are none.
pub async fn start(context: Context<Config>) -> Result<Service, StartError> {
    context.faces.set([(ui::ROOT, ui::refusal as Render)]);
    let config = &context.config;
    let etcd = chassis::coordinator(&config.base.coordinator)?;
    let (tasks, stop) = (&context.tasks, &context.stop);
    let prefixes = [SERVICE_KEYS, METHOD_KEYS, ROUTE_KEYS, CLUSTER_PREFIX];
    let mirrors = prefixes.map(|prefix| mirror(etcd.as_ref(), prefix, &context));
    staleness::start(mirrors.iter().flatten().map(Mirror::watch).collect(), &context);
    let [services, methods, routes, clusters] = mirrors;
    let services = services.map(|mirror| discover(&mirror, &context));
    let (methods, routes) = documents(etcd.as_ref(), methods, routes, &context);
    let (clusters, prober) = ClusterFilter::new(clusters.as_ref().map(Mirror::watch), &context);

    let gateway = gateway(&context)?;
    let file = follow(&config.routes_file, &context)?;
    let (names, looking) = Names::new();
    tasks.spawn(stop.clone().run_until_cancelled_owned(looking));
    let sources = Sources {
        configured: configured(config)?,
        services: services.clone(),
        routes: routes.watch(),
        file: file.clone(),
        names,
        zone: config.base.zone.clone(),
        shares: share(&gateway, etcd, &context),
        clusters,
    };
    maintain_upstreams(&gateway, sources, prober, &context).await;
    let availability = Availability::open(&config.base.data_dir);
    let clock = context.clock.clone();
    tasks.spawn(availability.clone().run(gateway.clone(), clock.clone(), stop.clone()));

    let trust = Arc::new(trust("pool.ca_file", &config.pool.ca_file)?);
    let dashboard = Dashboard::start(&context, trust, &gateway)?;
    let schemas = Schemas::default();
    let rpc = Rpc { gateway: gateway.clone(), methods: methods.clone(), schemas };
    let services = Registered(services);
    let vault = Vault {
        service_token: chassis::bearer("service_token_file", &config.service_token_file)?,
        authenticates: !config.auth.tokens_file.is_empty(),
    };
    let later = Later::new(rpc.clone(), poster(&config.callbacks, context.listen)?, vault);
    let worker = Worker {
        later: later.clone(),
        clock: clock.clone(),
        budget: context.budget.clone(),
        tasks: tasks.clone(),
        draining: context.draining.clone(),
    };
    tasks.spawn(worker.run());
    let state = State {
        gateway,
        rpc,
        later,
        methods,
        routes,
        file: InFile(file),
        services,
        availability,
        clock,
        dashboard,
    };
    Ok(Service {
        front: Some(handlers::front(state.gateway.clone())),
        public: handlers::router(state),
        peer: None,
        openapi: Description::openapi(),
        failed: Box::pin(std::future::pending()),
    })
}

/// Starts the tasks that keep the upstreams current. When this returns, the configured endpoints
/// are in place and have been asked for their cluster.
async fn maintain_upstreams(
    gateway: &Gateway,
    mut sources: Sources,
    mut prober: Prober,
    context: &Context<Config>,
) {
    let (tasks, stop) = (&context.tasks, &context.stop);
    sources.apply(gateway);
    prober.probe_all(gateway).await;
    sources.apply(gateway);
    tasks.spawn(stop.clone().run_until_cancelled_owned(prober.run(gateway.clone())));
    tasks.spawn(discovery::run(gateway.clone(), sources, stop.clone()));
    tasks.spawn(health_check::run(gateway.clone(), stop.clone()));
}

/// Validates every file that [`start`] opens, for `check-config`.
pub(crate) fn check_files(config: &Config) -> Result<(), StartError> {
    trust("pool.ca_file", &config.pool.ca_file)?;
    AccessLog::check(&config.access_log)?;
    if !config.routes_file.is_empty() {
        open_routes_file(&config.routes_file)?;
    }
    trust("callbacks.ca_file", &config.callbacks.ca_file)?;
    chassis::bearer("service_token_file", &config.service_token_file).map(drop)
}

/// Follows these keys of the coordinator, if there is one.
fn mirror(etcd: Option<&Etcd>, prefix: &'static str, context: &Context<Config>) -> Option<Mirror> {
    let (directory, tasks) = (&context.config.base.data_dir, &context.tasks);
    Some(disk_cache::mirror(etcd?.clone(), prefix, directory, (tasks, &context.stop)))
}

/// Methods and routes.
fn documents(
    etcd: Option<&Etcd>,
    method_mirror: Option<Mirror>,
    route_mirror: Option<Mirror>,
    context: &Context<Config>,
) -> (Registry<MethodSpec>, Registry<RouteSpec>) {
    let help = "Routes or methods in the coordinator that this gateway rejected as invalid";
    let refused = context.metrics.gauges("gateway_documents_refused", help, &["kind"]);
    let (tasks, stop) = (&context.tasks, &context.stop);
    let methods = (METHOD_KEYS, refused.with(&["methods"]));
    let routes = (ROUTE_KEYS, refused.with(&["routes"]));
    (
        Registry::start((etcd.cloned(), method_mirror), methods, tasks, stop),
        Registry::start((etcd.cloned(), route_mirror), routes, tasks, stop),
    )
}

/// Follows what is registered in the coordinator. The node is ready once that has answered, or is away and
/// something is known from before.
fn discover(mirror: &Mirror, context: &Context<Config>) -> watch::Receiver<Arc<Services>> {
    let (tasks, stop) = (&context.tasks, context.stop.clone());
    let discovery = Discovery::of(mirror, tasks, stop.clone());
    let check =
        context.health.check("coordinator", "waiting for the first response from the coordinator");
    let services = discovery.watch();
    tasks.spawn(async move {
        if stop.run_until_cancelled(discovery.ready()).await.is_some() {
            // From here on the last known state serves, also when the coordinator is away.
            check.pass();
        }
    });
    services
}

/// Follows what gateways want of the limits that they have together, and says what this one does.
fn share(gateway: &Gateway, etcd: Option<Etcd>, context: &Context<Config>) -> Shares {
    let said = etcd.map(|etcd| {
        let (tasks, stop) = (&context.tasks, context.stop.clone());
        let said = Mirror::start(etcd.clone(), WANT_KEYS, tasks, stop.clone()).watch();
        let health = context.health.clone();
        let telling = shared_limits::tell(
            gateway.clone(),
            etcd,
            health,
            (context.node.clone(), said.clone()),
        );
        tasks.spawn(async move {
            stop.run_until_cancelled(telling.untraced()).await;
        });
        said
    });
    Shares::new(&context.node, said)
}

/// What requests share, without any endpoint yet.
fn gateway(context: &Context<Config>) -> Result<Gateway, StartError> {
    let config = &context.config;
    let parts = Parts {
        pool: config.pool.settings(),
        trust: Arc::new(trust("pool.ca_file", &config.pool.ca_file)?),
        breaker: config.breaker.settings(),
        budget: config.retry_budget.settings(),
        max_in_flight: config.max_in_flight_per_service,
        tasks: Tasks { tracker: context.tasks.clone(), stop: context.stop.clone() },
    };
    let idle = Duration::from_secs(config.idle_timeout_seconds);
    let metrics = Metrics::new(&context.metrics);
    let us = Pseudonym::new(&context.node, resilience::system_random());
    let proxies = Proxies::of(&config.trusted_proxies);
    let proxies = proxies.map_err(|error| StartError::new(error.to_string()))?;
    let draining = Arc::new(context.draining.clone());
    let log = AccessLog::open(&config.access_log, context.clock.clone())?;
    let pauses = (idle, Duration::from_secs(config.base.limits.request_timeout_seconds));
    let upstreams = Upstreams::new(parts);
    Ok(Gateway::new(upstreams, metrics, pauses, (us, proxies, draining), log))
}

/// Sends answers where the settings let it. Whoever serves this machine only may call it, too.
fn poster(callbacks: &Callbacks, listen: SocketAddr) -> Result<Caller, StartError> {
    let reach = match callbacks.allow_private {
        true => Reach::Everything,
        false if listen.ip().is_loopback() => Reach::Loopback,
        false => Reach::Public,
    };
    Ok(Caller::new(reach, trust("callbacks.ca_file", &callbacks.ca_file)?))
}

/// The authorities of the system, and those of a file, if the setting `key` names one.
fn trust(key: &'static str, file: &str) -> Result<Trust, StartError> {
    if file.is_empty() {
        return Ok(Trust::default());
    }
    Trust::with_file(Path::new(file)).map_err(|error| StartError::with_source(key, error))
}

fn open_routes_file(name: &str) -> Result<(RoutesFile, Known), StartError> {
    RoutesFile::open(Path::new(name))
        .map_err(|error| StartError::with_source(format!("routes_file: `{name}`"), error))
}

/// What the file of this name says, now and later.
fn follow(
    name: &str,
    context: &Context<Config>,
) -> Result<watch::Receiver<Arc<Known>>, StartError> {
    if name.is_empty() {
        return Ok(watch::channel(Arc::default()).1);
    }
    let (file, known) = open_routes_file(name)?;
    let (publish, known) = watch::channel(Arc::new(known));
    let help = "1 if the last load of the routes file succeeded, otherwise 0";
    let valid = context.metrics.gauge("gateway_routes_file_valid", help);
    let stop = context.stop.clone();
    context.tasks.spawn(async move {
        stop.run_until_cancelled(file.follow(publish, valid)).await;
    });
    Ok(known)
}

/// The endpoints of the configuration. The coordinator's are known anyway.
fn configured(config: &Config) -> Result<BTreeMap<String, Fixed>, StartError> {
    let mut configured = BTreeMap::new();
    for (service, endpoints) in &config.upstreams {
        let fixed = Fixed::of(endpoints).map_err(|error| StartError::new(error.to_string()))?;
        configured.insert(service.clone(), fixed);
    }
    let [coordinator, ..] = SERVICES;
    let known = config.base.coordinator.endpoints.iter();
    let addresses = known.filter_map(|url| address_of(url).ok()).collect();
    // Coordinators do not register, and a dead one would count as healthy until a request fails.
    // etcd serves this path too. A store that is over its quota still serves reads and deletes.
    let health_path = Some("/health?exclude=NOSPACE".to_owned());
    let known = Fixed { addresses, health_path, ..Fixed::default() };
    configured.entry(coordinator.to_owned()).or_insert(known);
    Ok(configured)
}
