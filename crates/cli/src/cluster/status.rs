//! `quartet status`: the state and readiness of each process of a local cluster.

use std::time::Duration;

use erased::join_all;
use rustix::process::Pid;
use serde_json::{Value, json};

use super::record::{NodeRecord, Origin};
use super::{Cluster, Node, process, ready};
use crate::http::Http;
use crate::output::{Listing, Output, say};

const VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the processes that `up` has started in this directory. For a cluster on the standard
/// ports, it also lists any other process of a node's service that responds on that node's port.
pub(crate) async fn run(cluster: &Cluster, output: Output) -> anyhow::Result<()> {
    let mut nodes = NodeRecord::load_all(cluster)?;
    if nodes.iter().all(|node| node.origin == Origin::Flags) {
        nodes = Node::all().map(|node| NodeRecord::standard(cluster, node)).collect();
    }
    let http = Http::for_probes();
    let probes = nodes.into_iter().map(|node| probe(&http, node));
    let rows: Vec<Row> = join_all(probes).await.into_iter().flatten().collect();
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
        .column("PID", |row| row.pid_number().map_or_else(|| "-".to_owned(), |pid| pid.to_string()))
        .column("URL", |row| &row.node.url)
        .column("LOG", |row| &row.log)
        .print();
    Ok(())
}

struct Row {
    node: NodeRecord,
    state: &'static str,
    pid: Option<Pid>,
    log: String,
}

impl Row {
    fn pid_number(&self) -> Option<i32> {
        self.pid.map(|pid| pid.as_raw_nonzero().get())
    }

    fn json(&self) -> Value {
        match self.node.origin {
            Origin::Flags => json!({
                "name": self.node.name(),
                "state": self.state,
                "pid": self.pid_number(),
                "url": self.node.url,
                "log": self.log,
            }),
            Origin::Description => {
                let mut description = self.node.describe(self.pid);
                description["state"] = self.state.into();
                description
            }
        }
    }
}

/// Returns `None` if the node is not part of the cluster.
async fn probe(http: &Http, node: NodeRecord) -> Option<Row> {
    let pid = process::running(&node.files);
    let mut readiness = ready::status(http, &node).await;
    if pid.is_none() && readiness.is_some() && is_other_service(http, &node).await {
        readiness = None;
    }
    let has_script = node.files.script().exists();
    let state = match (readiness, pid) {
        (Some(200), _) => "ready",
        (Some(_), _) => "not ready",
        (None, Some(_)) => "no answer",
        (None, None) if has_script => "stopped",
        (None, None) => return None,
    };
    let log = if has_script { node.files.log().display().to_string() } else { "-".to_owned() };
    Some(Row { node, state, pid, log })
}

/// Returns true if the process on the node's port is certainly not of the node's service.
async fn is_other_service(http: &Http, node: &NodeRecord) -> bool {
    match http.get(&format!("{}/version", node.url), VERSION_TIMEOUT).await {
        Ok(reply) => {
            let version: Value = reply.json().unwrap_or_default();
            version["service"] != node.service.program()
        }
        // After any other error, the service may be starting or may require a token.
        Err(error) => error.status == Some(404),
    }
}
