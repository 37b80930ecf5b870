//! Driver for `KafkaLoad.java`, a closed-loop load generator on Kafka's Java producer.
//!
//! Kafka's own `kafka-producer-perf-test` cannot limit the number of unacknowledged messages, so
//! its load and latencies are not comparable with those of the other systems. One JVM runs all
//! cases, so that it warms up only once.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cli::output::note;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, timeout};

use crate::broker::cases::PublishCase;
use crate::cpu::CpuSnapshot;
use crate::host;
use crate::load_tool::{TOOL_TIMEOUT, Tool, first_error_line, spawn};
use crate::report::{LoadSummary, Sample};
use crate::systems::System;
use crate::systems::kafka::KEEP_COMPILER_THREADS;

const SOURCE: &str = include_str!("KafkaLoad.java");
/// Unmeasured load before each measurement.
const CASE_WARM_UP: Duration = Duration::from_secs(1);
/// One round of the JVM warm-up: the system, the batch size and the duration of each step. Single
/// messages run the request path most often, and write the least data.
const WARM_UP_ROUND: [(System, u16, Duration); 3] = [
    (System::KafkaDefault, 1, Duration::from_secs(3)),
    (System::Kafka, 100, Duration::from_millis(500)),
    (System::Kafka, 1, Duration::from_millis(1_500)),
];
const WARM_UP_BYTES: usize = 256;
/// The JVMs are warm once their compilers use less than this share of their CPU time in a round.
const WARM_COMPILER_SHARE: f64 = 0.1;
/// Matches HotSpot's `C1 CompilerThread0` and `C2 CompilerThread0`, which Linux truncates.
const COMPILER_THREAD: &str = "CompilerThre";

/// A running load generator. It is killed on drop.
pub(in crate::broker) struct Client<'a> {
    tool: &'a Tool<'a>,
    child: Child,
    pid: u32,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

/// Cumulative CPU time of the servers and the client.
struct JvmTimes {
    total: Duration,
    compilers: Duration,
}

impl<'a> Client<'a> {
    /// Writes the generator's source to `directory`, and starts it.
    pub(in crate::broker) fn start(tool: &'a Tool<'a>, directory: &Path) -> anyhow::Result<Self> {
        let source = directory.join("KafkaLoad.java");
        std::fs::write(&source, SOURCE)
            .with_context(|| format!("cannot write {}", source.display()))?;
        let servers: Vec<_> =
            tool.cluster.members.iter().map(|member| member.endpoint.to_string()).collect();
        let mut command = Command::new("java");
        command.args([KEEP_COMPILER_THREADS, "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"]);
        command.arg("-cp").arg(tool.path.join("*")).arg(source).arg(servers.join(","));
        let (mut child, pid) = spawn(command, Stdio::piped())?;
        let input = child.stdin.take().context("cannot connect to the Kafka client's stdin")?;
        let output = child.stdout.take().context("cannot connect to the Kafka client's stdout")?;
        Ok(Self { tool, child, pid, input, output: BufReader::new(output).lines() })
    }

    /// Publishes until the JVMs have compiled their hot code, or for about `limit`.
    #[expect(clippy::disallowed_methods, reason = "a benchmark is not a node")]
    pub(in crate::broker) async fn warm_up(
        &mut self,
        connections: u16,
        limit: Duration,
    ) -> anyhow::Result<()> {
        self.read("ready").await?;
        let nodes = self.tool.cluster.members.len().try_into()?;
        let start = Instant::now();
        let share = loop {
            let before = self.jvm_times()?;
            for (system, batch, length) in WARM_UP_ROUND {
                let case = PublishCase { nodes, batch, size: WARM_UP_BYTES, connections };
                self.start_step(&step(case, system, Duration::ZERO, length)).await?;
                self.read("result ").await?;
            }
            let after = self.jvm_times()?;
            let compilers = after.compilers.saturating_sub(before.compilers);
            let share = compilers.div_duration_f64(after.total.saturating_sub(before.total));
            if share < WARM_COMPILER_SHARE || start.elapsed() >= limit {
                break share;
            }
        };
        note!(
            "kafka: {} after {} s, with JIT compilation at {:.0}% of its CPU time",
            if share < WARM_COMPILER_SHARE {
                "warm"
            } else {
                "NOT WARM (see --kafka-warm-up-seconds)"
            },
            start.elapsed().as_secs(),
            share * 100.0
        );
        // The kernel would otherwise write the unsynced messages during a measurement.
        Ok(tokio::task::spawn_blocking(rustix::fs::sync).await?)
    }

    pub(in crate::broker) async fn measure(
        &mut self,
        case: PublishCase,
        system: System,
    ) -> anyhow::Result<Sample> {
        self.start_step(&step(case, system, CASE_WARM_UP, self.tool.window)).await?;
        let before = CpuSnapshot::read(self.tool.cluster, 0, self.pid);
        let result = self.read("result ").await?;
        let spent = CpuSnapshot::read(self.tool.cluster, 0, self.pid).since(&before);
        Ok(Sample::from_summary(&parse(&result)?, &spent))
    }

    /// Sends a step, and waits until its window starts.
    async fn start_step(&mut self, step: &str) -> anyhow::Result<()> {
        // If the client has exited, the read reports why.
        let _ = self.input.write_all(format!("{step}\n").as_bytes()).await;
        self.read("start").await.map(drop)
    }

    /// Returns the rest of the next line that starts with `prefix`.
    async fn read(&mut self, prefix: &str) -> anyhow::Result<String> {
        while let Some(line) = timeout(self.tool.window + TOOL_TIMEOUT, self.output.next_line())
            .await
            .context("timed out waiting for the Kafka client")?
            .context("cannot read the output of the Kafka client")?
        {
            if let Some(rest) = line.strip_prefix(prefix) {
                return Ok(rest.to_owned());
            }
        }
        bail!("the Kafka client exited early: {}", first_error_line(&mut self.child).await?)
    }

    fn jvm_times(&self) -> anyhow::Result<JvmTimes> {
        let servers = self.tool.cluster.members.iter().filter_map(|member| member.process.as_ref());
        let pids = servers.map(|server| server.pid()).chain([self.pid]);
        let total: Option<Duration> = pids.clone().map(host::cpu_time).sum();
        let compilers = pids.map(|pid| host::thread_cpu_time(pid, COMPILER_THREAD)).sum();
        let times = total.zip(compilers).map(|(total, compilers)| JvmTimes { total, compilers });
        times.context("cannot read the CPU time of Kafka's processes from /proc")
    }
}

/// Encodes a `Step` of the client.
fn step(case: PublishCase, system: System, warm_up: Duration, window: Duration) -> String {
    let PublishCase { connections, batch, size, .. } = case;
    let sync = !system.skips_sync();
    let warm_up_ms = warm_up.as_millis();
    let window_ms = window.as_millis();
    format!("{sync},{connections},{batch},{size},{warm_up_ms},{window_ms}")
}

/// Parses the message count, then the window and the p50, p99 and maximum latency in microseconds.
fn parse(result: &str) -> anyhow::Result<LoadSummary> {
    let values: Option<Vec<u64>> = result.split(' ').map(|value| value.parse().ok()).collect();
    let [messages, length, p50, p99, max] = values
        .and_then(|values| <[u64; 5]>::try_from(values).ok())
        .with_context(|| format!("cannot parse the Kafka client's result `{result}`"))?;
    ensure!(messages > 0, "Kafka acknowledged no messages");
    let ms = |us: u64| us as f64 / 1e3;
    Ok(LoadSummary {
        requests: messages as f64,
        length: Duration::from_micros(length),
        p50_ms: ms(p50),
        p99_ms: ms(p99),
        max_ms: ms(max),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_result_is_parsed() {
        let summary = parse("90000 3000000 1500 7250 12000").unwrap();
        assert_eq!((summary.requests, summary.length), (90_000.0, Duration::from_secs(3)));
        assert_eq!((summary.p50_ms, summary.p99_ms, summary.max_ms), (1.5, 7.25, 12.0));
        for result in ["", "1 2 3 4", "1 2 3 4 x", "0 3000000 0 0 0"] {
            assert!(parse(result).is_err(), "{result}");
        }
    }

    #[test]
    fn step_requests_sync_unless_system_has_default_durability() {
        let case = PublishCase { nodes: 3, batch: 100, size: 256, connections: 64 };
        let encoded = |system| step(case, system, CASE_WARM_UP, Duration::from_secs(3));
        assert_eq!(encoded(System::Kafka), "true,64,100,256,1000,3000");
        assert_eq!(encoded(System::KafkaDefault), "false,64,100,256,1000,3000");
    }
}
