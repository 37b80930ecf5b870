//! Every protocol is observable alike: it has spans, metrics, alerts, panels and entries in the manual.
//!
//! A new protocol adds one row to `protocols`, and a function that sends its requests to `traffic`.

mod amqp_client;
mod kafka_client;
mod kafka_spans;
mod message_trace;
mod protocols;
mod services;
mod traced_brokers;
mod traffic;
mod warnings;

use std::collections::BTreeSet;
use std::path::Path;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use serde_json::Value;
use testkit::eventually;

use crate::node::ok;
use crate::otlp_sink::ExportedSpan;
use protocols::{ExpectedSpan, PROTOCOLS, Protocol};
use services::Services;

/// The series that `rules.yml` records for each protocol, and from which the alerts follow.
const RECORDED_SERIES: [&str; 3] = [
    "quartet:protocol_requests:rate5m",
    "quartet:protocol_failures:rate5m",
    "quartet:protocol_latency:p99_5m",
];

#[tokio::test(flavor = "multi_thread")]
async fn every_protocol_has_its_spans_and_metrics() {
    // By default, the delivery of a single message has no server span of its own; see `message_trace`.
    let services = Services::start(PROTOCOLS, "telemetry.messaging.correlation = 'link'").await;
    for protocol in PROTOCOLS {
        (protocol.traffic)(services.target(protocol)).await;
    }
    for protocol in PROTOCOLS {
        let node = services.target(protocol).node;
        let connections = format!("listener_connections{{listener={:?}}}", protocol.listener);
        eventually(&format!("{} has its metrics", protocol.name), async || {
            let text = ok(node.get("/metrics")).await.text().await.unwrap();
            let mut expected = protocol.metrics.iter().copied().chain([connections.as_str()]);
            match expected.find(|series| !text.lines().any(|line| line.starts_with(series))) {
                Some(missing) => Err(missing.to_owned()),
                None => Ok(()),
            }
        })
        .await;
    }

    let spans = services.stop().await;
    let faults: Vec<_> = PROTOCOLS.iter().flat_map(|row| span_faults(row, &spans)).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    let with_secret = spans.iter().find(|span| format!("{span:?}").contains(traffic::SECRET));
    assert!(with_secret.is_none(), "a span has a key or a value: {with_secret:?}");
}

/// Describes each way in which the spans of a protocol differ from its row.
fn span_faults(protocol: &Protocol, all_spans: &[ExportedSpan]) -> Vec<String> {
    let name = protocol.name;
    let is_own = |span: &&ExportedSpan| has_attribute(span, "quartet.protocol", name);
    let spans: Vec<_> = all_spans.iter().filter(is_own).collect();
    let mut faults = Vec::new();
    for span in &spans {
        let mut require = |holds: bool, fault: &str| {
            if !holds {
                faults.push(format!("{name}: `{}` {fault}", span.span.name));
            }
        };
        require(span.span.kind() == SpanKind::Server, "is not a server span");
        require(has_attribute(span, "client.address", "127.0.0.1"), "lacks client.address");
        require(span.attribute("client.port").is_some(), "lacks client.port");
        let has_error_type = span.attribute("error.type").is_some();
        require(has_error_type == has_failed(span), "has a status that contradicts error.type");
        if let Some((key, value)) = protocol.idle_attribute {
            require(!has_attribute(span, key, value), "belongs to an idle request");
        }
    }
    for expected in protocol.spans {
        if !spans.iter().any(|span| matches(span, expected)) {
            faults.push(format!("{name}: no span matches {expected:?}"));
        }
    }
    faults
}

fn matches(span: &ExportedSpan, expected: &ExpectedSpan) -> bool {
    span.span.name == expected.name
        && span.attribute("error.type").as_deref() == expected.error_type
        && expected.attributes.iter().all(|(key, value)| has_attribute(span, key, value))
}

fn has_attribute(span: &ExportedSpan, key: &str, value: &str) -> bool {
    span.attribute(key).is_some_and(|actual| actual == value)
}

fn has_failed(span: &ExportedSpan) -> bool {
    span.span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error)
}

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn every_protocol_has_rules_and_tested_alerts() {
    let rules = read("deploy/prometheus/rules.yml");
    let rule_tests = read("deploy/prometheus/rules.test.yml");
    for Protocol { name, .. } in PROTOCOLS {
        for series in RECORDED_SERIES {
            let rule = format!("- record: {series}\n        labels: {{ protocol: {name} }}\n");
            assert!(rules.contains(&rule), "rules.yml does not record {series} for {name}");
        }
        // These are the labels of `QuartetProtocolErrors` and of `QuartetProtocolSlow`.
        for severity in ["page", "ticket"] {
            let alert = format!("exp_labels: {{ severity: {severity}, protocol: {name} }}");
            assert!(rule_tests.contains(&alert), "rules.test.yml lacks `{alert}`");
        }
    }
}

#[test]
fn every_protocol_has_panels_for_its_metrics() {
    let dashboard: Value =
        serde_json::from_str(&read("deploy/grafana/dashboards/quartet.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for Protocol { title, metrics, .. } in PROTOCOLS {
        let is_row = |panel: &Value| panel["type"] == "row";
        let start = panels.iter().position(|panel| is_row(panel) && panel["title"] == *title);
        let start = start.unwrap_or_else(|| panic!("the dashboard has no row `{title}`"));
        let row = panels[start + 1..].iter().take_while(|panel| !is_row(panel));
        let queries: String = row.map(|panel| panel["targets"].to_string()).collect();
        for series in *metrics {
            let metric = series.split(['{', ' ']).next().unwrap();
            assert!(queries.contains(metric), "the row `{title}` has no panel for {metric}");
        }
    }
}

#[test]
fn every_protocol_is_in_manual() {
    let troubleshooting = read("docs/operations/troubleshooting.md");
    for Protocol { name, title, .. } in PROTOCOLS {
        let is_entry = |line: &str| line.starts_with("##") && line.contains(title);
        assert!(troubleshooting.lines().any(is_entry), "troubleshooting.md lacks {title}");
        for page in ["docs/reference/alerts.md", "docs/reference/spans.md"] {
            assert!(read(page).contains(&format!("| `{name}` |")), "{page} lacks {name}");
        }
    }
}

/// A protocol with a listener has a settings section with `listen`, so this notices a missing row.
#[test]
fn every_protocol_listener_has_row() {
    let mut configured = BTreeSet::new();
    for service in ["broker", "coordinator", "gateway", "replica"] {
        let mut section = None;
        for line in read(&format!("deploy/config/{service}.toml")).lines() {
            let line = line.trim_start_matches('#');
            if line.starts_with('[') {
                section = Some(line.trim_matches(['[', ']']).to_owned());
            } else if let Some(section) = &section
                && let Some((key, _default)) = line.split_once(" = ")
                && key.ends_with("listen")
                && !key.starts_with(' ')
            {
                configured.insert(format!("{section}.{key}"));
            }
        }
    }
    let listeners = PROTOCOLS.iter().map(|protocol| protocol.listener.to_owned());
    let described: BTreeSet<_> = listeners.filter(|listener| listener != "listen").collect();
    assert_eq!(described, configured);
}
