//! `quartet status`: the state and readiness of each process of a local cluster.

use serde_json::{Value, json};

use super::{Cluster, Node, process, ready};
use crate::http::Http;
use crate::output::{Listing, Output, say};

/// Lists the processes that `up` has started in this directory, and any other that responds on one
/// of the cluster's ports.
pub(crate) async fn run(cluster: &Cluster, output: Output) -> anyhow::Result<()> {
    let http = Http::default();
    let probes = Node::all().map(|node| probe(&http, cluster, node));
    let rows: Vec<Row> =
        futures_util::future::join_all(probes).await.into_iter().flatten().collect();
    if output == Output::Json {
        return output.json(&Value::from_iter(rows.iter().map(Row::json)));
    }
    if rows.is_empty() {
        say!("no local cluster is running; start one with `quartet up`");
        return Ok(());
    }
    Listing::of(&rows)
        .column("PROCESS", |row| row.node.name())
        .column("STATE", |row| row.state)
        .column("PID", |row| row.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()))
        .column("URL", |row| &row.url)
        .column("LOG", |row| &row.log)
        .print();
    Ok(())
}

struct Row {
    node: Node,
    state: &'static str,
    pid: Option<i32>,
    url: String,
    log: String,
}

impl Row {
    fn json(&self) -> Value {
        json!({
            "name": self.node.name(),
            "state": self.state,
            "pid": self.pid,
            "url": self.url,
            "log": self.log,
        })
    }
}

/// Returns `None` if the node is not part of the cluster.
async fn probe(http: &Http, cluster: &Cluster, node: Node) -> Option<Row> {
    let pid = process::running(cluster, node).map(|pid| pid.as_raw_nonzero().get());
    let readiness = ready::status(http, cluster, node).await;
    let has_script = cluster.script(node).exists();
    let state = match (readiness, pid) {
        (Some(200), _) => "ready",
        (Some(_), _) => "not ready",
        (None, Some(_)) => "no answer",
        (None, None) if has_script => "stopped",
        (None, None) => return None,
    };
    let log =
        if has_script { cluster.log_file(node).display().to_string() } else { "-".to_owned() };
    Some(Row { node, state, pid, url: cluster.url(node), log })
}
