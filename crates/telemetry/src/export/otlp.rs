//! The OTLP exporter over gRPC or HTTP, with a deadline for each export.
//!
//! `opentelemetry-otlp` encodes and compresses a batch, and retries transient failures with exponential
//! backoff. This module supplies its connections, because the library reads no certificate variables.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry_otlp::{
    Compression, Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _,
    WithTonicConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::runtime::{Builder, Handle, Runtime};
use tonic::metadata::MetadataMap;
use tonic::transport::Endpoint;

use super::BoxError;
use super::http_client::OtlpHttpClient;
use super::tls::TlsSettings;
use crate::settings::OtlpConfig;

/// An export on a gRPC connection that has been unresponsive for this long triggers a ping. Without it,
/// a connection to a vanished host would be reused until TCP gives up.
const GRPC_PING_INTERVAL: Duration = Duration::from_secs(30);

/// Sends batches to the collector and logs when exports start or stop failing.
#[derive(Debug)]
pub(super) struct OtlpExporter {
    inner: SpanExporter,
    /// The client of an OTLP/HTTP exporter, which knows the cause of a network error.
    http: Option<Arc<OtlpHttpClient>>,
    config: OtlpConfig,
    failing: AtomicBool,
    runtime: IoRuntime,
}

impl OtlpExporter {
    pub(super) fn new(config: &OtlpConfig) -> Result<Self, BoxError> {
        let runtime = IoRuntime::new()?;
        let handle = runtime.handle.clone();
        let _context = handle.enter();
        let tls = config.endpoint.is_tls().then(|| TlsSettings::load(&config.tls)).transpose()?;
        let (inner, http) = if config.protocol == Protocol::Grpc {
            (grpc_exporter(config, tls)?, None)
        } else {
            let client = Arc::new(OtlpHttpClient::new(config, tls)?);
            (http_exporter(config, Arc::clone(&client))?, Some(client))
        };
        Ok(Self { inner, http, config: config.clone(), failing: false.into(), runtime })
    }

    /// Exports one request, with retries. It blocks for at most the configured timeout.
    pub(super) fn send(&self, spans: Vec<SpanData>) -> OTelSdkResult {
        let timeout = self.config.timeout;
        let export = async { tokio::time::timeout(timeout, self.inner.export(spans)).await };
        let result = self.runtime.handle.block_on(export);
        let result = result.unwrap_or(Err(OTelSdkError::Timeout(timeout)));
        let url = &self.config.endpoint;
        let was_failing = self.failing.swap(result.is_err(), Ordering::Relaxed);
        let network_error = self.http.as_ref().and_then(|client| client.take_error());
        match &result {
            Ok(()) if was_failing => tracing::info!(%url, "trace export recovered"),
            Err(error) if !was_failing => tracing::warn!(
                %url,
                error = network_error.unwrap_or_else(|| error.to_string()),
                hint = hint(&self.config),
                "trace export failed; further failures are counted in telemetry_spans_dropped_total"
            ),
            _ => (),
        }
        result
    }

    pub(super) fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

fn http_exporter(
    config: &OtlpConfig,
    client: Arc<OtlpHttpClient>,
) -> Result<SpanExporter, BoxError> {
    let mut builder = SpanExporter::builder()
        .with_http()
        .with_shared_http_client(client)
        .with_protocol(config.protocol)
        // The library may log this URL. The client has the complete one.
        .with_endpoint(config.endpoint.address())
        .with_timeout(config.timeout);
    if config.gzip {
        builder = builder.with_compression(Compression::Gzip);
    }
    Ok(builder.build()?)
}

fn grpc_exporter(config: &OtlpConfig, tls: Option<TlsSettings>) -> Result<SpanExporter, BoxError> {
    let mut endpoint = Endpoint::from_shared(config.endpoint.address())?
        .connect_timeout(config.timeout)
        .http2_keep_alive_interval(GRPC_PING_INTERVAL)
        // Requests that timed out stay in this buffer until a pending connection attempt ends.
        .buffer_size(1);
    if let Some(tls) = tls {
        endpoint = tls.apply_to_grpc(endpoint, config.timeout)?;
    }
    let mut builder = SpanExporter::builder()
        .with_tonic()
        .with_channel(endpoint.connect_lazy())
        .with_metadata(MetadataMap::from_headers(config.headers.clone()))
        .with_timeout(config.timeout);
    if config.gzip {
        builder = builder.with_compression(Compression::Gzip);
    }
    Ok(builder.build()?)
}

/// The most likely remedy for a failed export.
pub(super) fn hint(config: &OtlpConfig) -> &'static str {
    let url = config.endpoint.url();
    match (config.protocol == Protocol::Grpc, url.port()) {
        (true, Some(4318)) => "4318 is the OTLP/HTTP port; use the OTLP/gRPC port, 4317",
        (false, Some(4317)) => {
            "4317 is the OTLP/gRPC port; use port 4318, or set the OTLP protocol to grpc"
        }
        (false, _) if !url.path().ends_with("/v1/traces") => {
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT is used verbatim and usually ends in /v1/traces"
        }
        _ if config.endpoint.is_tls() => {
            "check that an OTLP collector serves TLS at this address; use http:// for plaintext, \
             or OTEL_EXPORTER_OTLP_CERTIFICATE for a private CA"
        }
        _ => "check that an OTLP collector is running at this address",
    }
}

/// A runtime with one thread that drives the connections to the collector, also between exports. It is
/// separate from the service's runtime, which stops before the last spans are sent.
#[derive(Debug)]
struct IoRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl IoRuntime {
    fn new() -> std::io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("otlp-io").enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for IoRuntime {
    /// Does not wait for a DNS lookup, which cannot be cancelled and would delay shutdown.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
