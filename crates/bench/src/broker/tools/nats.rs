//! Driver for `nats bench js pub`, in `sync` mode for single messages.
//!
//! Batches use `atomic` mode if the server syncs, because it then syncs once per batch, whereas a
//! single node syncs every message of a `fast` batch. Otherwise they use `fast` mode.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::broker::cases::PublishCase;
use crate::load_tool::{self, Tool, calibrate};
use crate::report::{LoadSummary, Sample};

/// A NATS cluster accepts connections before it can create streams.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The default of 5 s is too short for a batch that waits behind those of all other clients.
const PUBLISH_TIMEOUT: &str = "60s";

pub(super) async fn publish(tool: &Tool<'_>, case: PublishCase) -> anyhow::Result<Sample> {
    create_stream(tool, case).await?;
    let step = u64::from(case.connections) * u64::from(case.batch);
    calibrate::measure(tool, step, |messages| command(tool, case, messages), parse).await
}

/// Creates the stream by publishing one request with `--create`.
async fn create_stream(tool: &Tool<'_>, case: PublishCase) -> anyhow::Result<()> {
    let stream = stream(case);
    let replicas = tool.cluster.members.len().to_string();
    let start = Instant::now();
    loop {
        let mut command = command(tool, PublishCase { connections: 1, ..case }, case.batch.into());
        command.args(["--create", "--storage", "file", "--replicas", &replicas]);
        let Err(error) = load_tool::run(command, tool.cluster).await else { return Ok(()) };
        ensure!(start.elapsed() < CREATE_TIMEOUT, "cannot create NATS stream {stream}: {error:#}");
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the name of the case's stream, which is also its subject: streams cannot share subjects.
fn stream(case: PublishCase) -> String {
    format!("bench-{}-{}", case.size, case.batch)
}

fn command(tool: &Tool<'_>, case: PublishCase, messages: u64) -> Command {
    let stream: &str = &stream(case);
    let servers: Vec<String> =
        tool.cluster.members.iter().map(|member| format!("nats://{}", member.endpoint)).collect();
    let mut command = Command::new(&tool.path);
    command.args(["--no-context", "--server", &servers.join(","), "--timeout", PUBLISH_TIMEOUT]);
    command.args(["bench", "js", "pub"]);
    if case.batch == 1 {
        command.arg("sync");
    } else {
        let mode = if tool.cluster.system.skips_sync() { "fast" } else { "atomic" };
        command.args([mode, "--batch", &case.batch.to_string()]);
    }
    command.args([stream, "--stream", stream]);
    command.args(["--no-progress", "--msgs", &messages.to_string()]);
    command.args(["--clients", &case.connections.to_string(), "--size", &case.size.to_string()]);
    command
}

/// Parses the results, normalized to one second, from these lines (a single client has no
/// `aggregated`):
/// ```text
/// … aggregated stats: 1,540 msgs/sec ~ …
/// latencies per operation min 529.08us | … | max 391,281.88us | … | P50 95,783.29us | … | P99 …
/// ```
fn parse(output: &str) -> anyhow::Result<LoadSummary> {
    let stats = output.lines().find(|line| line.contains(" stats: "));
    let per_second = stats.and_then(|line| number_after(line, "stats: "));
    let requests = per_second.context("the output of `nats bench` contains no message rate")?;
    let latency = |name: &str| {
        let line = output.lines().find(|line| line.contains("latencies per operation "));
        line.and_then(|line| number_after(line, name)).map_or(f64::NAN, |us| us / 1e3)
    };
    let (p50_ms, p99_ms, max_ms) = (latency("| P50 "), latency("| P99 "), latency("| max "));
    Ok(LoadSummary { requests, length: Duration::from_secs(1), p50_ms, p99_ms, max_ms })
}

/// Parses the number after `before`, ignoring thousands separators.
fn number_after(line: &str, before: &str) -> Option<f64> {
    let (_, rest) = line.split_once(before)?;
    let is_part = |c: char| c.is_ascii_digit() || c == '.' || c == ',';
    let end = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
    rest[..end].replace(',', "").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nats_bench_output_is_parsed() {
        let output = " NATS JetStream synchronous publisher aggregated stats: 1,540 msgs/sec ~ 135 KiB/sec\n \
                      message rates min 8 | avg 8 | max 8 | stddev 0 msgs\n \
                      latencies per operation min 529.08us | avg 117,952.51us | max 391,281.88us | \
                      stddev 148,405.41us | P50 95,783.29us | P90 250,598.28us | P99 385,010.69us | P99.9: 390,701.90us\n";
        let summary = parse(output).unwrap();
        assert_eq!(summary.requests, 1_540.0);
        assert_eq!((summary.p50_ms, summary.p99_ms), (95.783_29, 385.010_69));
        assert_eq!(summary.max_ms, 391.281_88);
        assert!(parse("nats: error: no servers").is_err());
    }
}
