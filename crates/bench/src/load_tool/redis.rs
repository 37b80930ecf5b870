//! Driver for `redis-benchmark`, which speaks Redis's own protocol.

use std::time::Duration;

use anyhow::Context;
use tokio::process::Command;

use super::{Tool, calibrate};
use crate::report::{LoadSummary, Sample};

/// Measures one command, with `pipeline` commands in flight on each connection. `arguments` are
/// further options, followed by the command. All requests go to the primary.
pub(crate) async fn measure(
    tool: &Tool<'_>,
    connections: u16,
    pipeline: u16,
    arguments: &[&str],
) -> anyhow::Result<Sample> {
    let (host, port) = tool.cluster.members[0].endpoint.host_and_port();
    let command = |requests: u64| {
        let mut command = Command::new(&tool.path);
        command
            .args(["-h", host, "-p", port, "--csv", "-n", &requests.to_string()])
            .args(["-c", &connections.to_string(), "-P", &pipeline.to_string()])
            .args(arguments);
        command
    };
    calibrate::measure(tool, u64::from(connections) * u64::from(pipeline), command, parse).await
}

/// Parses the CSV result, normalized to one second. The columns are `test`, `rps`, and the average,
/// minimum, p50, p95, p99 and maximum latency in milliseconds.
fn parse(output: &str) -> anyhow::Result<LoadSummary> {
    let line = output.lines().rfind(|line| line.starts_with('"') && !line.starts_with("\"test\""));
    let line = line.context("the output of redis-benchmark contains no result")?;
    let values: Vec<f64> =
        line.split(',').skip(1).filter_map(|field| field.trim_matches('"').parse().ok()).collect();
    let [per_second, _, _, p50_ms, _, p99_ms, max_ms] = values[..]
        .try_into()
        .context("cannot parse the redis-benchmark result; expected the format of version 7.0")?;
    Ok(LoadSummary { requests: per_second, length: Duration::from_secs(1), p50_ms, p99_ms, max_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_benchmark_output_is_parsed() {
        let output = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\",\"p95_latency_ms\",\
                      \"p99_latency_ms\",\"max_latency_ms\"\n\
                      \"XADD bench * data wId/Ip\",\"6430.87\",\"9.317\",\"0.784\",\"8.079\",\"19.519\",\"23.263\",\"32.175\"\n";
        let summary = parse(output).unwrap();
        assert_eq!(summary.requests, 6430.87);
        assert_eq!((summary.p50_ms, summary.p99_ms, summary.max_ms), (8.079, 23.263, 32.175));
        assert_eq!(
            parse(&output.replace("XADD bench * data", "SET key")).unwrap().requests,
            6430.87
        );
        assert!(parse(output.lines().next().unwrap()).is_err());
        assert!(parse("Could not connect").is_err());
    }
}
