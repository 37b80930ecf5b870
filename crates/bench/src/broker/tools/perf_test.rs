//! Driver for RabbitMQ PerfTest. It reports once per interval: the first interval is the warm-up,
//! and the second is the measurement.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::broker::cases::{CycleCase, PublishCase, WORKERS};
use crate::cpu::CpuSnapshot;
use crate::load_tool::{TOOL_TIMEOUT, Tool, first_error_line, spawn};
use crate::report::{LoadSummary, Sample};
use crate::systems::Cluster;

const MAIN_CLASS: &str = "com.rabbitmq.perf.PerfTest";

/// The labels of the rate and the latency in a PerfTest report.
#[derive(Clone, Copy)]
struct ReportLabels {
    rate: &'static str,
    latency: &'static str,
}

pub(super) async fn publish(tool: &Tool<'_>, case: PublishCase) -> anyhow::Result<Sample> {
    let queue = format!("publish-{}-{}", case.size, case.batch);
    let mut command = command(tool, &queue);
    command.args(["--producers", &case.connections.to_string(), "--consumers", "0"]).args([
        "--confirm",
        &case.batch.to_string(),
        "--size",
        &case.size.to_string(),
    ]);
    let labels = ReportLabels { rate: "confirmed: ", latency: "confirm latency: " };
    run(command, tool.cluster, labels).await
}

pub(in crate::broker) async fn cycle(tool: &Tool<'_>, case: CycleCase) -> anyhow::Result<Sample> {
    let queue = format!("cycle-{}", case.batch);
    let mut command = command(tool, &queue);
    command
        .args(["--producers", &WORKERS.to_string(), "--consumers", &WORKERS.to_string()])
        .args(["--confirm", "1", "--size", &case.size.to_string()])
        .args(["--qos", &case.batch.to_string()]);
    if case.batch > 1 {
        command.args(["--multi-ack-every", &case.batch.to_string()]);
    }
    let labels = ReportLabels { rate: "received: ", latency: "consumer latency: " };
    run(command, tool.cluster, labels).await
}

fn command(tool: &Tool<'_>, queue: &str) -> Command {
    let uris: Vec<String> =
        tool.cluster.members.iter().map(|member| format!("amqp://{}", member.endpoint)).collect();
    let seconds = tool.window.as_secs();
    let mut command = Command::new("java");
    command
        .arg("-cp")
        .arg(tool.path.join("*"))
        .args([MAIN_CLASS, "--uris", &uris.join(","), "--quorum-queue", "--queue", queue])
        .args(["--flag", "persistent", "--interval", &seconds.to_string()])
        // The benchmark kills PerfTest. This limit applies if the benchmark itself is killed.
        .args(["--time", &(3 * seconds + TOOL_TIMEOUT.as_secs()).to_string()]);
    command
}

async fn run(command: Command, cluster: &Cluster, labels: ReportLabels) -> anyhow::Result<Sample> {
    let (mut child, pid) = spawn(command, Stdio::null())?;
    let output = child.stdout.take().context("cannot capture the output of PerfTest")?;
    let mut lines = BufReader::new(output).lines();
    let measured = async {
        let mut warmed_up: Option<(f64, CpuSnapshot)> = None;
        while let Some(line) =
            lines.next_line().await.context("cannot read the output of PerfTest")?
        {
            let Some(time) = number_after(&line, ", time ") else { continue };
            let now = CpuSnapshot::read(cluster, 0, pid);
            if let Some((start, before)) = warmed_up {
                let length = Duration::from_secs_f64((time - start).max(f64::EPSILON));
                let summary = parse(&line, labels, length)?;
                return anyhow::Ok(Some(Sample::from_summary(&summary, &now.since(&before))));
            }
            warmed_up = Some((time, now));
        }
        Ok(None)
    };
    let sample = timeout(TOOL_TIMEOUT, measured)
        .await
        .context("timed out waiting for a PerfTest report")??;
    child.kill().await.context("cannot kill PerfTest")?;
    if let Some(sample) = sample {
        return Ok(sample);
    }
    bail!("PerfTest exited early: {}", first_error_line(&mut child).await?)
}

/// Parses a report such as `id: …, time 6.003 s, sent: 2812 msg/s, confirmed: 2813 msg/s, …,
/// min/median/75th/95th/99th confirm latency: 5481/20374/26308/35935/47373 µs`.
fn parse(line: &str, labels: ReportLabels, length: Duration) -> anyhow::Result<LoadSummary> {
    let rate = number_after(line, labels.rate).context("the PerfTest report has no rate")?;
    let (_, latencies) =
        line.split_once(labels.latency).context("the PerfTest report has no latency")?;
    let latencies: Vec<f64> = latencies
        .split([' ', ','])
        .next()
        .unwrap_or_default()
        .split('/')
        .filter_map(|value| value.parse().ok())
        .collect();
    let [_, median, _, _, p99] = latencies[..]
        .try_into()
        .context("cannot parse the PerfTest latencies; expected the format of version 2.22")?;
    let requests = rate * length.as_secs_f64();
    Ok(LoadSummary { requests, length, p50_ms: median / 1e3, p99_ms: p99 / 1e3, max_ms: f64::NAN })
}

fn number_after(line: &str, before: &str) -> Option<f64> {
    let (_, rest) = line.split_once(before)?;
    rest.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, labels: ReportLabels, rate: f64, p50_ms: f64, p99_ms: f64) {
        let summary = parse(line, labels, Duration::from_secs(2)).unwrap();
        assert_eq!(
            (summary.requests, summary.p50_ms, summary.p99_ms),
            (2.0 * rate, p50_ms, p99_ms)
        );
    }

    #[test]
    fn perf_test_reports_are_parsed() {
        check(
            "id: t, time 6.003 s, sent: 2812 msg/s, confirmed: 2813 msg/s, nacked: 0 msg/s, \
             min/median/75th/95th/99th confirm latency: 5481/20374/26308/35935/47373 µs",
            ReportLabels { rate: "confirmed: ", latency: "confirm latency: " },
            2_813.0,
            20.374,
            47.373,
        );
        check(
            "id: t, time 6.006 s, sent: 930 msg/s, confirmed: 930 msg/s, nacked: 0 msg/s, received: 935 msg/s, \
             min/median/75th/95th/99th consumer latency: 16106/72522/85318/111836/131412 µs, \
             confirm latency: 1824/14906/20727/32878/40155 µs",
            ReportLabels { rate: "received: ", latency: "consumer latency: " },
            935.0,
            72.522,
            131.412,
        );
    }
}
