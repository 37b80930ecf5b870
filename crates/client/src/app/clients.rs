//! The clients of an application, configured by environment variables.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use resilience::retry::{Backoff, Policy};
use url::Url;

use super::variable;
use crate::broker::Broker;
use crate::coordinator::Coordinator;
use crate::gateway::Gateway;
use crate::http::{Client, Config, Detail, Directory, Service, check_base};
use crate::replica::Replica;
use crate::{Error, TlsConfig, endpoint};

/// The gateway of `quartet up`.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:8080";
/// Enough retries to fill a call's timeout, which outlasts a leader election.
const RETRY: Policy = Policy {
    retries_max: 20,
    backoff: Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) },
};
const RETRIES_PER_SECOND: u32 = 100;

/// The clients of the four services and of the application's own. Clones share connections.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Clients {
    pub broker: Broker,
    pub coordinator: Coordinator,
    pub gateway: Gateway,
    pub replica: Replica,
    /// Calls the application's own services by their routes in the gateway, with the token, TLS
    /// settings, retries and tracing of the other clients.
    ///
    /// ```no_run
    /// # use client::http::{Method, Path};
    /// # async fn example(clients: client::app::Clients) -> Result<(), client::Error> {
    /// let path = Path::fill("/prices/{item}", &["tea"])?;
    /// let cents: u64 = clients.services.call(Method::GET, path).send().await?.json()?;
    /// # Ok(())
    /// # }
    /// ```
    pub services: Client,
}

impl Clients {
    /// Creates the clients from environment variables. An empty variable counts as unset.
    ///
    /// | Variable | Meaning |
    /// | --- | --- |
    /// | `QUARTET_ENDPOINT` | Gateways or nodes, as the CLI takes them; see [`endpoint::parse_list`]. Default: `http://127.0.0.1:8080` |
    /// | `QUARTET_BROKER_ENDPOINT`, `QUARTET_COORDINATOR_ENDPOINT`, `QUARTET_REPLICA_ENDPOINT` | The nodes of one service, to bypass the gateway |
    /// | `QUARTET_TOKEN` | Bearer token |
    /// | `QUARTET_CA_FILE` | PEM file with additional CA certificates |
    /// | `QUARTET_CERT_FILE`, `QUARTET_KEY_FILE` | Client certificate and its key |
    /// | `QUARTET_TELEMETRY__DETAIL` | `full` (default) or `compact`, which records fewer spans per message |
    ///
    /// # Errors
    ///
    /// Fails, and names the variable, if a value is invalid or a file is unusable.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(variable)
    }

    /// Like [`Clients::from_env`], with another source of the variables.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let lookup = |name: &str| lookup(name).filter(|value| !value.trim().is_empty());
        let mut config = Config {
            retry: RETRY,
            trust: Arc::new(tls_config(&lookup)?),
            authorization: lookup("QUARTET_TOKEN").as_deref().map(bearer).transpose()?,
            ..Config::default()
        };
        config.budget.floor_per_second = RETRIES_PER_SECOND;
        let detail = detail(&lookup)?;
        let shared = lookup("QUARTET_ENDPOINT").unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned());
        let directory = Directory::new(config.clone(), endpoints("QUARTET_ENDPOINT", &shared)?);
        let client = |service: Service| {
            let name = format!("QUARTET_{}_ENDPOINT", service.name().to_ascii_uppercase());
            let client = match lookup(&name) {
                Some(nodes) => Client::new(config.clone(), endpoints(&name, &nodes)?),
                None => directory.client(service),
            };
            client.map(|client| client.with_detail(detail))
        };
        Ok(Self {
            broker: Broker::new(client(Service::Broker)?),
            coordinator: Coordinator::new(client(Service::Coordinator)?),
            gateway: Gateway::new(directory.client(Service::Gateway)?),
            replica: Replica::new(client(Service::Replica)?),
            services: directory.application_client()?,
        })
    }
}

fn invalid(name: &str, cause: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid {name}: {cause}"))
}

/// Parses the value of the variable `name`.
fn endpoints(name: &str, list: &str) -> Result<Vec<Url>, Error> {
    let urls = endpoint::parse_list(list).map_err(|error| invalid(name, error))?;
    urls.iter().try_for_each(check_base).map_err(|error| invalid(name, error))?;
    Ok(urls)
}

fn detail(lookup: &impl Fn(&str) -> Option<String>) -> Result<Detail, Error> {
    const NAME: &str = "QUARTET_TELEMETRY__DETAIL";
    match lookup(NAME).as_deref().map(str::trim) {
        None | Some("full") => Ok(Detail::Full),
        Some("compact") => Ok(Detail::Compact),
        Some(_) => Err(invalid(NAME, "use `full` or `compact`")),
    }
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()).into_bytes())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_endpoint_variable_counts_as_unset() {
        for value in ["", " \n"] {
            let clients = Clients::from_variables(|_name| Some(value.to_owned())).unwrap();
            assert_eq!(clients.services.endpoints(), [DEFAULT_ENDPOINT.parse().unwrap()]);
        }
    }

    #[test]
    fn invalid_variable_is_named_without_its_secret() {
        for (name, value) in [
            ("QUARTET_ENDPOINT", "ftp://localhost:8080"),
            ("QUARTET_ENDPOINT", "user:secret@host"),
            ("QUARTET_ENDPOINT", ","),
            ("QUARTET_TELEMETRY__DETAIL", "short"),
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
