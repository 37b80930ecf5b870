//! Test support: runs a service with the full chassis inside the test's runtime.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use telemetry::metrics::Registry;

use crate::clock::Clock;
use crate::config::facade::Adapter;
use crate::config::{self, Extensions, ServiceConfig, ServiceInfo, ServiceSettings};
use crate::context::{Context, Service};
use crate::server::{self, Server, Sockets};
use crate::start_error::StartError;

/// The maximum wait for the tasks of a stopped server. It is longer than that of a process, whose exit
/// frees the data directory in any case.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// A server under test. If dropped, it runs until its runtime ends; use [`Running::stop`] to stop
/// it.
pub struct Running<C: ServiceConfig> {
    /// `http://127.0.0.1:<port>` of the public listener, without a trailing slash.
    pub url: String,
    /// The URL of the peer listener.
    pub peer_url: String,
    /// The context that the service received.
    pub context: Context<C>,
    server: Server,
}

/// Starts a service on free ports of 127.0.0.1, ignoring the addresses in `config`.
///
/// # Panics
///
/// If startup fails.
pub async fn start<C, F, Fut>(config: C, start: F) -> Running<C>
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    try_start(config, Clock::system(), start).await.expect("the service under test starts")
}

/// Like [`start`], but takes a clock and returns a startup error.
pub async fn try_start<C, F, Fut>(
    config: C,
    clock: Clock,
    start: F,
) -> Result<Running<C>, StartError>
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    start_with(config, Options { clock, ..Options::of::<C>() }, start).await
}

/// Like [`start`], but takes a clock and uses the addresses in `config`, for nodes of a cluster.
///
/// # Panics
///
/// If startup fails.
pub async fn start_where_configured<C, F, Fut>(config: C, clock: Clock, start: F) -> Running<C>
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    let options = Options { clock, use_configured_addresses: true, ..Options::of::<C>() };
    start_with(config, options, start).await.expect("the service under test starts")
}

/// Returns a service that has no routes. A unit test that starts the real service instead makes the
/// compiler generate all its handlers a second time.
#[must_use]
pub fn without_routes() -> Service {
    Service {
        public: axum::Router::new(),
        front: None,
        peer: None,
        openapi: utoipa::openapi::OpenApi::default(),
        failed: Box::pin(std::future::pending()),
    }
}

/// Options of [`start_with`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The service's clock.
    pub clock: Clock,
    /// The settings that the service's `Config` has no field for.
    pub extensions: Extensions,
    /// Listen on the addresses in the configuration instead of on free ports.
    pub use_configured_addresses: bool,
}

impl Options {
    /// Returns the options that [`start`] uses.
    #[must_use]
    pub fn of<C: ServiceConfig>() -> Self {
        Self {
            clock: Clock::system(),
            extensions: C::default_extensions(),
            use_configured_addresses: false,
        }
    }
}

/// Like [`start`], but takes options and returns a startup error.
pub async fn start_with<C, F, Fut>(
    config: C,
    options: Options,
    start: F,
) -> Result<Running<C>, StartError>
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    if C::WRITES_IN_BURSTS {
        crate::write_batching::pretend_busy();
    }
    let Options { clock, extensions, use_configured_addresses } = options;
    let adapter = Adapter::new(config, extensions).and_then(Adapter::with_secrets);
    let adapter = adapter.map_err(StartError::new)?;
    adapter.validate().map_err(StartError::new)?;
    let mut info = ServiceInfo::of(&adapter)?;
    if !use_configured_addresses {
        for endpoint in &mut info.endpoints {
            endpoint.address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        }
    }
    let sockets = Sockets::bind(&info).await?;
    let config = Arc::new(adapter.config);
    let typed = Arc::clone(&config);
    let start = move |context: Context<ServiceInfo>| start(context.with_config(typed));
    let starting = server::start(info, sockets, clock, Registry::default(), STOP_TIMEOUT, start);
    // Boxed to keep the future of every test small.
    let server = Box::pin(starting).await?;
    let context = server.context.clone().with_config(config);
    Ok(Running {
        url: format!("http://{}", context.listen),
        peer_url: format!("http://{}", context.peer_listen),
        context,
        server,
    })
}

/// Asserts that a default configuration file, as in `deploy/config/`, lists every key, possibly
/// commented out, and sets only default values.
///
/// # Panics
///
/// If a key is missing or a value differs.
pub fn assert_default_file<C: ServiceConfig>(toml: &str) {
    config::check_default_file::<Adapter<C>>(toml).unwrap_or_else(|error| panic!("{error}"));
}

/// Like [`assert_default_file`], for [`ServiceSettings`].
///
/// # Panics
///
/// If a key is missing or a value differs.
pub fn assert_default_settings<S: ServiceSettings + Default + Serialize + DeserializeOwned>(
    toml: &str,
) {
    config::check_default_file::<S>(toml).unwrap_or_else(|error| panic!("{error}"));
}

impl<C: ServiceConfig> Running<C> {
    /// Drains and stops, as SIGTERM does. Afterwards the data directory is free again, unless the caller
    /// has kept a clone of the context or a handle of the service.
    pub async fn stop(self) {
        drop(self.context);
        self.server.drain().await;
    }

    /// Like [`stop`](Self::stop), but closes the connections without draining.
    pub async fn abort(self) {
        drop(self.context);
        self.server.stop().await;
    }

    /// Resolves when the service reports a fatal error or an essential task panics.
    pub async fn failed(&mut self) -> String {
        (&mut self.server.failed).await
    }
}

/// An entry of a tokens file in which `token` is also the name. `settings` has the roles and prefixes.
#[must_use]
pub fn token_entry(token: &str, settings: &str) -> String {
    use sha2::Digest as _;
    let digits: Vec<_> =
        sha2::Sha256::digest(token).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("[[token]]\nname = \"{token}\"\nsha256 = \"{}\"\n{settings}\n", digits.concat())
}
