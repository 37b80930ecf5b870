//! Tests of the `OTEL_*` variables. Variable names are written without that prefix.

use std::time::Duration;

use super::*;

const ENDPOINT: &str = "EXPORTER_OTLP_ENDPOINT";
const TRACES_ENDPOINT: &str = "EXPORTER_OTLP_TRACES_ENDPOINT";
const GRPC: (&str, &str) = ("EXPORTER_OTLP_PROTOCOL", "gRPC");

/// The plan of a broker whose settings name `endpoint`.
pub(crate) fn plan(endpoint: &str, variables: &[(&str, &str)]) -> Result<Plan, InitError> {
    let settings = Settings {
        service: "broker".into(),
        node: "broker-1".into(),
        version: "0".into(),
        otlp_endpoint: endpoint.into(),
        sample_ratio: 0.5,
        log_level: "info".into(),
        log_json: false,
    };
    let lookup = |name: &str| {
        let found = variables.iter().find(|(key, _)| name.strip_prefix("OTEL_") == Some(*key));
        found.map(|(_, value)| (*value).to_owned())
    };
    Plan::new(&settings, &lookup)
}

fn with(variables: &[(&str, &str)]) -> Plan {
    plan("http://a:4318", variables).unwrap()
}

fn otlp(variables: &[(&str, &str)]) -> OtlpConfig {
    let Exporters::On { otlp: Some(otlp), .. } = with(variables).exporters else { panic!() };
    *otlp
}

#[track_caller]
fn assert_exports(endpoint: &str, variables: &[(&str, &str)], expected: &str) {
    let summary = plan(endpoint, variables).unwrap().to_string();
    assert!(summary.starts_with(&format!("tracing: {expected} (")), "{summary}");
}

#[test]
fn exporter_list_selects_exporters() {
    let http = "OTLP http/protobuf -> http://localhost:4318/v1/traces";
    assert_exports("", &[], "off");
    assert_exports("", &[(ENDPOINT, " "), GRPC], "off");
    assert_exports("", &[("TRACES_EXPORTER", "zipkin")], "off");
    assert_exports("http://a", &[("SDK_DISABLED", "TRUE")], "off");
    assert_exports("http://a", &[("TRACES_EXPORTER", "None")], "off");
    assert_exports("http://a", &[("TRACES_EXPORTER", "console")], "console");
    assert_exports("", &[("TRACES_EXPORTER", "OTLP"), ("SDK_DISABLED", "1")], http);
    assert_exports("", &[("TRACES_EXPORTER", "console, otlp")], &format!("{http} and console"));
}

#[test]
fn general_http_endpoint_is_base_and_traces_endpoint_is_verbatim() {
    for (setting, variables, url) in [
        ("http://a:4318/", &[][..], "http://a:4318/v1/traces"),
        ("http://a:4318/v1/traces", &[], "http://a:4318/v1/traces"),
        ("http://a", &[(ENDPOINT, "HTTPS://b/otlp/?k=v")], "https://b/otlp/v1/traces?***"),
        ("http://a", &[(ENDPOINT, "http://b"), (TRACES_ENDPOINT, "http://c/x/")], "http://c/x/"),
    ] {
        assert_exports(setting, variables, &format!("OTLP http/protobuf -> {url}"));
    }
}

#[test]
fn grpc_target_without_scheme_uses_tls_unless_insecure() {
    let insecure = ("EXPORTER_OTLP_INSECURE", "True");
    for (setting, variables, url) in [
        ("", &[GRPC, ("TRACES_EXPORTER", "otlp")][..], "http://localhost:4317"),
        ("a:4317", &[GRPC], "https://a:4317"),
        ("dns:///a:4317", &[GRPC, insecure], "http://a:4317"),
        ("[::1]:4317", &[GRPC, insecure], "http://[::1]:4317"),
        ("a:4317", &[GRPC, insecure, ("EXPORTER_OTLP_TRACES_INSECURE", "false")], "https://a:4317"),
        ("https://a:4317/v1/traces", &[GRPC, insecure], "https://a:4317"),
        ("unix:///run/otlp", &[GRPC], "unix:///run/otlp"),
    ] {
        assert_exports(setting, variables, &format!("OTLP grpc -> {url}"));
    }
}

#[test]
fn unusable_endpoint_is_error() {
    assert!(matches!(plan("localhost:4318", &[]), Err(InitError::Endpoint { .. })));
    assert!(matches!(plan("ftp://a", &[GRPC]), Err(InitError::Endpoint { .. })));
    assert!(matches!(plan("http://a:99999", &[]), Err(InitError::Exporter { .. })));
}

#[test]
fn secrets_appear_in_no_summary_warning_or_error() {
    let headers = ("EXPORTER_OTLP_HEADERS", "key=hunter2,Authorization: hunter2");
    for endpoint in [
        "https://user:hunter2@a/?key=hunter2",
        "user:hunter2@a:4318",
        "http://user:hunter2?x@a",
        "http://user:hunter2/x@a",
    ] {
        for variables in [&[headers][..], &[headers, GRPC]] {
            let text = match plan(endpoint, variables) {
                Ok(plan) => format!("{plan} {plan:?}"),
                Err(error) => format!("{error} {error:?}"),
            };
            assert!(text.contains("***") && !text.contains("hunter2"), "{text}");
        }
    }
}

#[test]
fn traces_option_overrides_general_option_unless_empty_or_invalid() {
    let config = otlp(&[
        ("EXPORTER_OTLP_HEADERS", "a = b%2C%20c== ,"),
        ("EXPORTER_OTLP_TRACES_HEADERS", ""),
        ("EXPORTER_OTLP_TIMEOUT", "250"),
        ("EXPORTER_OTLP_TRACES_TIMEOUT", "-1"),
        ("EXPORTER_OTLP_COMPRESSION", "none"),
        ("EXPORTER_OTLP_TRACES_COMPRESSION", "GZIP"),
    ]);
    assert_eq!(config.headers["a"], "b, c==");
    assert_eq!((config.timeout, config.gzip), (Duration::from_millis(250), true));
}

#[test]
fn zero_timeout_means_no_limit() {
    let unlimited = ("EXPORTER_OTLP_TIMEOUT", "0");
    assert_eq!(otlp(&[unlimited]).timeout, Duration::from_secs(30));
    assert!(otlp(&[unlimited, ("BSP_EXPORT_TIMEOUT", "0")]).timeout.as_secs() > 1_000_000);
}

#[test]
fn batch_fits_into_queue_and_queue_into_memory() {
    let small = otlp(&[("BSP_MAX_QUEUE_SIZE", "2048"), ("BSP_SCHEDULE_DELAY", "0")]).batching;
    let delay = Duration::from_millis(1);
    assert_eq!(small, Batching { queue_spans: 2048, batch_spans: 512, delay });
    let huge = [("BSP_MAX_QUEUE_SIZE", "2147483647"), ("BSP_MAX_EXPORT_BATCH_SIZE", "2147483647")];
    let Batching { queue_spans, batch_spans, .. } = otlp(&huge).batching;
    assert_eq!([queue_spans, batch_spans], [otlp::MAX_QUEUE_SPANS; 2]);
}

#[test]
fn invalid_value_is_reported_and_ignored() {
    let without_warnings = |plan: Plan| {
        let resource = Resource::builder_empty().build();
        format!("{:?}", Plan { warnings: Vec::new(), resource, ..plan })
    };
    assert!(with(&[]).warnings.is_empty());
    for (name, value) in [
        ("SDK_DISABLED", "yes"),
        ("TRACES_EXPORTER", "zipkin"),
        ("TRACES_SAMPLER", "jaeger_remote"),
        ("TRACES_SAMPLER_ARG", "1.5"),
        ("TRACES_SAMPLER_ARG", "0.1"),
        ("PROPAGATORS", "b3"),
        ("LOG_LEVEL", "loud"),
        ("EXPORTER_OTLP_PROTOCOL", "thrift"),
        ("EXPORTER_OTLP_COMPRESSION", "zstd"),
        ("EXPORTER_OTLP_TIMEOUT", "10s"),
        ("EXPORTER_OTLP_HEADERS", "a=line%0Abreak"),
        ("BSP_MAX_QUEUE_SIZE", "0"),
        ("BSP_MAX_EXPORT_BATCH_SIZE", "0"),
        ("BSP_SCHEDULE_DELAY", "-5"),
        ("ATTRIBUTE_COUNT_LIMIT", "many"),
        ("ATTRIBUTE_VALUE_LENGTH_LIMIT", "-1"),
        ("METRICS_EXEMPLAR_FILTER", "some"),
        ("METRICS_EXPORTER", "otlp"),
        ("LOGS_EXPORTER", "otlp"),
        ("CONFIG_FILE", "otel.yaml"),
    ] {
        let plan = with(&[(name, value)]);
        let [warning] = plan.warnings.as_slice() else { panic!("{name}: {:?}", plan.warnings) };
        assert!(warning.starts_with(&format!("OTEL_{name}: ")), "{warning}");
        assert_eq!(without_warnings(plan), without_warnings(with(&[])), "{name}");
    }
}

#[test]
fn sampler_and_propagator_variables_override_defaults() {
    assert_eq!(with(&[]).sampler, Sampler { parent_based: true, ratio: 0.5 });
    let by_id = ("TRACES_SAMPLER", "TraceIdRatio");
    assert_eq!(with(&[by_id]).sampler, Sampler { parent_based: false, ratio: 1.0 });
    let sampler = with(&[by_id, ("TRACES_SAMPLER_ARG", "0.1")]).sampler;
    assert_eq!(sampler, Sampler { parent_based: false, ratio: 0.1 });
    let propagators = |list| with(&[("PROPAGATORS", list)]).propagators;
    assert_eq!(propagators("none"), Propagators { trace_context: false, baggage: false });
    assert_eq!(propagators("b3, Baggage"), Propagators { trace_context: false, baggage: true });
    assert_eq!(with(&[("METRICS_EXEMPLAR_FILTER", "always_off")]).exemplars, Exemplars::None);
}

#[test]
fn specific_limit_overrides_general_limit() {
    let plan = with(&[
        ("ATTRIBUTE_COUNT_LIMIT", "5"),
        ("EVENT_ATTRIBUTE_COUNT_LIMIT", "0"),
        ("ATTRIBUTE_VALUE_LENGTH_LIMIT", "10"),
        ("SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT", "64"),
    ]);
    let limits = plan.span_limits;
    assert_eq!((limits.max_attributes_per_span, limits.max_attributes_per_event), (5, 0));
    assert_eq!((limits.max_events_per_span, plan.max_value_chars), (128, Some(64)));
}

fn resource_attribute(plan: &Plan, key: &'static str) -> String {
    plan.resource.get(&key.into()).map(|value| value.to_string()).unwrap_or_default()
}

#[test]
fn resource_attributes_override_defaults_and_service_name_overrides_both() {
    let list = ("RESOURCE_ATTRIBUTES", "service.name=a, service.namespace = b%2C%20%C3%A9,");
    let plan = with(&[list]);
    let keys = ["service.name", "service.namespace", "service.instance.id", "telemetry.sdk.name"];
    let values = keys.map(|key| resource_attribute(&plan, key));
    assert_eq!(values, ["a", "b, é", "broker-1", "opentelemetry"]);
    assert_eq!(resource_attribute(&with(&[list, ("SERVICE_NAME", "c")]), "service.name"), "c");
}

#[test]
fn invalid_resource_attribute_discards_whole_variable() {
    for invalid in ["team", "=a", "team=%zz", "team=%ff"] {
        let plan = with(&[("RESOURCE_ATTRIBUTES", &format!("service.name=a,{invalid}"))]);
        assert_eq!(resource_attribute(&plan, "service.name"), "quartet-broker");
        assert!(plan.warnings[0].contains("entry 2"), "{:?}", plan.warnings);
    }
}
