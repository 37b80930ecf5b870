//! `quartet wait`: waits until URLs respond, or until the local cluster serves requests.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{bail, ensure};
use erased::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::record::NodeRecord;
use crate::cluster::{Cluster, DataDir, Service, process};
use crate::http::{Http, HttpError};
use crate::url;

const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A request that hangs, such as one that a node has forwarded to a dead leader, is sent again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of an attempt that starts just before the deadline, and of `--max-wait 0`.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// URL that must respond to GET with 2xx. A URL without a path, such as localhost:7070, stands
    /// for its /readyz. Default: the local cluster.
    #[arg(value_name = "URL", value_parser = target_url, conflicts_with = "data")]
    urls: Vec<String>,
    /// Fail after this long, and print the last failure of each URL.
    #[arg(long, value_name = "SECONDS", default_value = "60")]
    max_wait: u32,
    #[command(flatten)]
    data: DataDir,
}

/// A request that is repeated until it succeeds.
struct Probe {
    http: Http,
    url: String,
    success: Success,
}

/// The responses that end a [`Probe`].
#[derive(Clone, Copy)]
enum Success {
    Status2xx,
    /// Also a 4xx other than 429, which waiting does not change: the service may require a token.
    Available,
}

pub(crate) async fn run(http: &Http, args: WaitArgs, port_offset: u16) -> anyhow::Result<()> {
    let probes = if args.urls.is_empty() {
        cluster_probes(http, &Cluster::new(&args.data.data, port_offset)?)?
    } else {
        let probe = |url| Probe { http: http.clone(), url, success: Success::Status2xx };
        args.urls.into_iter().map(probe).collect()
    };
    let deadline = Instant::now() + Duration::from_secs(args.max_wait.into());
    let results = join_all(probes.iter().map(|probe| probe.repeat_until(deadline))).await;
    let mut failures = String::new();
    for (probe, result) in probes.iter().zip(results) {
        if let Err(failure) = result {
            let _ = write!(failures, "\n  {}: {failure}", probe.url);
        }
    }
    if !failures.is_empty() {
        bail!("not ready after {} s:{failures}", args.max_wait);
    }
    Ok(())
}

/// Returns the probes of the nodes that are running and not paused.
///
/// A node passes `/readyz` during an election, so each one must also serve a linearizable read.
fn cluster_probes(http: &Http, cluster: &Cluster) -> anyhow::Result<Vec<Probe>> {
    let mut nodes = NodeRecord::load_all(cluster)?;
    nodes.retain(|node| process::running(&node.files).is_some_and(|pid| !process::is_paused(pid)));
    ensure!(
        !nodes.is_empty(),
        "no local cluster is running in {}; start one with `quartet up`, pass its directory with \
         --data, or name the URLs to wait for",
        cluster.data.display()
    );
    let is_running = |service| nodes.iter().any(|node| node.service == service);
    let read = |url| Probe { http: http.clone(), url, success: Success::Available };
    let mut probes = Vec::new();
    for node in &nodes {
        let url = format!("{}/readyz", node.probe_url);
        probes.push(Probe { http: Http::for_probes(), url, success: Success::Status2xx });
        if let Some(path) = linearizable_read(node.service) {
            probes.push(read(format!("{}{path}", node.url)));
        } else if is_running(Service::Coordinator) {
            // The gateway discovers the other services in the coordinator.
            for service in Service::ALL.into_iter().filter(|&service| is_running(service)) {
                if let Some(path) = linearizable_read(service) {
                    probes.push(read(format!("{}/{}{path}", node.url, service.name())));
                }
            }
        }
    }
    Ok(probes)
}

/// Returns the path of a small read that succeeds only if the service has a leader or primary.
const fn linearizable_read(service: Service) -> Option<&'static str> {
    match service {
        Service::Coordinator | Service::Replica => {
            Some("/v1/kv?limit=1&keys_only=true&consistency=strong")
        }
        // The lists of the broker are read without a barrier.
        Service::Broker => Some(api::broker::COPY_LIMIT),
        Service::Gateway => None,
    }
}

impl Probe {
    /// Returns the last failure if no attempt has succeeded by `deadline`.
    async fn repeat_until(&self, deadline: Instant) -> Result<(), String> {
        let mut interval = FIRST_POLL_INTERVAL;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let limit = remaining.clamp(MIN_ATTEMPT_TIMEOUT, ATTEMPT_TIMEOUT);
            let failure = match timeout(limit, self.attempt()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(failure)) => failure,
                Err(_elapsed) => "no response".to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(interval).await;
            interval = MAX_POLL_INTERVAL.min(interval * 2);
        }
    }

    async fn attempt(&self) -> Result<(), String> {
        let call = self.http.call("GET", &self.url).map_err(|error| error.to_string())?;
        // Only the status is read, so the URL may be that of an event stream.
        let Err(error) = call.stream().await else { return Ok(()) };
        let status = error.status.map(|status| status.as_u16());
        match (self.success, status) {
            (Success::Available, Some(status @ 400..500)) if status != 429 => Ok(()),
            (_, Some(_)) => Err(HttpError::from(error).to_string().replace('\n', "; ")),
            (_, None) => Err(error.detail.into()),
        }
    }
}

/// Parses a URL argument. The scheme defaults to `http`, and the path to `/readyz`.
fn target_url(text: &str) -> Result<String, String> {
    let parts = url::split(text)?;
    let origin = url::endpoint(parts.origin)?;
    let path = if parts.path.is_empty() { "/readyz" } else { parts.path };
    let separator = if parts.query.is_empty() { "" } else { "?" };
    Ok(format!("{origin}{path}{separator}{}", parts.query))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_without_path_means_readiness() {
        assert_eq!(target_url("localhost:7070").unwrap(), "http://localhost:7070/readyz");
        assert_eq!(target_url("localhost:8080/").unwrap(), "http://localhost:8080/");
        assert_eq!(target_url("https://gw/v1/kv/a?b=c").unwrap(), "https://gw/v1/kv/a?b=c");
        for text in ["", "ftp://host", "host:port", "host/a/.."] {
            assert!(target_url(text).is_err(), "{text}");
        }
    }
}
