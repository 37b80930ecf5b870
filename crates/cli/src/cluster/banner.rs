//! The summary that `quartet up` prints once the cluster is ready.

use serde_json::json;

use super::listeners::Api;
use super::plan::Plan;
use super::up::Mode;
use super::{Cluster, Node, Service, process};
use crate::output::{Output, say};

/// Default URL of a local Jaeger's UI.
pub(crate) const JAEGER_UI: &str = "http://localhost:16686";
/// Default OTLP endpoint of a local Jaeger.
pub(crate) const JAEGER_OTLP: &str = "http://localhost:4318";

pub(crate) fn print(
    cluster: &Cluster,
    plan: &Plan,
    mode: Mode,
    output: Output,
) -> anyhow::Result<()> {
    if output == Output::Json {
        let processes: Vec<_> =
            plan.nodes.iter().map(|&node| describe(cluster, plan, node)).collect();
        return output.json(&json!({ "data": cluster.data, "processes": processes }));
    }
    say!("{}", text(cluster, plan, mode));
    Ok(())
}

fn describe(cluster: &Cluster, plan: &Plan, node: Node) -> serde_json::Value {
    let mut process = json!({
        "name": node.name(),
        "url": cluster.url(node),
        "pid": process::running(&cluster.files(node)).map(|pid| pid.as_raw_nonzero().get()),
        "log": cluster.log_file(node),
    });
    if let Some(address) = plan.listener_address(node, Api::Http) {
        process["consul_url"] = format!("http://{address}").into();
    }
    if let Some(address) = plan.listener_address(node, Api::Dns) {
        process["consul_dns"] = address.into();
    }
    if let Some(address) = plan.listener_address(node, Api::Kafka) {
        process["kafka"] = address.into();
    }
    if let Some(address) = plan.listener_address(node, Api::Amqp) {
        process["amqp"] = address.into();
    }
    if let Some(address) = plan.listener_address(node, Api::Nats) {
        process["nats"] = address.into();
    }
    if let Some(address) = plan.listener_address(node, Api::Redis) {
        process["redis"] = address.into();
    }
    process
}

/// Returns the line with a node's Consul addresses, if it has any.
fn consul_line(plan: &Plan, node: Node) -> Option<String> {
    let http = plan.listener_address(node, Api::Http);
    let dns = plan.listener_address(node, Api::Dns);
    if http.is_none() && dns.is_none() {
        return None;
    }
    let url = http.map_or_else(|| "HTTP: off".to_owned(), |address| format!("http://{address}"));
    Some(format!("    {:<12} {url:<24} DNS:  {}", "Consul API", dns.unwrap_or("off")))
}

fn text(cluster: &Cluster, plan: &Plan, mode: Mode) -> String {
    let headline = match mode {
        Mode::Foreground | Mode::Detached => "Quartet is up.",
        Mode::DetachedWithoutWaiting => "Quartet is starting.",
    };
    let mut lines = vec![String::new(), headline.to_owned(), String::new()];
    for &node in &plan.nodes {
        let url = cluster.url(node);
        lines.push(format!("  {:<14} {url:<24} docs: {url}/docs", node.name()));
        if let Some(line) = consul_line(plan, node) {
            lines.push(line);
        }
        for (name, api) in
            [("Kafka", Api::Kafka), ("AMQP", Api::Amqp), ("NATS", Api::Nats), ("Redis", Api::Redis)]
        {
            if let Some(address) = plan.listener_address(node, api) {
                lines.push(format!("    {name:<12} {address}"));
            }
        }
    }
    lines.push(String::new());
    lines.push(match &plan.otlp {
        Some(endpoint) => {
            let endpoint = telemetry::redact_url(endpoint);
            format!("  traces  exported to {endpoint} (OTLP); Jaeger UI: {JAEGER_UI}")
        }
        None => format!(
            "  traces  off; to export them to a local Jaeger, add --otlp-endpoint {JAEGER_OTLP}"
        ),
    });
    lines.push(format!("  data    {}", cluster.data.display()));
    lines.push(format!("  logs    {}", cluster.data.join("log").display()));
    lines.push(if mode == Mode::Foreground {
        "  stop    Ctrl-C".to_owned()
    } else {
        format!("  stop    quartet down --data {}", cluster.data.display())
    });
    lines.push(format!("  try     {}", sample_command(cluster, plan)));
    lines.join("\n") + "\n"
}

/// Returns a `curl` command to try, through the gateway if possible.
fn sample_command(cluster: &Cluster, plan: &Plan) -> String {
    let runs = |service| plan.nodes.iter().find(|node| node.service == service).copied();
    if let (Some(gateway), Some(_)) = (runs(Service::Gateway), runs(Service::Replica)) {
        return format!("curl -i -X PUT {}/replica/v1/kv/color -d blue", cluster.url(gateway));
    }
    let Some(&node) = plan.nodes.first() else { return String::new() };
    let url = cluster.url(node);
    match node.service {
        Service::Coordinator | Service::Replica => {
            format!("curl -i -X PUT {url}/v1/kv/color -d blue")
        }
        Service::Broker => format!(
            "curl -i -X PUT {url}/v1/queues/work -H 'content-type: application/json' -d '{{}}'"
        ),
        Service::Gateway => format!("curl -i {url}/v1/services"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn banner_lists_urls_and_sample_command() {
        let cluster = Cluster::new(Path::new("/tmp/c"), 0).unwrap();
        let plan = Plan::new(1, Some(2), &[]).unwrap();
        let text = text(&cluster, &plan, Mode::Detached);
        for part in
            ["http://127.0.0.1:16300", "http://127.0.0.1:8080", "down --data /tmp/c", "curl"]
        {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
