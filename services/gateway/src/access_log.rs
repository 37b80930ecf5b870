//! Access log: one line of JSON per request, with the client, the route, the upstream endpoint and
//! the duration.
//!
//! Lines pass through a bounded queue, so a slow disk drops lines instead of delaying requests. The
//! file is opened in append mode and again on SIGHUP, so it can be rotated either way. Query strings are
//! omitted because they may contain secrets.

use std::fs::File;
use std::io;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use api::problem::Code;
use arc_swap::ArcSwap;
use chassis::StartError;
use chassis::access_log::{self, Outcome};
use chassis::clock::Clock;
use http::header::{HOST, USER_AGENT};
use http::request::Parts;
use http::uri::Authority;
use http::{Extensions, HeaderValue, Method, Uri};
use resilience::{Clock as _, SystemClock, system_random};
use rustix::fs::{Access, access};
use serde::Serialize;
use tokio::sync::watch;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::message::trusted_proxies::TrustedProxies;
use crate::routing::table::Route;
use crate::timestamp::rfc3339;

/// Capacity of the write queue, in lines.
const QUEUE_LINES: usize = 10_000;

/// The destination of the log and its sampling rate.
#[derive(Debug)]
pub(crate) struct AccessLog {
    writer: NonBlocking,
    /// Requests logged per 1,000. Server errors are always logged.
    permille: u64,
    clock: Clock,
    /// `None` for standard output.
    file: Option<LogFile>,
    #[expect(dead_code, reason = "flushes the queue when dropped")]
    guard: WorkerGuard,
}

/// A log file that can be replaced between two lines.
#[derive(Clone, Debug)]
struct LogFile {
    path: String,
    current: Arc<ArcSwap<File>>,
}

impl io::Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        (&**self.current.load()).write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Response extension: the upstream endpoint that served the request.
#[derive(Clone, Debug)]
pub(crate) struct ServedBy {
    pub service: String,
    pub endpoint: String,
    /// Number of earlier attempts.
    pub retries: u32,
}

/// Response extension: the name of the RPC method that was called.
#[derive(Clone, Debug)]
pub(crate) struct CalledMethod(pub String);

/// Connects the log to the middleware of the chassis, which reports the outcome of each request.
#[derive(Debug)]
pub(crate) struct Logger {
    pub(crate) log: Arc<AccessLog>,
    pub(crate) proxies: TrustedProxies,
}

/// A request extension that receives the matched route. A response extension would be lost if the
/// request times out or its client disconnects.
#[derive(Clone, Default)]
struct RouteSlot(Arc<RouteDetails>);

#[derive(Default)]
struct RouteDetails {
    route: OnceLock<Arc<Route>>,
    request_id: OnceLock<HeaderValue>,
}

/// Records the route of a request in its entry, if the access log is enabled.
pub(crate) fn record_route(request: &Parts, route: &Arc<Route>) {
    if let Some(RouteSlot(slot)) = request.extensions.get() {
        slot.route.get_or_init(|| Arc::clone(route));
    }
}

/// Records the ID of a request in its entry, if the access log is enabled.
pub(crate) fn record_request_id(request: &Parts, id: &HeaderValue) {
    if let Some(RouteSlot(slot)) = request.extensions.get() {
        slot.request_id.get_or_init(|| id.clone());
    }
}

/// The log entry of a request in flight.
struct Entry {
    log: Arc<AccessLog>,
    /// `None` if the request could not be parsed.
    request_line: Option<(Method, Uri)>,
    host: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
    client: Option<IpAddr>,
    start: Instant,
    route: RouteSlot,
    served: Option<ServedBy>,
    called: Option<CalledMethod>,
}

#[derive(Serialize)]
struct Record<'a> {
    time: String,
    method: &'a str,
    host: Option<&'a str>,
    path: &'a str,
    status: u16,
    /// The error that the gateway generated, or the reason why the response is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc_status: Option<u8>,
    /// Bytes of the response body that were passed to the connection.
    bytes: u64,
    /// Time from the request headers to the end of the response.
    duration_ms: f64,
    client: Option<IpAddr>,
    user_agent: Option<&'a str>,
    /// Name of the matched route.
    #[serde(skip_serializing_if = "Option::is_none")]
    route: Option<&'a str>,
    /// Name of the RPC method.
    #[serde(skip_serializing_if = "Option::is_none")]
    call: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoint: Option<&'a str>,
    retries: u32,
    trace_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
}

fn unwritable(path: &str, error: io::Error) -> StartError {
    StartError::with_source(format!("access_log.file: cannot open `{path}` for writing"), error)
}

fn open_for_append(path: &str) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

/// Checks that [`AccessLog::open`] would succeed, without creating the file.
pub(crate) fn check_writable(file: &str) -> Result<(), StartError> {
    if matches!(file, "" | "-") {
        return Ok(());
    }
    let path = Path::new(file);
    // Opening a named pipe would block, so only the permissions are checked.
    let writable = match path.metadata() {
        Ok(metadata) if metadata.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => access(path, Access::WRITE_OK).map_err(io::Error::from),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let directory = Path::new(".").join(path.parent().unwrap_or(path));
            access(directory, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
        }
        Err(error) => Err(error),
    };
    writable.map_err(|error| unwritable(file, error))
}

impl AccessLog {
    /// Opens the log. Returns `None` if `file` is empty, which disables it.
    pub(crate) fn open(
        file: &str,
        sample_ratio: f64,
        clock: Clock,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let file = match file {
            "" => return Ok(None),
            "-" => None,
            path => {
                let file = open_for_append(path).map_err(|error| unwritable(path, error))?;
                Some(LogFile { path: path.to_owned(), current: ArcSwap::from_pointee(file).into() })
            }
        };
        let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUE_LINES).lossy(true);
        let (writer, guard) = match file.clone() {
            Some(file) => builder.finish(file),
            None => builder.finish(io::stdout()),
        };
        let permille = (sample_ratio * 1000.0).round() as u64;
        Ok(Some(Arc::new(Self { writer, permille, clock, file, guard })))
    }

    /// Opens the file again at every change of `requests`. If that fails, the old file stays in use.
    pub(crate) async fn reopen_on(self: Arc<Self>, mut requests: watch::Receiver<()>) {
        let Some(file) = &self.file else { return };
        while requests.changed().await.is_ok() {
            let LogFile { path, current } = file.clone();
            let reopen = move || match open_for_append(&path) {
                Ok(file) => current.store(Arc::new(file)),
                Err(error) => tracing::error!(path, %error, "cannot reopen the access log"),
            };
            let _ = runtime::spawn_blocking("reopen_access_log", reopen).await;
        }
    }
}

impl Logger {
    fn entry(&self, client: Option<IpAddr>) -> Entry {
        Entry {
            log: Arc::clone(&self.log),
            request_line: None,
            host: None,
            user_agent: None,
            client,
            start: SystemClock.now(),
            route: RouteSlot::default(),
            served: None,
            called: None,
        }
    }
}

impl access_log::AccessLog for Logger {
    fn start(&self, request: &mut Parts) -> Box<dyn access_log::Entry> {
        let entry = Entry {
            request_line: Some((request.method.clone(), request.uri.clone())),
            host: request.headers.get(HOST).cloned(),
            user_agent: request.headers.get(USER_AGENT).cloned(),
            ..self.entry(self.proxies.client(request))
        };
        request.extensions.insert(entry.route.clone());
        Box::new(entry)
    }

    fn start_unparsed(&self, peer: Option<IpAddr>) -> Box<dyn access_log::Entry> {
        Box::new(self.entry(peer))
    }
}

impl access_log::Entry for Entry {
    fn read_response(&mut self, extensions: &mut Extensions) {
        self.served = extensions.remove();
        self.called = extensions.remove();
    }

    fn finish(&self, outcome: &Outcome) {
        let Self { log, served, .. } = self;
        let Outcome { status, code, bytes, trace_id, grpc_status, .. } = *outcome;
        let is_server_error = status >= 500
            || code.is_some_and(|code| code.status() >= 500)
            || grpc_status.is_some_and(chassis::grpc::is_server_error);
        if !is_server_error && system_random() % 1000 >= log.permille {
            return;
        }
        let method = self.request_line.as_ref().map(|(method, _)| method);
        let target = self.request_line.as_ref().map(|(_, target)| target);
        let host = self.host.as_ref().and_then(|host| host.to_str().ok());
        let duration = SystemClock.now().saturating_duration_since(self.start);
        let line = Record {
            time: rfc3339(log.clock.unix_ms()),
            method: method.map_or("", Method::as_str),
            // HTTP/2 carries the host in `:authority`.
            host: target.and_then(Uri::authority).map(Authority::as_str).or(host),
            path: target.map_or("", Uri::path),
            status,
            code,
            grpc_status,
            bytes,
            duration_ms: duration.as_micros() as f64 / 1000.0,
            client: self.client,
            user_agent: self.user_agent.as_ref().and_then(|agent| agent.to_str().ok()),
            route: self.route.0.route.get().map(|route| route.name()),
            call: self.called.as_ref().map(|called| called.0.as_str()),
            service: served.as_ref().map(|served| served.service.as_str()),
            endpoint: served.as_ref().map(|served| served.endpoint.as_str()),
            retries: served.as_ref().map_or(0, |served| served.retries),
            trace_id: trace_id.to_string(),
            request_id: self.route.0.request_id.get().and_then(|id| id.to_str().ok()),
        };
        let mut text = serde_json::to_vec(&line).expect("access log lines serialize to JSON");
        text.push(b'\n');
        // A full queue drops the line.
        let _ = log.writer.clone().write_all(&text);
    }
}
