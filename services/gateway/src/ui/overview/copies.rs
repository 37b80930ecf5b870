//! The running copies of each service, with their bytes left and estimated time.

use api::broker::ClusterStatus;
use api::copy_progress::{CopyList, CopyProgress};
use diagnosis::{Fetcher, NodeReport, Nodes};
use erased::join_all;
use maud::{Html, html};

use crate::ui::format;

/// One copy, or all replicas that one broker receives or gives up.
struct CopyRow {
    service: &'static str,
    node: String,
    description: String,
    progress: CopyProgress,
}

/// The copies of all services.
pub(super) struct Copies {
    rows: Vec<CopyRow>,
}

impl Copies {
    /// Queries only the nodes whose reports indicate a copy, so an idle cluster gets no requests.
    pub(super) async fn fetch(fetcher: &Fetcher, nodes: &Nodes) -> Self {
        let mut copying: Vec<&NodeReport> =
            nodes.served().filter(|node| is_copying(node)).collect();
        // Any broker reports on all brokers.
        let broker = copying.iter().find(|node| node.target.service == "broker").copied();
        copying.retain(|node| node.target.service != "broker");
        if let Some(broker) = broker {
            copying.push(broker);
        }
        let mut requests = Vec::new();
        for node in copying {
            requests.push(Box::pin(fetch_rows(fetcher, node)));
        }
        Self { rows: join_all(requests).await.into_iter().flatten().collect() }
    }

    /// Renders the table of one service, or nothing if it has no copies.
    pub(super) fn render(&self, service: &str) -> Html {
        let rows: Vec<&CopyRow> = self.rows.iter().filter(|row| row.service == service).collect();
        html! {
            @if !rows.is_empty() {
                table.copies {
                    thead { tr {
                        th { "Node" } th { "Copy" } th { "Progress" } th.number { "Left" }
                        th.number { "Rate" } th.number { "Estimated time" }
                    } }
                    tbody { @for row in rows { (row.render()) } }
                }
            }
        }
    }
}

impl CopyRow {
    fn render(&self) -> Html {
        let progress = self.progress;
        let time_left = match progress.seconds_left {
            _ if progress.stalled => "stalled".to_owned(),
            seconds => format::maybe(seconds, |seconds| format::seconds(seconds as f64)),
        };
        let total = progress.bytes_left.map(|left| left.saturating_add(progress.bytes_copied));
        let copied = total.map(|_| progress.bytes_copied);
        html! {
            tr {
                td { (self.node) }
                td { (self.description) }
                td { progress aria-label=(self.description) value=[copied] max=[total] {} }
                td.number { (format::maybe(progress.bytes_left, format::bytes)) }
                td.number { (format::bytes(progress.bytes_per_second)) "/s" }
                td.number { (time_left) }
            }
        }
    }
}

fn is_copying(node: &NodeReport) -> bool {
    let has_notice = node.readiness.checks.iter().any(|check| check.name == "copy_progress");
    let is_reassigning = node.broker().is_some_and(|cluster| {
        let is_draining = cluster.brokers.iter().any(|broker| broker.draining);
        cluster.moving > 0 || is_draining
    });
    has_notice || is_reassigning
}

/// Returns no rows if the node does not respond, which the table of nodes already shows.
async fn fetch_rows(fetcher: &Fetcher, node: &NodeReport) -> Vec<CopyRow> {
    let target = &node.target;
    let service = target.service;
    if service == "broker" {
        let status = fetcher.json(&target.url, api::broker::CLUSTER).await;
        return status.map(broker_rows).unwrap_or_default();
    }
    let path = match service {
        "coordinator" => api::coordinator::CLUSTER,
        _ => api::replica::REPLICATION,
    };
    let list: CopyList = fetcher.json(&target.url, path).await.unwrap_or_default();
    let mut rows = Vec::new();
    for copy in list.copies {
        // The other nodes are queried for their own copies.
        if target.name.as_ref().is_none_or(|name| *name == copy.node) {
            let description = format!("{} of {}", copy.kind.replace('_', " "), copy.subject);
            rows.push(CopyRow { service, node: copy.node, description, progress: copy.progress });
        }
    }
    rows
}

fn broker_rows(status: ClusterStatus) -> Vec<CopyRow> {
    let mut rows = Vec::new();
    for broker in status.brokers {
        for (direction, copies) in [("incoming", broker.incoming), ("outgoing", broker.outgoing)] {
            let Some(copies) = copies else { continue };
            let mut description =
                format!("{direction} replicas: {}", format::count(copies.replicas));
            if let Some(waiting) = copies.waiting {
                description = format!("{description} ({} waiting)", format::count(waiting));
            }
            rows.push(CopyRow {
                service: "broker",
                node: broker.broker.name.clone(),
                description,
                progress: copies.progress,
            });
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drain_is_shown_with_bytes_left_and_time_only_for_its_service() {
        let status = json!({ "revision": 1, "groups": 2, "moving": 1, "leaving": 0, "brokers": [{
            "id": "1", "name": "<b1>", "client_url": "", "peer_url": "", "up": true,
            "draining": true, "votes": true, "replicas": 2, "preferred": 0,
            "outgoing": { "replicas": 2, "waiting": 1, "bytes_copied": 1024, "bytes_left": 3072,
                "bytes_per_second": 1024, "seconds_left": 3, "stalled": false },
        }] });
        let copies = Copies { rows: broker_rows(serde_json::from_value(status).unwrap()) };
        let table = copies.render("broker").into_string();
        for text in ["&lt;b1&gt;", r#"value="1024" max="4096""#, "3.0 KiB", "1.0 KiB/s", "3 s"] {
            assert!(table.contains(text), "{text} in {table}");
        }
        assert!(table.contains("outgoing replicas: 2 (1 waiting)"), "{table}");
        assert_eq!(copies.render("replica").into_string(), "");
    }
}
