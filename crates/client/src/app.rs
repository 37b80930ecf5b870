//! Process setup for an application: clients from the environment, tracing and a shutdown signal.
//!
//! ```no_run
//! use client::app::{Clients, init_tracing, shutdown_signal};
//! use client::broker::Source;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), client::BoxError> {
//!     let _tracing = init_tracing("mailer")?;
//!     let stop = shutdown_signal()?;
//!     let consumer = Clients::from_env()?.broker.consumer(Source::Queue("mail")).concurrency(8);
//!     let handler = async |message: client::broker::Message| {
//!         println!("sending to {}", message.json::<String>()?);
//!         Ok(())
//!     };
//!     Ok(consumer.run(&stop, handler).await?)
//! }
//! ```

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use http::{Extensions, HeaderValue};
use resilience::retry::{Backoff, Policy};
use telemetry::metrics::Registry;
use telemetry::{Lookup, ServerLayer, Settings, Telemetry};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use url::Url;

use crate::broker::Broker;
use crate::coordinator::Coordinator;
use crate::gateway::Gateway;
use crate::http::{Client, Config, check_base};
use crate::replica::Replica;
use crate::{Error, Outcome, TlsConfig};

/// The gateway of `quartet up`.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:8080";
/// Enough retries to fill a call's timeout, which outlasts a leader election.
const RETRY: Policy = Policy {
    retries_max: 20,
    backoff: Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) },
};
const RETRIES_PER_SECOND: u32 = 100;
/// Exit code after a second signal: what a shell reports for a process ended by SIGINT.
const INTERRUPTED: i32 = 130;

/// The clients of the four services. Clones share connections.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Clients {
    pub broker: Broker,
    pub coordinator: Coordinator,
    pub gateway: Gateway,
    pub replica: Replica,
}

impl Clients {
    /// Creates the clients from environment variables. An empty variable counts as unset.
    ///
    /// | Variable | Meaning |
    /// | --- | --- |
    /// | `QUARTET_ENDPOINT` | Comma-separated gateway URLs. Default: `http://127.0.0.1:8080` |
    /// | `QUARTET_BROKER_ENDPOINT`, `QUARTET_COORDINATOR_ENDPOINT`, `QUARTET_REPLICA_ENDPOINT` | The nodes of one service, to bypass the gateway |
    /// | `QUARTET_TOKEN` | Bearer token |
    /// | `QUARTET_CA_FILE` | PEM file with additional CA certificates |
    /// | `QUARTET_CERT_FILE`, `QUARTET_KEY_FILE` | Client certificate and its key |
    ///
    /// # Errors
    ///
    /// Fails, and names the variable, if a value is invalid or a file is unusable.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(variable)
    }

    /// Like [`Clients::from_env`], with another source of the variables.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let lookup = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let mut config = Config {
            retry: RETRY,
            trust: Arc::new(tls_config(&lookup)?),
            authorization: lookup("QUARTET_TOKEN").as_deref().map(bearer).transpose()?,
            ..Config::default()
        };
        config.budget.floor_per_second = RETRIES_PER_SECOND;
        let gateways = lookup("QUARTET_ENDPOINT").unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned());
        let client = |service: &str| {
            let name = format!("QUARTET_{}_ENDPOINT", service.to_ascii_uppercase());
            let urls = match lookup(&name) {
                Some(nodes) => endpoints(&name, &nodes, "")?,
                None => endpoints("QUARTET_ENDPOINT", &gateways, service)?,
            };
            Client::new(config.clone(), urls)
        };
        let gateway = Client::new(config.clone(), endpoints("QUARTET_ENDPOINT", &gateways, "")?)?;
        Ok(Self {
            broker: Broker::new(client("broker")?),
            coordinator: Coordinator::new(client("coordinator")?),
            gateway: Gateway::new(gateway),
            replica: Replica::new(client("replica")?),
        })
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn invalid(name: &str, cause: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid {name}: {cause}"))
}

/// Parses the URLs of the variable `name`, and appends the gateway's `prefix` of a service.
fn endpoints(name: &str, list: &str, prefix: &str) -> Result<Vec<Url>, Error> {
    let parse = |text: &str| {
        let mut url = Url::parse(text.trim()).map_err(|error| {
            invalid(name, format!("{error}; use URLs such as http://host:8080, with commas"))
        })?;
        check_base(&url).map_err(|error| invalid(name, error))?;
        url.set_path(&format!("{}/{prefix}", url.path().trim_end_matches('/')));
        Ok(url)
    };
    list.split(',').map(parse).collect()
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
        .map_err(|_| invalid("QUARTET_TOKEN", "it has characters that HTTP does not allow"))?;
    value.set_sensitive(true);
    Ok(value)
}

fn tls_config(lookup: &impl Fn(&str) -> Option<String>) -> Result<TlsConfig, Error> {
    const IDENTITY: &str = "QUARTET_CERT_FILE or QUARTET_KEY_FILE";
    let config = lookup("QUARTET_CA_FILE").map(|file| TlsConfig::with_file(Path::new(&file)));
    let config = config.transpose().map_err(|error| invalid("QUARTET_CA_FILE", error))?;
    let config =
        config.unwrap_or_default().with_setting_names("QUARTET_CA_FILE", Some("QUARTET_CERT_FILE"));
    match (lookup("QUARTET_CERT_FILE"), lookup("QUARTET_KEY_FILE")) {
        (None, None) => Ok(config),
        (Some(certificate), Some(key)) => config
            .with_certificate(Path::new(&certificate), Path::new(&key))
            .map_err(|error| invalid(IDENTITY, error)),
        _ => Err(invalid(IDENTITY, "set both or neither")),
    }
}

/// The logging and span export of a process. Dropping it flushes both, for at most 3 seconds.
#[derive(Debug)]
#[must_use = "dropping this value stops logging and tracing"]
pub struct Tracing(Option<Telemetry>);

/// Logs to standard error, at the level in `RUST_LOG` (default: `info`), and exports spans if
/// `OTEL_EXPORTER_OTLP_ENDPOINT` is set. `service` is the default of `OTEL_SERVICE_NAME`.
///
/// # Errors
///
/// Fails if the log level or the exporter's settings are invalid.
pub fn init_tracing(service: &str) -> Result<Tracing, Error> {
    let set = |name: &str| variable(name).filter(|value| !value.is_empty());
    let settings = Settings {
        service: service.to_owned(),
        node: format!("{}-{}", set("HOSTNAME").as_deref().unwrap_or(service), std::process::id()),
        version: "unknown".to_owned(),
        otlp_endpoint: String::new(),
        sample_ratio: 1.0,
        log_level: set("RUST_LOG").unwrap_or_else(|| "info".to_owned()),
        log_json: false,
    };
    // The settings alone would yield `quartet-<service>`.
    let is_named = set("OTEL_RESOURCE_ATTRIBUTES")
        .is_some_and(|attributes| attributes.contains("service.name="));
    let lookup = |name: &str| match name {
        "OTEL_SERVICE_NAME" if !is_named => set(name).or_else(|| Some(service.to_owned())),
        _ => variable(name),
    };
    match telemetry::init(&settings, &Registry::default(), &lookup) {
        Ok(telemetry) => Ok(Tracing(Some(telemetry))),
        Err(error) => Err(Error::invalid(error.to_string()).because(error)),
    }
}

impl Tracing {
    /// Returns a tower layer that runs each request in a server span, continues its `traceparent`
    /// and sets `x-trace-id`. `route` returns the matched pattern, which names the span. With axum:
    /// `|request| request.get::<MatchedPath>().map(MatchedPath::as_str)`.
    #[must_use]
    pub fn layer(&self, route: fn(&Extensions) -> Option<&str>) -> ServerLayer {
        let is_quiet = |path: &str| matches!(path, "/health" | "/healthz" | "/livez" | "/readyz");
        let lookup = Lookup { route, peer: |_| None, is_secure: |_| false, is_quiet };
        ServerLayer::new(&Registry::default(), lookup)
    }
}

impl Drop for Tracing {
    fn drop(&mut self) {
        if let Some(telemetry) = self.0.take() {
            telemetry.shutdown();
        }
    }
}

/// Returns a token that SIGINT or SIGTERM cancels. A second signal exits the process immediately.
/// Call it inside the runtime.
///
/// # Errors
///
/// Fails if the signal handlers cannot be installed.
#[expect(clippy::disallowed_methods, reason = "the task lives as long as the process")]
pub fn shutdown_signal() -> Result<CancellationToken, Error> {
    let listen = |kind| {
        signal(kind).map_err(|error| {
            let detail = "cannot install a signal handler";
            Error::local(Code::Internal, Outcome::NotDone, detail).because(error)
        })
    };
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let token = CancellationToken::new();
    let stop = token.clone();
    tokio::spawn(async move {
        for _ in 0..2 {
            tokio::select! {
                Some(()) = terminate.recv() => stop.cancel(),
                Some(()) = interrupt.recv() => stop.cancel(),
                // The runtime is shutting down.
                else => return,
            }
        }
        std::process::exit(INTERRUPTED);
    });
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_prefix_is_appended_to_each_gateway() {
        let urls = endpoints("NAME", "http://a:1, https://b/edge/", "broker").unwrap();
        let urls: Vec<_> = urls.iter().map(Url::as_str).collect();
        assert_eq!(urls, ["http://a:1/broker", "https://b/edge/broker"]);
    }

    #[test]
    fn invalid_variable_is_named_without_its_secret() {
        for (name, value) in [
            ("QUARTET_ENDPOINT", "localhost:8080"),
            ("QUARTET_ENDPOINT", "http://a,,http://b"),
            ("QUARTET_BROKER_ENDPOINT", "http://user:secret@host"),
            ("QUARTET_TOKEN", "secret\nline"),
            ("QUARTET_CA_FILE", "/no/such/file"),
            ("QUARTET_KEY_FILE", "key.pem"),
        ] {
            let lookup = |wanted: &str| (wanted == name).then(|| value.to_owned());
            let error = Clients::from_variables(lookup).unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }
}
