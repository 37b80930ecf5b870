//! Small answers over HTTP/2, with `h2load` as the client.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use tokio::process::Command;

use super::super::load_tool::{Ended, run};
use super::super::report::{Counted, Sample};
use super::super::systems::{Cluster, System, nginx};

/// Each with so many requests at once.
pub(super) const CONNECTIONS: u16 = 8;
const STREAMS: u16 = 8;

/// Whether there is such a program.
pub(super) fn has(h2load: &Path) -> bool {
    let asked = std::process::Command::new(h2load).arg("--version").output();
    asked.is_ok_and(|output| output.status.success())
}

/// One run, connecting included. `log`: a file of its own.
pub(super) async fn sample(
    h2load: &Path,
    (cluster, log): (&Cluster, PathBuf),
    length: Duration,
) -> anyhow::Result<Sample> {
    // It would write behind what is there.
    let _ = tokio::fs::remove_file(&log).await;
    let (host, port) = cluster.members[0].target.host_and_port();
    let port: u16 = port.parse().context("the proxy port is invalid")?;
    // It speaks one version on each port.
    let port = if cluster.system == System::Nginx { port + 1 } else { port };
    let mut command = Command::new(h2load);
    command
        .args(["-t", "1", "-c", &CONNECTIONS.to_string(), "-m", &STREAMS.to_string()])
        .args(["-D", &length.as_secs().max(1).to_string()])
        .arg(format!("--log-file={}", log.display()))
        .arg(format!("http://{host}:{port}{}", nginx::PATH));
    let Ended { output, spent } = run(command, cluster).await?;
    let log = tokio::fs::read_to_string(log).await.context("cannot read the h2load log")?;
    let counted = count(&log, length)?;
    ensure!(counted.requests > 0.0, "h2load received no successful response: {output}");
    Ok(Sample::of_client(&counted, &spent))
}

/// A line for each answer: when, its status, how many microseconds it took. Those that were on their way at
/// the end failed.
fn count(log: &str, length: Duration) -> anyhow::Result<Counted> {
    let mut took = Histogram::<u64>::new(3)?;
    for line in log.lines() {
        let mut fields = line.split('\t').skip(1);
        if fields.next() == Some("200") {
            took.record(fields.next().context("an h2load log line has no duration")?.parse()?)?;
        }
    }
    let ms = |us: u64| us as f64 / 1e3;
    Ok(Counted {
        requests: took.len() as f64,
        length: Duration::from_secs(length.as_secs().max(1)),
        p50_ms: ms(took.value_at_quantile(0.5)),
        p99_ms: ms(took.value_at_quantile(0.99)),
        max_ms: ms(took.max()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_counted_and_what_was_cut_off_is_not() {
        let log = "1798055260726233\t200\t1002\n1798055260726235\t200\t3000\n9\t-1\t7\n";
        let counted = count(log, Duration::from_millis(1500)).unwrap();
        assert_eq!((counted.requests, counted.length), (2.0, Duration::from_secs(1)));
        assert!((counted.p50_ms - 1.002).abs() < 0.01, "{counted:?}");
    }
}
