//! CAP and eventual consistency: one node of a real cluster misses a write and is then isolated.
//!
//! Cutting links needs privileges, so the experiment pauses the other nodes instead. The isolated
//! node cannot distinguish that from lost messages. It is shut down during the write, because its
//! sockets would buffer the write if it were only paused.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Node, Service, cleanup, process, up};
use crate::http::Http;
use crate::output::say;

/// Time for which a step is retried, such as a write during an election.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The service under test, and its names for the two consistency levels.
pub(super) struct Scenario {
    service: Service,
    /// The level that reads the node's own state.
    local: &'static str,
    /// The level that needs a quorum.
    strong: &'static str,
    conclusion: &'static str,
}

pub(super) const CAP: Scenario = Scenario {
    service: Service::Coordinator,
    local: "serializable",
    strong: "linearizable",
    conclusion: "During a partition, a read is either available or consistent.",
};

pub(super) const EVENTUAL: Scenario = Scenario {
    service: Service::Replica,
    local: "eventual",
    strong: "strong",
    conclusion: "Once the nodes can communicate, they converge without a further write.",
};

/// Runs the scenario on a temporary cluster, which is deleted afterwards.
pub(super) async fn run(scenario: &Scenario, port_offset: u16) -> anyhow::Result<()> {
    let directory = tempfile::Builder::new().prefix("quartet-experiment-").tempdir();
    let directory = directory.context("cannot create a temporary directory")?;
    let cluster = Cluster::new(directory.path(), port_offset)?;
    let plan = up::Plan::new(3, None, &[scenario.service])?;
    let interruption = cleanup::interruption()?;
    let watchdog = cleanup::Watchdog::start(&cluster)?;
    let experiment = async {
        up::start(&cluster, &plan).await?;
        let run = Run { scenario, cluster: &cluster, http: Http::default(), start: Instant::now() };
        run.timeline().await
    };
    let outcome = tokio::select! {
        outcome = experiment => outcome,
        () = interruption => Err(anyhow!("interrupted")),
    };
    // A paused process would ignore SIGTERM, and the data is no longer needed.
    for &node in &plan.nodes {
        let files = cluster.files(node);
        if process::running(&files).is_some() {
            process::kill(&files).await?;
        }
    }
    watchdog.dismiss();
    outcome
}

struct Run<'a> {
    scenario: &'a Scenario,
    cluster: &'a Cluster,
    http: Http,
    start: Instant,
}

impl Run<'_> {
    async fn timeline(&self) -> anyhow::Result<()> {
        let Scenario { service, local, strong, conclusion } = *self.scenario;
        let [first, second, isolated] = [1, 2, 3].map(|number| Node { service, number });
        let name = isolated.name();

        self.write(first, "blue").await?;
        self.wait_for(isolated, local, "blue").await?;
        self.print(&format!("write color=blue; {name} has it"));

        let isolated_files = self.cluster.files(isolated);
        let pid = process::running(&isolated_files).context("the third node has exited")?;
        process::stop(&isolated_files, pid).await?;
        self.write(first, "green").await?;
        self.print(&format!("write color=green; the majority has it, and {name} misses it"));

        let signal_majority = |signal| {
            [first, second]
                .into_iter()
                .try_for_each(|node| process::send(&self.cluster.files(node), signal))
        };
        signal_majority(Signal::STOP)?;
        process::start(&isolated_files)?;
        self.print(&format!("partition: {name} cannot reach the majority"));

        self.wait_for(isolated, local, "blue").await?;
        self.print(&format!("{local} read at {name}: blue (stale)"));
        if let Ok(value) = self.read(isolated, strong).await {
            bail!("{name} served a {strong} read without a quorum: {value}");
        }
        self.print(&format!("{strong} read at {name}: unavailable"));

        signal_majority(Signal::CONT)?;
        self.print("the partition ends");
        for level in [local, strong] {
            self.wait_for(isolated, level, "green").await?;
            self.print(&format!("{level} read at {name}: green"));
        }
        if service == Service::Replica {
            retry(|| self.compare_digests(first)).await?;
            self.print("the digests of all three nodes are equal");
        }
        say!("{conclusion}");
        Ok(())
    }

    async fn write(&self, node: Node, value: &'static str) -> anyhow::Result<()> {
        let url = self.cluster.url(node) + "/v1/kv/color";
        let put = self.http.call("PUT", &url)?.body("text/plain", value).idempotency_key(value);
        let written = retry(|| async { Ok(put.clone().send().await?) }).await;
        written.map(drop).with_context(|| format!("cannot write to {}", node.name()))
    }

    async fn read(&self, node: Node, level: &str) -> anyhow::Result<String> {
        let url = format!("{}/v1/kv/color?consistency={level}", self.cluster.url(node));
        let reply = self.http.get(&url, READ_TIMEOUT).await?;
        Ok(String::from_utf8_lossy(&reply.body).into_owned())
    }

    async fn wait_for(&self, node: Node, level: &str, expected: &str) -> anyhow::Result<()> {
        let check = || async {
            let value = self.read(node, level).await?;
            ensure!(value == expected, "it returns {value}");
            Ok(())
        };
        let checked = retry(check).await;
        checked.with_context(|| format!("no {level} read at {} returned {expected}", node.name()))
    }

    async fn compare_digests(&self, node: Node) -> anyhow::Result<()> {
        let url = self.cluster.url(node) + api::replica::VERIFY;
        let verification: serde_json::Value = self.http.get(&url, STEP_TIMEOUT).await?.json()?;
        ensure!(verification["equal"] == true, "the nodes did not converge: {verification}");
        Ok(())
    }

    fn print(&self, event: &str) {
        super::print_event(self.start.elapsed(), event);
    }
}

/// Retries `step` until it succeeds, and returns its last error after [`STEP_TIMEOUT`].
async fn retry<T, F>(step: impl Fn() -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match step().await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
