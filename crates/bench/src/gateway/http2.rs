//! Small responses over HTTP/2, with `h2load` as the load generator.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use tokio::process::Command;

use crate::load_tool::{self, ToolOutput};
use crate::report::{LoadSummary, Sample};
use crate::systems::{Cluster, System, nginx};

pub(super) const CONNECTIONS: u16 = 8;
/// Concurrent requests per connection.
const STREAMS: u16 = 8;

/// Measures one run, including connection setup. Overwrites the file `log`.
pub(super) async fn sample(
    h2load: &Path,
    cluster: &Cluster,
    log: &Path,
    length: Duration,
) -> anyhow::Result<Sample> {
    // h2load appends to an existing log.
    let _ = tokio::fs::remove_file(log).await;
    let (host, port) = cluster.members[0].endpoint.host_and_port();
    let port: u16 = port.parse().context("the proxy port is invalid")?;
    // nginx serves HTTP/2 on a separate port.
    let port = if cluster.system == System::Nginx { port + 1 } else { port };
    let mut command = Command::new(h2load);
    command
        .args(["-t", "1", "-c", &CONNECTIONS.to_string(), "-m", &STREAMS.to_string()])
        .args(["-D", &length.as_secs().max(1).to_string()])
        .arg(format!("--log-file={}", log.display()))
        .arg(format!("http://{host}:{port}{}", nginx::PATH));
    let ToolOutput { output, spent } = load_tool::run(command, cluster).await?;
    let log = tokio::fs::read_to_string(log).await.context("cannot read the h2load log")?;
    let summary = parse_log(&log, length)?;
    ensure!(summary.requests > 0.0, "h2load received no successful response: {output}");
    Ok(Sample::from_summary(&summary, &spent))
}

/// Parses the h2load log, which has one line per request: start time, status and latency in
/// microseconds. Requests that were in flight at the end are logged as failed, and are ignored.
fn parse_log(log: &str, length: Duration) -> anyhow::Result<LoadSummary> {
    let mut latencies = Histogram::<u64>::new(3)?;
    for line in log.lines() {
        let mut fields = line.split('\t').skip(1);
        if fields.next() == Some("200") {
            latencies
                .record(fields.next().context("an h2load log line has no duration")?.parse()?)?;
        }
    }
    let ms = |us: u64| us as f64 / 1e3;
    Ok(LoadSummary {
        requests: latencies.len() as f64,
        length: Duration::from_secs(length.as_secs().max(1)),
        p50_ms: ms(latencies.value_at_quantile(0.5)),
        p99_ms: ms(latencies.value_at_quantile(0.99)),
        max_ms: ms(latencies.max()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_summary_ignores_unfinished_requests() {
        let log = "1798055260726233\t200\t1002\n1798055260726235\t200\t3000\n9\t-1\t7\n";
        let summary = parse_log(log, Duration::from_millis(1500)).unwrap();
        assert_eq!((summary.requests, summary.length), (2.0, Duration::from_secs(1)));
        assert!((summary.p50_ms - 1.002).abs() < 0.01, "{summary:?}");
    }
}
