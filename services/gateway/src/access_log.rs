//! One line of JSON for each request: who asked for what, who answered, and how long that took.
//!
//! Lines go to a file of their own through a bounded queue: a slow disk costs lines, not requests. The file
//! is only appended to, so it can be copied and truncated while it is written. Queries are left out: they
//! may hold anything.

use std::io;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use api::problem::Code;
use bytes::Bytes;
use chassis::StartError;
use chassis::clock::Clock;
use http::header::{HOST, USER_AGENT};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderName, HeaderValue, Method, Response, Uri};
use http_body::{Body, Frame, SizeHint};
use resilience::{Clock as _, SystemClock, system_random};
use rustix::fs::{Access, access};
use serde::Serialize;
use telemetry::trace::TraceContext;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::config;
use crate::table::Route;

/// Lines that may wait for the disk.
const WAITING: usize = 10_000;

/// Where lines go.
pub(crate) struct AccessLog {
    writer: NonBlocking,
    /// Of a thousand requests that went well, so many are written.
    permille: u64,
    clock: Clock,
    #[expect(dead_code, reason = "writes the rest when it is dropped")]
    guard: WorkerGuard,
}

/// Who answered. Among the extensions of a response.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    pub service: String,
    pub endpoint: String,
    /// Attempts before this one.
    pub retries: u32,
}

/// The method that was called by name. Among the extensions of a response.
#[derive(Clone, Debug)]
pub(crate) struct Called(pub String);

/// A request as it came. Its line is written when this is dropped. Until its answer has ended, that is because
/// its client has left (B4).
pub(crate) struct Entry {
    log: Arc<AccessLog>,
    /// It is one of the sample, or a failure of a server.
    is_wanted: bool,
    method: Method,
    target: Uri,
    host: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
    client: Option<IpAddr>,
    began: Instant,
    trace: Option<TraceContext>,
    /// The one that takes it.
    pub(crate) route: Option<Arc<Route>>,
    status: u16,
    /// Why the gateway answered by itself.
    code: Option<Code>,
    /// Of the answer's body.
    bytes: u64,
    served: Option<Served>,
    called: Option<Called>,
}

/// The body of an answer that is written down once it has ended.
pub(crate) struct Watched<B> {
    body: B,
    status: u16,
    /// Until then.
    entry: Option<Box<Entry>>,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    method: &'a str,
    host: Option<&'a str>,
    path: &'a str,
    status: u16,
    /// Why the gateway answered by itself, or broke an answer off.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    /// Of the answer's body, as far as the client has taken it; none where the gateway refuses.
    bytes: u64,
    /// From the request's head to the answer's end.
    duration_ms: f64,
    client: Option<IpAddr>,
    user_agent: Option<&'a str>,
    /// The one that took it.
    #[serde(skip_serializing_if = "Option::is_none")]
    route: Option<&'a str>,
    /// The method of a call by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    call: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoint: Option<&'a str>,
    retries: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<String>,
}

fn unwritable(path: &str, error: io::Error) -> StartError {
    StartError::with_source(format!("access_log.file: cannot open `{path}` for writing"), error)
}

impl AccessLog {
    /// Checks that [`AccessLog::open`] would succeed, without creating the file.
    pub(crate) fn check(config: &config::AccessLog) -> Result<(), StartError> {
        if matches!(config.file.as_str(), "" | "-") {
            return Ok(());
        }
        let path = Path::new(&config.file);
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
        writable.map_err(|error| unwritable(&config.file, error))
    }

    /// Opens it, if there is to be one.
    pub(crate) fn open(
        config: &config::AccessLog,
        clock: Clock,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let builder = || NonBlockingBuilder::default().buffered_lines_limit(WAITING).lossy(true);
        let (writer, guard) = match config.file.as_str() {
            "" => return Ok(None),
            "-" => builder().finish(io::stdout()),
            path => {
                let file = std::fs::File::options().append(true).create(true).open(path);
                builder().finish(file.map_err(|error| unwritable(path, error))?)
            }
        };
        let permille = (config.sample_ratio * 1000.0).round() as u64;
        Ok(Some(Arc::new(Self { writer, permille, clock, guard })))
    }

    /// Takes note of a request that begins. `client`: who sent it. Boxed: whoever holds it has room for it also
    /// where nothing is written.
    pub(crate) fn begin(self: &Arc<Self>, head: &Parts, client: Option<IpAddr>) -> Box<Entry> {
        let field = |name: HeaderName| head.headers.get(name).cloned();
        Box::new(Entry {
            log: Arc::clone(self),
            is_wanted: system_random() % 1000 < self.permille,
            method: head.method.clone(),
            target: head.uri.clone(),
            host: field(HOST),
            user_agent: field(USER_AGENT),
            client,
            began: SystemClock.now(),
            trace: telemetry::trace::current(),
            route: None,
            status: Code::Cancelled.status(),
            code: Some(Code::Cancelled),
            bytes: 0,
            served: None,
            called: None,
        })
    }
}

impl Entry {
    /// It has an answer. `boxed` makes a body out of one that is watched.
    pub(crate) fn answered<B>(
        mut self: Box<Self>,
        response: &mut Response<B>,
        boxed: fn(Watched<B>) -> B,
    ) where
        B: Body<Data = Bytes> + Default + Unpin,
    {
        let status = response.status().as_u16();
        self.served = response.extensions_mut().remove();
        self.called = response.extensions_mut().remove();
        self.is_wanted |= 500 <= status;
        // Nobody reads the body of an answer to HEAD.
        let is_whole = self.method == Method::HEAD || response.body().is_end_stream();
        if !self.is_wanted || is_whole {
            return self.ended(status, None);
        }
        let body = std::mem::take(response.body_mut());
        *response.body_mut() = boxed(Watched { body, status, entry: Some(self) });
    }

    /// The gateway refuses it.
    pub(crate) fn refused(mut self: Box<Self>, code: Code) {
        self.is_wanted |= 500 <= code.status();
        self.ended(code.status(), Some(code));
    }

    fn ended(mut self: Box<Self>, status: u16, code: Option<Code>) {
        (self.status, self.code) = (status, code);
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Watched<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        let bytes = data.map_or(0, |data| data.len() as u64);
        if let Some(entry) = &mut self.entry {
            entry.bytes += bytes;
        }
        let code = matches!(frame, Some(Err(_))).then_some(Code::BadGateway);
        if (code.is_some() || frame.is_none() || self.body.is_end_stream())
            && let Some(entry) = self.entry.take()
        {
            entry.ended(self.status, code);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Self { log, served, .. } = &*self;
        if !self.is_wanted {
            return;
        }
        let host = self.host.as_ref().and_then(|host| host.to_str().ok());
        let took = SystemClock.now().saturating_duration_since(self.began);
        let line = Line {
            time: crate::rpc::timestamp(log.clock.unix_ms()),
            method: self.method.as_str(),
            // HTTP/2 has it in the target.
            host: self.target.authority().map(Authority::as_str).or(host),
            path: self.target.path(),
            status: self.status,
            code: self.code,
            bytes: self.bytes,
            duration_ms: took.as_micros() as f64 / 1000.0,
            client: self.client,
            user_agent: self.user_agent.as_ref().and_then(|agent| agent.to_str().ok()),
            route: self.route.as_ref().map(|route| route.name()),
            call: self.called.as_ref().map(|called| called.0.as_str()),
            service: served.as_ref().map(|served| served.service.as_str()),
            endpoint: served.as_ref().map(|served| served.endpoint.as_str()),
            retries: served.as_ref().map_or(0, |served| served.retries),
            trace_id: self.trace.map(|context| context.trace_id.to_string()),
        };
        let mut text = serde_json::to_vec(&line).expect("access log lines serialize to JSON");
        text.push(b'\n');
        // A full queue drops the line.
        let _ = log.writer.clone().write_all(&text);
    }
}
