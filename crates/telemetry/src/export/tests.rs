//! Exports to a collector on a loopback port, over each transport.

use std::io::Write as _;
use std::sync::Arc;

use opentelemetry::KeyValue;
use opentelemetry::trace::{Span as _, Tracer as _, TracerProvider as _};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tempfile::NamedTempFile;

use super::collector::{Collector, Reply};
use super::failure::Cause;
use super::*;
use crate::metrics::Registry;
use crate::settings::MAX_QUEUE_BYTES;
use crate::settings::tests::plan;

const PROTOCOL: &str = "EXPORTER_OTLP_PROTOCOL";
const CERTIFICATE: &str = "EXPORTER_OTLP_CERTIFICATE";
const CLIENT_CERTIFICATE: &str = "EXPORTER_OTLP_CLIENT_CERTIFICATE";
const CLIENT_KEY: &str = "EXPORTER_OTLP_CLIENT_KEY";
const TRANSPORTS: [(&str, &str); 2] = [(PROTOCOL, "http/protobuf"), (PROTOCOL, "grpc")];
const NO_SCHEDULE: (&str, &str) = ("BSP_SCHEDULE_DELAY", "600000");
const MIB: usize = 1024 * 1024;

/// A tracer provider with its counters.
struct Pipeline {
    provider: SdkTracerProvider,
    counters: SpanCounters,
    health: ExportHealth,
}

impl Pipeline {
    fn new(endpoint: &str, variables: &[(&str, &str)]) -> Result<Self, InitError> {
        let counters = SpanCounters::new(&Registry::default());
        let export = Export::start(&plan(endpoint, variables)?, counters)?.unwrap();
        let health = export.health().unwrap();
        Ok(Self { provider: export.provider, counters: export.counters, health })
    }

    /// Tests the exporter and returns its problem.
    fn test(&self) -> Option<String> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(self.health.test());
        self.health.problem()
    }

    fn record(&self, count: usize, text: &str) {
        for _ in 0..count {
            let mut span = self.provider.tracer("test").start("work");
            span.set_attribute(KeyValue::new("text", text.to_owned()));
        }
    }

    /// Sends the queued spans, and returns how many were exported and how many failed.
    fn finish(self) -> (u64, u64) {
        self.provider.shutdown_with_timeout(Duration::from_secs(60)).unwrap();
        (self.counters.exported.get(), self.counters.export_failed.get())
    }
}

fn export_one(endpoint: &str, variables: &[(&str, &str)]) -> (u64, u64) {
    let pipeline = Pipeline::new(endpoint, variables).unwrap();
    pipeline.record(1, "a");
    pipeline.finish()
}

#[test]
fn each_protocol_delivers_spans_with_headers_resource_and_compression() {
    let grpc_path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
    for (protocol, target, content_type, encoding) in [
        ("http/protobuf", "/v1/traces", "application/x-protobuf", "content-encoding"),
        ("http/json", "/v1/traces", "application/json", "content-encoding"),
        ("grpc", grpc_path, "application/grpc", "grpc-encoding"),
    ] {
        let collector = Collector::start(&[Reply::Accept], None);
        let variables = [
            (PROTOCOL, protocol),
            ("EXPORTER_OTLP_HEADERS", "Api-Key=a%2520b"),
            ("EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("SERVICE_NAME", "shop"),
        ];
        assert_eq!(export_one(&collector.url, &variables), (1, 0), "{protocol}");
        let export = &collector.exports()[0];
        let headers = ["content-type", "api-key", encoding].map(|name| &export.headers[name]);
        assert_eq!(headers, [content_type, "a%20b", "gzip"]);
        assert_eq!((export.target.as_str(), export.spans()[0].name.as_str()), (target, "work"));
        assert!(format!("{:?}", export.message.resource_spans[0].resource).contains("shop"));
    }
}

#[test]
fn credentials_and_query_of_http_endpoint_reach_collector() {
    let collector = Collector::start(&[Reply::Accept], None);
    export_one(&format!("{}?key=1", collector.url.replace("://", "://a:b@")), &[]);
    let export = &collector.exports()[0];
    assert_eq!(export.target, "/v1/traces?key=1");
    assert_eq!(export.headers["authorization"], "Basic YTpi");
}

#[test]
fn transient_failure_is_retried_and_permanent_failure_is_not() {
    for transport in TRANSPORTS {
        let collector = Collector::start(&[Reply::Unavailable, Reply::Accept], None);
        assert_eq!(export_one(&collector.url, &[transport]), (1, 0));
        assert_eq!(collector.exports().len(), 2);
        let collector = Collector::start(&[Reply::Reject, Reply::Accept], None);
        assert_eq!(export_one(&collector.url, &[transport]), (0, 1));
        assert_eq!(collector.exports().len(), 1);
    }
}

#[test]
fn export_to_hanging_collector_times_out() {
    for transport in TRANSPORTS {
        let collector = Collector::start(&[Reply::Hang], None);
        for timeout in ["EXPORTER_OTLP_TIMEOUT", "BSP_EXPORT_TIMEOUT"] {
            assert_eq!(export_one(&collector.url, &[transport, (timeout, "20")]), (0, 1));
        }
    }
}

#[test]
fn hanging_collector_blocks_no_span_or_shutdown_and_queue_stays_bounded() {
    let limits = [(1, 100, 4 + 1), (MIB, 40, MAX_QUEUE_BYTES / MIB - 1)];
    for (transport, (size, count, capacity)) in
        TRANSPORTS.into_iter().flat_map(|transport| limits.map(|limit| (transport, limit)))
    {
        let collector = Collector::start(&[Reply::Hang], None);
        let variables = [
            transport,
            ("EXPORTER_OTLP_TIMEOUT", "0"),
            ("BSP_EXPORT_TIMEOUT", "0"),
            ("BSP_MAX_EXPORT_BATCH_SIZE", "1"),
            ("BSP_MAX_QUEUE_SIZE", if size == 1 { "4" } else { "1000" }),
        ];
        let pipeline = Pipeline::new(&collector.url, &variables).unwrap();
        pipeline.record(count, &"x".repeat(size));
        // The count limit admits one more span once the exporter has taken the first.
        let admitted = count - usize::try_from(pipeline.counters.queue_full.get()).unwrap();
        assert!((capacity - 1..=capacity).contains(&admitted), "{transport:?}: {admitted}");
        let result = pipeline.provider.shutdown_with_timeout(Duration::from_millis(20));
        assert!(matches!(result, Err(OTelSdkError::InternalFailure(_))), "{result:?}");
    }
}

#[test]
fn large_batch_is_split_and_its_capacity_is_released() {
    let collector = Collector::start(&[Reply::Accept], None);
    let pipeline = Pipeline::new(&collector.url, &[NO_SCHEDULE]).unwrap();
    for _ in 0..9 {
        pipeline.record(4, &"x".repeat(MIB));
        pipeline.provider.force_flush().unwrap();
    }
    assert_eq!(pipeline.finish(), (36, 0));
    assert!(collector.exports().iter().all(|export| export.spans().len() == 2));
}

#[test]
fn limits_apply_to_spans_and_their_events() {
    let collector = Collector::start(&[Reply::Accept], None);
    let limits = [("ATTRIBUTE_VALUE_LENGTH_LIMIT", "2"), ("ATTRIBUTE_COUNT_LIMIT", "1")];
    let pipeline = Pipeline::new(&collector.url, &limits).unwrap();
    let attributes = vec![KeyValue::new("a", "äöü"), KeyValue::new("b", 1)];
    let mut span = pipeline.provider.tracer("test").start("work");
    span.set_attributes(attributes.clone());
    span.add_event("log line", attributes);
    span.end();
    pipeline.finish();
    let exports = collector.exports();
    let span = &exports[0].spans()[0];
    for attributes in [&span.attributes, &span.events[0].attributes] {
        let values: Vec<_> =
            attributes.iter().map(|attribute| attribute.value.clone().unwrap().value).collect();
        assert_eq!(values, [Some(Value::StringValue("äö".into()))]);
    }
}

#[test]
fn response_of_other_server_loses_spans_and_problem_names_port() {
    let [http, grpc] = TRANSPORTS;
    for (reply, transport, expected) in [
        (Reply::WebPage, http, "serves a web page"),
        (Reply::WebPage, (PROTOCOL, "http/json"), "serves a web page"),
        (Reply::WebPage, grpc, "serves a web page"),
        (Reply::Redirect, http, "redirects the request"),
        (Reply::Redirect, grpc, "does not serve OTLP/gRPC"),
        (Reply::OnlyGrpc, http, "is for OTLP/gRPC"),
        (Reply::OnlyHttp, grpc, "is for OTLP/HTTP"),
    ] {
        let collector = Collector::start(&[reply], None);
        let pipeline = Pipeline::new(&collector.url, &[transport]).unwrap();
        let health = pipeline.health.clone();
        pipeline.record(3, "a");
        assert_eq!(pipeline.finish(), (0, 3), "{expected}");
        let (_, port) = collector.url.rsplit_once(':').unwrap();
        let problem = health.problem().unwrap();
        assert!(problem.contains(&format!("; Port {port} {expected}")), "{problem}");
    }
}

#[test]
fn rejected_spans_count_as_lost_and_empty_test_does_not_hide_them() {
    for transport in TRANSPORTS {
        let replies =
            [Reply::RejectSpans(2), Reply::Accept, Reply::RejectSpans(100), Reply::RejectSpans(0)];
        let collector = Collector::start(&replies, None);
        let pipeline = Pipeline::new(&collector.url, &[transport, NO_SCHEDULE]).unwrap();
        let export_five = || {
            pipeline.record(5, "a");
            pipeline.provider.force_flush().unwrap();
            (pipeline.counters.exported.get(), pipeline.counters.export_failed.get())
        };
        assert_eq!(export_five(), (3, 2));
        assert!(pipeline.test().unwrap().contains("rejected 2 of the spans"));
        assert_eq!(export_five(), (3, 7));
        assert_eq!(export_five(), (8, 7));
        assert_eq!(pipeline.health.problem(), None);
    }
}

#[test]
fn test_finds_and_clears_problem_without_any_span() {
    for transport in TRANSPORTS {
        let collector = Collector::start(&[Reply::Unavailable], None);
        let pipeline = Pipeline::new(&collector.url, &[transport]).unwrap();
        assert_eq!(pipeline.health.problem(), None);
        assert!(pipeline.test().unwrap().contains("Check the load"));
        assert!(collector.exports()[0].spans().is_empty());
        assert_eq!(pipeline.finish(), (0, 0));
    }
    let collector = Collector::start(&[Reply::WebPage, Reply::Accept], None);
    let pipeline = Pipeline::new(&collector.url, &[]).unwrap();
    pipeline.record(1, "a");
    pipeline.provider.force_flush().unwrap();
    assert!(pipeline.health.problem().is_some());
    assert_eq!(pipeline.test(), None);
}

#[test]
fn remedy_for_unreachable_collector_names_likely_mistake() {
    for (endpoint, variables, expected) in [
        ("http://a:4317", &[][..], "Port 4317 is for OTLP/gRPC"),
        ("http://a:4318", &[(PROTOCOL, "grpc")], "port, usually 4317"),
        ("http://a:16686", &[], "Port 16686 is the Jaeger UI"),
        ("", &[("EXPORTER_OTLP_TRACES_ENDPOINT", "http://a:4318")], "/v1/traces"),
        ("a:4317", &[(PROTOCOL, "grpc")], "http:// for plaintext"),
        ("http://a:4319", &[], "is running on port 4319"),
    ] {
        let exporters = plan(endpoint, variables).unwrap().exporters;
        let Exporters::On { otlp: Some(config), .. } = exporters else { panic!() };
        let remedy = Cause::Unreachable(String::new()).remedy(&config);
        assert!(remedy.contains(expected) && !remedy.contains(';'), "{remedy}");
    }
}

/// A certificate and its key, in memory and in files.
struct Credentials {
    params: CertificateParams,
    certificate: rcgen::Certificate,
    key: KeyPair,
    files: [NamedTempFile; 2],
}

impl Credentials {
    /// A certificate for `host` from `issuer`, or else a self-signed CA certificate.
    fn new(host: &str, issuer: Option<&Self>) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        let certificate = if let Some(issuer) = issuer {
            params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)).unwrap()
        } else {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.self_signed(&key).unwrap()
        };
        let files = [certificate.pem(), key.serialize_pem()].map(|pem| {
            let mut file = NamedTempFile::new().unwrap();
            file.write_all(pem.as_bytes()).unwrap();
            file
        });
        Self { params, certificate, key, files }
    }

    fn certificate_path(&self) -> &str {
        self.files[0].path().to_str().unwrap()
    }

    fn key_path(&self) -> &str {
        self.files[1].path().to_str().unwrap()
    }

    /// A collector with this certificate. With `client_ca`, it requires a client certificate.
    fn serve(&self, client_ca: Option<&Self>) -> Collector {
        let provider = Arc::new(tls_provider::ring());
        let clients = client_ca.map_or_else(WebPkiClientVerifier::no_client_auth, |ca| {
            let mut roots = RootCertStore::empty();
            roots.add(ca.certificate.der().clone()).unwrap();
            let provider = Arc::clone(&provider);
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build().unwrap()
        });
        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![self.certificate.der().clone()], key)
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Collector::start(&[Reply::Accept], Some(config))
    }
}

#[test]
fn mutual_tls_delivers_spans() {
    let ca = Credentials::new("ca", None);
    let client = Credentials::new("broker", Some(&ca));
    let collector = Credentials::new("127.0.0.1", Some(&ca)).serve(Some(&ca));
    for transport in TRANSPORTS {
        let variables = [
            transport,
            (CERTIFICATE, ca.certificate_path()),
            (CLIENT_CERTIFICATE, client.certificate_path()),
            (CLIENT_KEY, client.key_path()),
        ];
        assert_eq!(export_one(&collector.url, &variables), (1, 0), "{transport:?}");
    }
}

#[test]
fn self_signed_certificate_is_accepted_only_if_trusted_and_issued_for_host() {
    let [own, other, misnamed] =
        ["127.0.0.1", "127.0.0.1", "other"].map(|host| Credentials::new(host, None));
    std::thread::scope(|scope| {
        for transport in TRANSPORTS {
            for (server, trusted, expected) in [
                (&own, own.certificate_path(), (1, 0)),
                (&own, other.certificate_path(), (0, 1)),
                (&own, "", (0, 1)),
                (&misnamed, misnamed.certificate_path(), (0, 1)),
            ] {
                scope.spawn(move || {
                    let collector = server.serve(None);
                    let variables = [transport, (CERTIFICATE, trusted)];
                    assert_eq!(export_one(&collector.url, &variables), expected, "{variables:?}");
                });
            }
        }
    });
}

#[test]
fn unusable_tls_file_fails_startup_and_is_named() {
    let [own, other] = ["a", "b"].map(|host| Credentials::new(host, None));
    let certificate = (CLIENT_CERTIFICATE, own.certificate_path());
    let content = own.key.serialize_pem();
    for (variables, expected) in [
        (&[(CERTIFICATE, "missing.pem")][..], "OTLP_CERTIFICATE: cannot use `missing.pem`"),
        (&[(CERTIFICATE, own.key_path())], "holds no certificate"),
        (&[certificate], "without OTEL_EXPORTER_OTLP_CLIENT_KEY"),
        (&[certificate, (CLIENT_KEY, other.key_path())], "does not match"),
        (&[certificate, (CLIENT_KEY, content.as_str())], "must be the path of a file"),
    ] {
        let Err(InitError::Exporter { source, .. }) = Pipeline::new("https://a", variables) else {
            panic!("accepted {variables:?}");
        };
        assert!(source.to_string().contains(expected), "{source}");
    }
}
