//! The OTLP exporter: retries, the deadline of an export, and the diagnosis of a failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mutex::Mutex;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
use opentelemetry_sdk::Resource;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use super::BoxError;
use super::failure::{Cause, Failure, Outcome, Retry};
use super::grpc::GrpcTransport;
use super::http::HttpTransport;
use super::request::RequestTemplate;
use super::tls::TlsSettings;
use crate::settings::{OtlpConfig, Protocol};

const MAX_RETRIES: u32 = 3;
/// The delay before the first retry, which doubles with each retry, and the largest jitter.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);

/// Time limit for the request of [`ExportHealth::test`].
const TEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between two tests, which any client can request.
const TEST_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the request that tries the other protocol.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of characters that the log quotes from a collector's message.
const MAX_MESSAGE_CHARS: usize = 256;

#[derive(Debug)]
enum Transport {
    Http(HttpTransport),
    Grpc(GrpcTransport),
}

impl Transport {
    fn new(config: &OtlpConfig) -> Result<Self, BoxError> {
        let tls = config.endpoint.is_tls().then(|| TlsSettings::load(&config.tls)).transpose()?;
        Ok(if config.protocol == Protocol::Grpc {
            Self::Grpc(GrpcTransport::new(config, tls)?)
        } else {
            Self::Http(HttpTransport::new(config, tls)?)
        })
    }

    /// Sends an encoded `ExportTraceServiceRequest` once.
    async fn send(&self, request: Bytes) -> Outcome {
        match self {
            Self::Http(transport) => transport.send(request).await,
            Self::Grpc(transport) => transport.send(request).await,
        }
    }
}

/// The latest failure, until an export succeeds.
#[derive(Debug)]
struct Problem {
    cause: Cause,
    remedy: String,
}

/// Sends batches to the collector, and logs when exports start or stop failing.
#[derive(Debug)]
pub(super) struct OtlpExporter {
    config: OtlpConfig,
    template: RequestTemplate,
    transport: Transport,
    /// The other OTLP protocol at the same address. It is created for the first diagnosis.
    other_transport: OnceLock<Option<Transport>>,
    problem: Mutex<Option<Problem>>,
    has_logged_warning: AtomicBool,
    last_test: tokio::sync::Mutex<Option<Instant>>,
}

impl OtlpExporter {
    /// Call it within the runtime that drives the connections.
    pub(super) fn new(config: &OtlpConfig, resource: &Resource) -> Result<Self, BoxError> {
        Ok(Self {
            config: config.clone(),
            template: RequestTemplate::new(resource),
            transport: Transport::new(config)?,
            other_transport: OnceLock::new(),
            problem: Mutex::default(),
            has_logged_warning: false.into(),
            last_test: tokio::sync::Mutex::default(),
        })
    }

    /// Exports `count` encoded spans, with retries. Returns the number of spans that were lost.
    pub(super) async fn send(&self, spans: &[u8], count: u64, buffer: &mut BytesMut) -> u64 {
        let request = self.template.build(spans, buffer);
        match self.send_with_retries(request).await {
            Ok(confirmation) => self.note_confirmation(confirmation, count),
            Err(failure) => {
                self.note_failure(self.diagnose(failure).await);
                count
            }
        }
    }

    async fn send_with_retries(&self, request: Bytes) -> Outcome {
        let limit = self.config.timeout;
        let deadline = Instant::now() + limit;
        let mut retries = 0;
        loop {
            let failure = match timeout_at(deadline, self.transport.send(request.clone())).await {
                Ok(Ok(confirmation)) => return Ok(confirmation),
                Ok(Err(failure)) => failure,
                Err(_elapsed) => return Err(Failure::permanent(Cause::Timeout(limit))),
            };
            let Retry::After(requested) = failure.retry else { return Err(failure) };
            let backoff =
                FIRST_BACKOFF * 2_u32.pow(retries) + FIRST_BACKOFF.mul_f64(rand::random());
            let delay = backoff.max(requested);
            if retries == MAX_RETRIES || delay >= deadline.duration_since(Instant::now()) {
                return Err(failure);
            }
            retries += 1;
            tokio::time::sleep(delay).await;
        }
    }

    /// Sends a request without spans, and updates the problem with its outcome.
    async fn test(&self) {
        let mut last_test = self.last_test.lock().await;
        if last_test.is_some_and(|time| time.elapsed() < TEST_INTERVAL) {
            return;
        }
        let limit = TEST_TIMEOUT.min(self.config.timeout);
        match timeout(limit, self.transport.send(self.empty_request())).await {
            Ok(Ok(_)) => self.clear_problem_if(|cause| !cause.depends_on_spans()),
            Ok(Err(failure)) => self.note_failure(self.diagnose(failure).await),
            Err(_elapsed) => self.note_failure(Failure::permanent(Cause::Timeout(limit))),
        }
        *last_test = Some(Instant::now());
    }

    fn empty_request(&self) -> Bytes {
        self.template.build(&[], &mut BytesMut::new())
    }

    /// Finds out what a port serves that does not speak the configured protocol.
    async fn diagnose(&self, failure: Failure) -> Failure {
        if !failure.cause.suggests_other_protocol() {
            return failure;
        }
        let create = || Transport::new(&self.config.with_other_protocol()?).ok();
        let Some(other) = self.other_transport.get_or_init(create) else { return failure };
        match timeout(DIAGNOSIS_TIMEOUT, other.send(self.empty_request())).await {
            Ok(Ok(_)) => Failure::permanent(Cause::OtherProtocol),
            Ok(Err(html @ Failure { cause: Cause::Html, .. })) => html,
            Ok(Err(_)) | Err(_) => failure,
        }
    }

    /// Returns the number of the `count` spans that the collector has rejected.
    fn note_confirmation(&self, confirmation: ExportTracePartialSuccess, count: u64) -> u64 {
        let rejected = u64::try_from(confirmation.rejected_spans).unwrap_or_default().min(count);
        let message = confirmation.error_message;
        if rejected > 0 {
            self.note_failure(Failure { message, ..Failure::permanent(Cause::Rejected(rejected)) });
            return rejected;
        }
        self.clear_problem_if(|_| true);
        // A message without rejected spans is a warning, which the collector may send every time.
        if !message.is_empty() && !self.has_logged_warning.swap(true, Ordering::Relaxed) {
            let url = &self.config.endpoint;
            let collector_message = quote(&message);
            tracing::warn!(%url, collector_message, "trace collector sent a warning");
        }
        0
    }

    /// Logs the first failure, and each later one that needs another remedy.
    fn note_failure(&self, Failure { cause, message, .. }: Failure) {
        let remedy = cause.remedy(&self.config);
        let mut problem = self.problem.lock();
        if problem.as_ref().is_none_or(|known| known.remedy != remedy) {
            tracing::warn!(
                url = %self.config.endpoint,
                error = %cause,
                collector_message = (!message.is_empty()).then(|| quote(&message)),
                hint = remedy,
                "trace export failed; further failures are counted in telemetry_spans_dropped_total"
            );
        }
        *problem = Some(Problem { cause, remedy });
    }

    fn clear_problem_if(&self, is_solved: impl FnOnce(&Cause) -> bool) {
        let solved = self.problem.lock().take_if(|problem| is_solved(&problem.cause));
        if solved.is_some() {
            tracing::info!(url = %self.config.endpoint, "trace export recovered");
        }
    }
}

fn quote(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// The state of a process's OTLP exporter.
#[derive(Clone, Debug)]
pub struct ExportHealth {
    exporter: Arc<OtlpExporter>,
    runtime: Handle,
}

impl ExportHealth {
    pub(super) const fn new(exporter: Arc<OtlpExporter>, runtime: Handle) -> Self {
        Self { exporter, runtime }
    }

    /// Describes why the latest export or test failed, as `PROBLEM; REMEDY`. The remedy has no
    /// semicolon, and neither part has a credential.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let problem = self.exporter.problem.lock();
        let Problem { cause, remedy } = problem.as_ref()?;
        let url = &self.exporter.config.endpoint;
        Some(format!("cannot export spans to {url}: {cause}; {remedy}"))
    }

    /// Sends the collector a request without spans, so that [`Self::problem`] is current. It takes at
    /// most 4 seconds, and sends nothing if the previous test ended less than a second ago.
    #[expect(
        clippy::disallowed_methods,
        reason = "the exporter belongs to the process, not a node"
    )]
    pub async fn test(&self) {
        let exporter = Arc::clone(&self.exporter);
        // The task fails only if the exporter has stopped.
        let _ = self.runtime.spawn(async move { exporter.test().await }).await;
    }
}
