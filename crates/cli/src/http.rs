//! The HTTP clients of the CLI, and the text of their errors.
//!
//! Commands build their requests with the typed clients and pass them to [`send`] or [`fetch`].
//! The untyped [`Http::call`] is for `quartet api`, health probes and Jaeger.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsStr;
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::TlsConfig;
use client::http::{Call, Client, Config, Path, Query, Reply};
use client::request as typed;
use http::HeaderValue;
use mutex::Mutex;
use resilience::balance::Strategy;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use crate::url;

/// Default request timeout; long polls set their own. It exceeds the services' own timeouts, whose
/// errors name a cause.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A page of keys can have the replica's largest value, in base64.
const MAX_RESPONSE_BYTES: usize = 2 * redis::MAX_LARGE_VALUE_BYTES;

pub(crate) const UNEXPECTED_RESPONSE: &str =
    "unexpected response; check that the endpoint is the right service";

/// A cache of HTTP clients, one per base URL. Clones share the cache.
#[derive(Clone, Default)]
pub(crate) struct Http {
    /// The `Authorization` header of every request.
    authorization: Option<HeaderValue>,
    pub(crate) trust: Arc<TlsConfig>,
    clients: Arc<Mutex<BTreeMap<String, Client>>>,
}

/// A failed request. `status` is `None` if no response arrived.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct HttpError {
    pub(crate) status: Option<u16>,
    /// The response body, unless it is only a problem document.
    pub(crate) body: Option<Vec<u8>>,
    text: String,
}

/// Sends a request of a typed client.
pub(crate) async fn send<T>(request: typed::Request<T>) -> Result<typed::Response<T>, HttpError> {
    Ok(request.send().await?)
}

/// Sends a request of a typed client and parses the response.
pub(crate) async fn fetch<T: DeserializeOwned>(request: typed::Request<T>) -> anyhow::Result<T> {
    parse(&send(request).await?)
}

/// Parses a response as the type of its operation.
pub(crate) fn parse<T: DeserializeOwned>(response: &typed::Response<T>) -> anyhow::Result<T> {
    erased::from_json(&response.reply().body).context(UNEXPECTED_RESPONSE)
}

/// Parses a response as untyped JSON, which keeps the fields that this version does not know. An
/// empty body is `null`.
pub(crate) fn json_value<T>(response: &typed::Response<T>) -> anyhow::Result<Value> {
    match &*response.reply().body {
        [] => Ok(Value::Null),
        body => erased::from_json(body).context(UNEXPECTED_RESPONSE),
    }
}

/// The files with the credentials of the client.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct CertificateArgs {
    /// File with the bearer token. A flag overrides a variable, and otherwise --token or
    /// QUARTET_TOKEN overrides this file.
    #[arg(long, global = true, env = "QUARTET_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// PEM file with a client certificate, for a service that requires one.
    #[arg(long, global = true, env = "QUARTET_CERT_FILE", value_name = "FILE")]
    pub(crate) cert_file: Option<PathBuf>,

    /// PEM file with the private key of --cert-file.
    #[arg(long, global = true, env = "QUARTET_KEY_FILE", value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
}

impl CertificateArgs {
    /// Returns the token file, unless `token` takes precedence.
    pub(crate) fn effective_token_file(&self, token: Option<&str>) -> Option<&std::path::Path> {
        let file = self.token_file.as_deref()?;
        if is_flag(token.map(OsStr::new), "QUARTET_TOKEN") {
            return None;
        }
        let is_file_flag = is_flag(Some(file.as_os_str()), "QUARTET_TOKEN_FILE");
        (is_file_flag || token.is_none_or(str::is_empty)).then_some(file)
    }
}

/// Returns true if an option has a value that does not come from its environment variable.
pub(crate) fn is_flag(value: Option<&OsStr>, variable: &str) -> bool {
    value.is_some() && value != std::env::var_os(variable).as_deref()
}

pub(crate) fn read_token(path: &std::path::Path) -> anyhow::Result<String> {
    let text = crate::atomic_file::read(path).context("cannot load --token-file")?;
    let token = text.trim();
    anyhow::ensure!(
        !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "--token-file {} must contain one token and nothing else",
        path.display()
    );
    Ok(token.to_owned())
}

impl Http {
    /// Creates clients that send the bearer `token`, also trust the CAs in `ca_file`, and present
    /// `certificate`.
    pub(crate) fn new(
        token: Option<&str>,
        ca_file: Option<&std::path::Path>,
        certificate: &CertificateArgs,
    ) -> anyhow::Result<Self> {
        let trust =
            ca_file.map(TlsConfig::with_file).transpose().context("cannot load --ca-file")?;
        let trust = trust.unwrap_or_default().with_setting_names("--ca-file", Some("--cert-file"));
        let trust = Arc::new(match (&certificate.cert_file, &certificate.key_file) {
            (None, None) => trust,
            (Some(certificate), Some(key)) => trust
                .with_certificate(certificate, key)
                .context("cannot load --cert-file and --key-file")?,
            _ => anyhow::bail!("--cert-file and --key-file must be given together"),
        });
        let from_file = certificate.effective_token_file(token).map(read_token).transpose()?;
        let Some(token) = from_file.as_deref().or(token).filter(|token| !token.is_empty()) else {
            return Ok(Self { trust, ..Self::default() });
        };
        let value = HeaderValue::try_from(format!("Bearer {token}").into_bytes());
        let mut value =
            value.context("--token contains characters that are not valid in a token")?;
        value.set_sensitive(true);
        Ok(Self { authorization: Some(value), trust, ..Self::default() })
    }

    /// Creates clients for the readiness probes of a local cluster. They accept any certificate,
    /// because a probe sends no credentials and reads only a status.
    pub(crate) fn for_probes() -> Self {
        Self { trust: Arc::new(TlsConfig::unverified()), ..Self::default() }
    }

    /// Sends a `GET` request to any URL and reads the whole response.
    pub(crate) async fn get(&self, url: &str, timeout: Duration) -> Result<Reply, HttpError> {
        Ok(self.call("GET", url)?.timeout(timeout).send().await?)
    }

    /// Starts building an untyped request to any URL.
    pub(crate) fn call(&self, method: &'static str, url: &str) -> Result<Call, HttpError> {
        let url::UrlParts { origin, path, query } = url::split(url).map_err(HttpError::local)?;
        let method = method.parse().expect("the method is a valid constant");
        let call = self.client(origin)?.call(method, Path::encoded(path));
        Ok(call.query(Query::raw(query)).timeout(REQUEST_TIMEOUT))
    }

    /// Disables retries and the circuit breaker, so that every error comes from the service.
    pub(crate) fn config(&self) -> Config {
        let mut config = Config {
            timeout: REQUEST_TIMEOUT,
            max_reply_bytes: MAX_RESPONSE_BYTES,
            trust: Arc::clone(&self.trust),
            authorization: self.authorization.clone(),
            ..Config::default()
        };
        config.retry.retries_max = 0;
        config.breaker.consecutive_failures = u32::MAX;
        config.breaker.min_volume = u32::MAX;
        config
    }

    /// Returns the client for a base URL, which may include a gateway prefix.
    pub(crate) fn client(&self, url: &str) -> Result<Client, HttpError> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(url) {
            return Ok(client.clone());
        }
        let base = client::Url::parse(url)
            .map_err(|error| HttpError::local(format!("`{url}` is not a URL: {error}")))?;
        let client = Client::new(self.config(), [base])?.waiting_for_rate_limit();
        clients.insert(url.to_owned(), client.clone());
        Ok(client)
    }

    /// Returns a client that stays with one of the base URLs in `source` until it fails. A request
    /// that is safe to retry gets up to `attempts` attempts.
    pub(crate) fn failover_client(
        &self,
        source: watch::Receiver<Arc<Vec<client::Url>>>,
        attempts: usize,
    ) -> Result<Client, HttpError> {
        let mut config = Config { strategy: Strategy::Affinity(0), ..self.config() };
        config.retry.retries_max = u32::try_from(attempts - 1).unwrap_or(u32::MAX);
        config.budget.floor_per_second = u32::MAX;
        Ok(Client::following(config, source)?.waiting_for_rate_limit())
    }

    pub(crate) fn token(&self) -> Option<&[u8]> {
        self.authorization.as_ref()?.as_bytes().strip_prefix(b"Bearer ")
    }

    /// Returns a fetcher for [`diagnosis`] with the same token, CAs and timeout.
    pub(crate) fn fetcher(&self) -> diagnosis::Fetcher {
        diagnosis::Fetcher::new(Arc::clone(&self.trust), REQUEST_TIMEOUT)
            .with_authorization(self.authorization.clone())
    }
}

impl HttpError {
    /// An error that was detected before anything was sent.
    const fn local(text: String) -> Self {
        Self { status: None, body: None, text }
    }
}

impl From<client::Error> for HttpError {
    fn from(error: client::Error) -> Self {
        let mut text = error.detail.to_string();
        let status = error.status.map(|status| status.as_u16());
        match status {
            Some(status) => {
                let _ = write!(text, " ({status} {})", error.code);
            }
            None if is_connection_refused(&error) => text.push_str(
                "\nhint: start a local cluster with `quartet up`, or pass --endpoint URL",
            ),
            None => (),
        }
        if let Some(trace) = &error.trace_id {
            let _ = write!(text, "\ntrace ID: {trace}");
        }
        Self { status, body: error.body().map(|body| body.to_vec()), text }
    }
}

fn is_connection_refused(error: &client::Error) -> bool {
    let causes = std::iter::successors(error.source(), |&error| error.source());
    let mut io = causes.filter_map(|error| error.downcast_ref::<std::io::Error>());
    io.any(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}
