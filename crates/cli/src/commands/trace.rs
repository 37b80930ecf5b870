//! `quartet trace`: prints a trace's Jaeger link, and its span tree if Jaeger is reachable.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use erased::SortErased as _;
use serde_json::{Value, json};
use telemetry::escape;
use telemetry::trace::STEP_DURATION;

use super::Session;
use crate::cluster::banner::JAEGER_UI;
use crate::output::{Output, say};

#[derive(Debug, clap::Args)]
pub(crate) struct TraceArgs {
    /// Trace ID: 32 hex digits, as in the x-trace-id response header.
    id: String,
    /// URL of the Jaeger UI.
    #[arg(long, env = "JAEGER_URL", default_value = JAEGER_UI, value_name = "URL")]
    jaeger: String,
}

pub(crate) async fn run(session: &Session, args: &TraceArgs) -> anyhow::Result<()> {
    let id = args.id.to_ascii_lowercase();
    if id.len() != 32 || !id.bytes().all(|c| c.is_ascii_hexdigit()) {
        bail!(
            "invalid trace ID `{}`: expected 32 hex digits, as in the x-trace-id header",
            args.id
        );
    }
    let jaeger = args.jaeger.trim_end_matches('/');
    let link = format!("{jaeger}/trace/{id}");
    let url = format!("{jaeger}/api/v3/traces/{id}");
    let reply = session.http.get(&url, Duration::from_secs(5)).await;
    let spans = match &reply {
        Ok(response) => spans(&serde_json::from_slice(&response.body)?),
        Err(_) => Vec::new(),
    };
    match session.output {
        Output::Json => session.output.json(&json!({
            "trace_id": id,
            "url": link,
            "spans": spans.iter().map(Span::json).collect::<Vec<_>>(),
        }))?,
        Output::Table if reply.is_ok() => say!("{link}\n\n{}", tree(&spans)),
        Output::Table => say!("{link}"),
    }
    match reply {
        Ok(_) => Ok(()),
        Err(error) if error.status.is_none() => {
            bail!("cannot reach Jaeger at {jaeger}; start it, or pass its URL with --jaeger")
        }
        Err(_) => bail!(
            "Jaeger at {jaeger} did not return this trace; services export spans every few \
             seconds, and only if OTEL_EXPORTER_OTLP_ENDPOINT or telemetry.otlp_endpoint is set. \
             An empty poll has no trace, and `quartet doctor` tests the exporters"
        ),
    }
}

#[derive(Debug)]
struct Span {
    id: String,
    parent: String,
    service: String,
    name: String,
    start_ns: u64,
    end_ns: u64,
    failed: bool,
    node: String,
    /// The problem code, or else the error type. A span with a 4xx response has a code but has not failed.
    code: Option<String>,
    /// The status message of a failed span.
    message: Option<String>,
    /// The follower that a `replicate` span waits for.
    follower: Option<String>,
    /// The members that had not acknowledged a write when it failed.
    missing: Vec<String>,
    /// The timed events of the compact level of detail, in the order of their start.
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Step {
    name: String,
    start_ns: u64,
    duration_ns: u64,
    /// The follower of a `replicate` step, or the leader of a `raft.forward` step.
    peer: Option<String>,
    /// The status message of a failed step.
    message: Option<String>,
}

impl Step {
    /// Returns `None` for an event without a duration, such as a log line.
    fn of(event: &Value) -> Option<Self> {
        let millis = attribute_value(event, STEP_DURATION)?["doubleValue"].as_f64()?;
        let peer = attribute(event, "quartet.follower");
        Some(Self {
            name: event["name"].as_str()?.to_owned(),
            start_ns: number(&event["timeUnixNano"]),
            duration_ns: (millis * 1e6).round() as u64,
            peer: peer.or_else(|| attribute(event, "quartet.leader")),
            message: attribute(event, "error.message"),
        })
    }

    fn json(&self) -> Value {
        json!({
            "name": self.name,
            "start_ns": self.start_ns,
            "duration_ns": self.duration_ns,
            "peer": self.peer,
            "error_message": self.message,
        })
    }

    fn line(&self, indent: &str, trace_start_ns: u64) -> String {
        let peer = self.peer.as_ref().map(|name| format!(" to {name}")).unwrap_or_default();
        let name = format!("{indent}  - {}{peer}", self.name);
        let start_ns = self.start_ns.saturating_sub(trace_start_ns);
        row(&name, "", start_ns, self.duration_ns) + failure_mark(self.message.is_some())
    }
}

impl Span {
    fn json(&self) -> Value {
        json!({
            "span_id": self.id,
            "parent_span_id": self.parent,
            "service": self.service,
            "name": self.name,
            "start_ns": self.start_ns,
            "duration_ns": self.end_ns.saturating_sub(self.start_ns),
            "error": self.failed,
            "node": self.node,
            "error_code": self.code,
            "error_message": self.message,
            "follower": self.follower,
            "missing": self.missing,
            "steps": self.steps.iter().map(Step::json).collect::<Vec<_>>(),
        })
    }

    /// The code and the status message, which usually starts with the code already.
    fn error(&self) -> Option<String> {
        match (&self.code, &self.message) {
            (Some(code), Some(message)) if !message.starts_with(code) => {
                Some(format!("{code}: {message}"))
            }
            (code, message) => message.as_ref().or(code.as_ref()).cloned(),
        }
    }
}

fn attribute_value<'a>(owner: &'a Value, key: &str) -> Option<&'a Value> {
    let found = owner["attributes"].as_array()?.iter().find(|attribute| attribute["key"] == key)?;
    Some(&found["value"])
}

/// A text attribute of a span, an event or a resource.
fn attribute(owner: &Value, key: &str) -> Option<String> {
    attribute_value(owner, key)?["stringValue"].as_str().map(str::to_owned)
}

fn number(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or_default()
}

/// Reads `{"result":{"resourceSpans":[…]}}`: OTLP as JSON, where 64-bit numbers are strings.
fn spans(reply: &Value) -> Vec<Span> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut spans = Vec::new();
    for resource in list(&reply["result"]["resourceSpans"]) {
        let service = attribute(&resource["resource"], "service.name").unwrap_or_default();
        let node = attribute(&resource["resource"], "service.instance.id").unwrap_or_default();
        for span in list(&resource["scopeSpans"]).iter().flat_map(|scope| list(&scope["spans"])) {
            let status = &span["status"];
            let missing = attribute(&span, "quartet.replication.missing").unwrap_or_default();
            let mut steps: Vec<_> = list(&span["events"]).iter().filter_map(Step::of).collect();
            steps.sort_erased_by_key(|step| (step.start_ns, step.duration_ns));
            spans.push(Span {
                id: text(&span["spanId"]),
                parent: text(&span["parentSpanId"]),
                service: service.clone(),
                name: text(&span["name"]),
                start_ns: number(&span["startTimeUnixNano"]),
                end_ns: number(&span["endTimeUnixNano"]),
                failed: number(&status["code"]) == 2 || status["code"] == "STATUS_CODE_ERROR",
                node: node.clone(),
                code: attribute(&span, "quartet.problem.code")
                    .or_else(|| attribute(&span, "error.type")),
                message: Some(text(&status["message"])).filter(|message| !message.is_empty()),
                follower: attribute(&span, "quartet.follower"),
                missing: missing.split_terminator(',').map(str::to_owned).collect(),
                steps,
            });
        }
    }
    spans.sort_erased_by_key(|span| span.start_ns);
    spans
}

/// Renders each span below its parent. A span whose parent is absent is a root.
fn tree(spans: &[Span]) -> String {
    let mut children: BTreeMap<&str, Vec<&Span>> = BTreeMap::new();
    let mut stack = Vec::new();
    for span in spans {
        if spans.iter().any(|other| other.id == span.parent) {
            children.entry(&span.parent).or_default().push(span);
        } else {
            stack.push((0, span));
        }
    }
    stack.reverse();
    let trace_start_ns = spans.first().map_or(0, |span| span.start_ns);
    let mut lines = Vec::new();
    while let Some((depth, span)) = stack.pop() {
        lines.extend(span_lines(depth, span, trace_start_ns));
        let below = children.remove(span.id.as_str()).unwrap_or_default();
        stack.extend(below.into_iter().rev().map(|child| (depth + 1, child)));
    }
    lines.join("\n")
}

/// The line of a span, followed by its error, its missing members and its steps.
fn span_lines(depth: usize, span: &Span, trace_start_ns: u64) -> Vec<String> {
    let indent = "  ".repeat(depth);
    let follower = span.follower.as_ref().map(|name| format!(" to {name}")).unwrap_or_default();
    let name = format!("{indent}{} {}{follower}", span.service, span.name);
    let start_ns = span.start_ns.saturating_sub(trace_start_ns);
    let duration_ns = span.end_ns.saturating_sub(span.start_ns);
    let mut lines = vec![row(&name, &span.node, start_ns, duration_ns) + failure_mark(span.failed)];
    lines.extend(span.error().map(|error| format!("{indent}  ! {}", escape::line(&error))));
    if !span.missing.is_empty() {
        lines.push(format!("{indent}  ! missing: {}", escape::line(&span.missing.join(", "))));
    }
    for step in &span.steps {
        lines.push(step.line(&indent, trace_start_ns));
        // The span has the message of its first failed step, unless it has an error of its own.
        if let Some(message) = &step.message
            && step.message != span.message
        {
            lines.push(format!("{indent}    ! {}", escape::line(message)));
        }
    }
    lines
}

fn row(name: &str, node: &str, start_ns: u64, duration_ns: u64) -> String {
    let name = escape::line(name);
    let node = escape::line(node);
    let start = format_millis(start_ns);
    let duration = format_millis(duration_ns);
    format!("{name:<70} {node:<14} +{start:>9}  {duration:>9}")
}

const fn failure_mark(has_failed: bool) -> &'static str {
    if has_failed { "  FAILED" } else { "" }
}

/// Formats nanoseconds as milliseconds with three decimals.
fn format_millis(nanoseconds: u64) -> String {
    let micros = nanoseconds / 1_000;
    format!("{}.{:03} ms", micros / 1_000, micros % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(pairs: &[(&str, &str)]) -> Value {
        let pair =
            |(key, value): &(&str, &str)| json!({"key": key, "value": {"stringValue": value}});
        pairs.iter().map(pair).collect()
    }

    fn replica_trace(spans: &Value) -> Vec<Span> {
        let resource = [("service.name", "quartet-replica"), ("service.instance.id", "replica-1")];
        super::spans(&json!({"result": {"resourceSpans": [
            {"resource": {"attributes": attributes(&resource)}, "scopeSpans": [{"spans": spans}]}
        ]}}))
    }

    #[test]
    fn timed_out_write_shows_node_error_and_missing_followers() {
        let write = [
            ("quartet.problem.code", "indeterminate"),
            ("quartet.replication.missing", "replica-2,replica-3"),
        ];
        let spans = replica_trace(&json!([
            {"spanId": "a", "name": "PUT kv", "attributes": attributes(&write),
             "status": {"code": 2, "message": "indeterminate: no quorum"}},
            {"spanId": "b", "parentSpanId": "a", "name": "replicate",
             "attributes": attributes(&[("quartet.follower", "replica-2"), ("error.type", "io")]),
             "status": {"code": "STATUS_CODE_ERROR", "message": "reset"}},
        ]));
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            tree(&spans).lines().map(words).collect::<Vec<_>>(),
            [
                "quartet-replica PUT kv replica-1 + 0.000 ms 0.000 ms FAILED",
                "! indeterminate: no quorum",
                "! missing: replica-2, replica-3",
                "quartet-replica replicate to replica-2 replica-1 + 0.000 ms 0.000 ms FAILED",
                "! io: reset",
            ]
        );
        assert_eq!(spans[0].json()["missing"], json!(["replica-2", "replica-3"]));
    }

    #[test]
    fn timed_events_are_shown_in_order_of_their_start() {
        let event = |name: &str, start_ns: &str, millis: Value, texts: &[(&str, &str)]| {
            let mut attributes = attributes(texts);
            let duration = json!({"key": STEP_DURATION, "value": {"doubleValue": millis}});
            attributes.as_array_mut().unwrap().push(duration);
            json!({"name": name, "timeUnixNano": start_ns, "attributes": attributes})
        };
        let timed_out = [("quartet.follower", "replica-3"), ("error.message", "no\u{1b}reply")];
        let events = json!([
            event("replicate", "2000000", json!(5000), &timed_out),
            {"name": "a log line", "timeUnixNano": "1500000"},
            event("fsync", "1000000", json!(0.412), &[]),
        ]);
        let spans = replica_trace(&json!([{"spanId": "a", "name": "PUT", "events": events}]));
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            tree(&spans).lines().skip(1).map(words).collect::<Vec<_>>(),
            [
                "- fsync + 1.000 ms 0.412 ms",
                "- replicate to replica-3 + 2.000 ms 5000.000 ms FAILED",
                r"! no\u001breply",
            ]
        );
        assert_eq!(spans[0].json()["steps"][0]["duration_ns"], 412_000);
    }

    #[test]
    fn control_characters_in_spans_are_escaped() {
        let span =
            json!({"spanId": "a", "name": "x\u{1b}[2J", "status": {"message": "a\nb\u{202e}"}});
        let text = tree(&replica_trace(&json!([span])));
        assert!(text.starts_with(r"quartet-replica x\u001b[2J "), "{text}");
        assert!(text.ends_with(r"! a\nb\u202e"), "{text}");
    }

    #[test]
    fn jaeger_response_is_rendered_as_tree() {
        let reply = json!({"result": {"resourceSpans": [
            {"resource": {"attributes": [{"key": "service.name", "value": {"stringValue": "quartet-broker"}}]},
             "scopeSpans": [{"spans": [
                {"spanId": "b", "parentSpanId": "a", "name": "POST /x",
                 "startTimeUnixNano": "1000002000", "endTimeUnixNano": "1000003000"}]}]},
            {"resource": {"attributes": [{"key": "service.name", "value": {"stringValue": "quartet-gateway"}}]},
             "scopeSpans": [{"spans": [
                {"spanId": "a", "name": "POST /broker/{*path}", "status": {"code": 2},
                 "startTimeUnixNano": "1000000000", "endTimeUnixNano": "1000009000"}]}]}
        ]}});
        let text = tree(&spans(&reply));
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].starts_with("quartet-gateway POST /broker/{*path}"), "{text}");
        assert!(lines[0].ends_with("FAILED"), "{text}");
        assert!(lines[1].starts_with("  quartet-broker POST /x"), "{text}");
        assert!(lines[1].ends_with("0.001 ms"), "{text}");
    }
}
