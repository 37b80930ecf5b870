//! Throughput results: samples, medians over runs, ratios to a baseline, and their table.

use std::collections::BTreeMap;
use std::time::Duration;

use cli::output::say;
use serde::Serialize;
use tokio::time::sleep_until;

use crate::cpu::{CpuSnapshot, CpuSpent};
use crate::load::{Load, Stats, Window};
use crate::systems::{Cluster, System};
use crate::table::{self, optional};

/// The result of one run of one case.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Sample {
    pub(crate) requests_per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_error: Option<String>,
    /// Present if the generator retries after overload responses. The latencies above are then
    /// those of the accepted attempts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) admission: Option<Admission>,
    pub(crate) cpu_us_per_request: CpuPerRequest,
    /// How often a thread of a server slept and was woken.
    pub(crate) wakeups_per_request: Option<f64>,
    /// The wakeups, and the times that a thread of a server was preempted.
    pub(crate) context_switches_per_request: Option<f64>,
    /// Number of cores that other processes kept busy. A high value makes the run unreliable.
    pub(crate) other_cores: Option<f64>,
}

/// The effect of the server's admission control on a generator that retries.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Admission {
    /// Share of the attempts that received an overload response, from 0 to 1.
    pub(crate) rejected_share: f64,
    /// Time from a request's first attempt to its success.
    pub(crate) p99_with_retries_ms: f64,
}

/// User plus system time per request, in microseconds. `None` if it cannot be read.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct CpuPerRequest {
    /// One entry per server, the leader's first.
    pub(crate) servers: Option<Vec<f64>>,
    pub(crate) generator: Option<f64>,
}

/// The request count and latencies that a load generator reports for one window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadSummary {
    pub(crate) requests: f64,
    pub(crate) length: Duration,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// NaN if the generator does not report it.
    pub(crate) max_ms: f64,
}

impl CpuPerRequest {
    /// Returns the sum over all servers.
    pub(crate) fn total(&self) -> Option<f64> {
        self.servers.as_ref().map(|servers| servers.iter().sum())
    }
}

impl Sample {
    /// Runs the built-in generator. Each request counts as `batch` requests.
    pub(crate) async fn of_load(
        load: Load,
        cluster: &Cluster,
        leader: usize,
        batch: u16,
    ) -> anyhow::Result<Self> {
        let window = load.window;
        let work = async {
            let mut stats = load.run().await?;
            stats.completed *= u64::from(batch);
            stats.rejected *= u64::from(batch);
            Ok(stats)
        };
        Self::measure(work, window, cluster, leader).await
    }

    /// Awaits `work`, which generates load from this process, and measures CPU time during `window`.
    pub(crate) async fn measure(
        work: impl Future<Output = anyhow::Result<Stats>>,
        window: Window,
        cluster: &Cluster,
        leader: usize,
    ) -> anyhow::Result<Self> {
        let cpu = async {
            sleep_until(window.start).await;
            let before = CpuSnapshot::now(cluster, leader);
            sleep_until(window.end).await;
            CpuSnapshot::now(cluster, leader).since(&before)
        };
        let (stats, spent) = tokio::join!(work, cpu);
        let stats = stats?;
        let summary = LoadSummary {
            requests: stats.completed as f64,
            length: window.end - window.start,
            p50_ms: stats.quantile_ms(0.5),
            p99_ms: stats.quantile_ms(0.99),
            max_ms: stats.max_ms(),
        };
        let sample = Self::from_summary(&summary, &spent);
        let admission = stats.quantile_with_retries_ms(0.99).map(|p99_with_retries_ms| Admission {
            rejected_share: stats.rejected as f64
                / (stats.rejected + stats.completed).max(1) as f64,
            p99_with_retries_ms,
        });
        Ok(Self { errors: stats.errors, first_error: stats.first_error, admission, ..sample })
    }

    /// Returns a sample without errors. Third-party generators exit on their first error.
    pub(crate) fn from_summary(summary: &LoadSummary, spent: &CpuSpent) -> Self {
        let per_request = |spent: Duration| spent.as_secs_f64() * 1e6 / summary.requests;
        let has_requests = summary.requests > 0.0;
        let servers = spent.servers.as_ref().filter(|_| has_requests);
        let switches = spent.server_switches.filter(|_| has_requests);
        let count_per_request = |count: u64| count as f64 / summary.requests;
        Self {
            requests_per_second: summary.requests / summary.length.as_secs_f64(),
            p50_ms: summary.p50_ms,
            p99_ms: summary.p99_ms,
            max_ms: summary.max_ms,
            errors: 0,
            first_error: None,
            admission: None,
            cpu_us_per_request: CpuPerRequest {
                servers: servers.map(|all| all.iter().copied().map(per_request).collect()),
                generator: spent.generator.filter(|_| has_requests).map(per_request),
            },
            wakeups_per_request: switches.map(|switches| count_per_request(switches.voluntary)),
            context_switches_per_request: switches
                .map(|switches| count_per_request(switches.voluntary + switches.involuntary)),
            other_cores: spent.other_cores(summary.length),
        }
    }

    /// Returns the median of each field, except for the largest maximum and the total of errors.
    pub(crate) fn combine(runs: &[Self]) -> Self {
        let server_count = runs[0].cpu_us_per_request.servers.as_ref().map_or(0, Vec::len);
        let server = |index: usize| {
            optional_median(runs, |run| {
                run.cpu_us_per_request.servers.as_ref()?.get(index).copied()
            })
        };
        let servers: Option<Vec<f64>> = (0..server_count).map(server).collect();
        let admissions: Option<Vec<Admission>> = runs.iter().map(|run| run.admission).collect();
        Self {
            requests_per_second: median_by(runs, |run| run.requests_per_second),
            p50_ms: median_by(runs, |run| run.p50_ms),
            p99_ms: median_by(runs, |run| run.p99_ms),
            max_ms: maximum(runs.iter().map(|run| run.max_ms)),
            errors: runs.iter().map(|run| run.errors).sum(),
            first_error: runs.iter().find_map(|run| run.first_error.clone()),
            admission: admissions.map(|runs| Admission {
                rejected_share: median_by(&runs, |run| run.rejected_share),
                p99_with_retries_ms: median_by(&runs, |run| run.p99_with_retries_ms),
            }),
            cpu_us_per_request: CpuPerRequest {
                servers: servers.filter(|servers| !servers.is_empty()),
                generator: optional_median(runs, |run| run.cpu_us_per_request.generator),
            },
            wakeups_per_request: optional_median(runs, |run| run.wakeups_per_request),
            context_switches_per_request: optional_median(runs, |run| {
                run.context_switches_per_request
            }),
            other_cores: optional_median(runs, |run| run.other_cores),
        }
    }
}

/// One row of the throughput table.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) operation: &'static str,
    pub(crate) connections: u16,
    pub(crate) system: System,
    pub(crate) api: &'static str,
    pub(crate) median: Sample,
    /// Comparison with a baseline that ran the same operation with the same connection count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ratio: Option<Ratio>,
    pub(crate) runs: Vec<Sample>,
}

/// Quartet's result divided by the baseline's.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Ratio {
    pub(crate) to: System,
    pub(crate) requests_per_second: f64,
    pub(crate) p99: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server_cpu: Option<f64>,
}

impl Row {
    /// `runs` must not be empty.
    pub(crate) fn new(
        operation: &'static str,
        connections: u16,
        system: System,
        api: &'static str,
        runs: Vec<Sample>,
    ) -> Self {
        let median = Sample::combine(&runs);
        Self { operation, connections, system, api, median, ratio: None, runs }
    }
}

/// Samples of all runs, grouped and ordered by operation, connection count, system and API.
pub(crate) struct Samples<O>(BTreeMap<(O, u16, System, &'static str), Vec<Sample>>);

impl<O: Ord> Samples<O> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn add(
        &mut self,
        operation: O,
        connections: u16,
        system: System,
        api: &'static str,
        sample: Sample,
    ) {
        self.0.entry((operation, connections, system, api)).or_default().push(sample);
    }

    /// Returns one row per group, with the ratios set.
    pub(crate) fn into_rows(self, name: fn(O) -> &'static str) -> Vec<Row> {
        let mut rows = Vec::new();
        for ((operation, connections, system, api), runs) in self.0 {
            rows.push(Row::new(name(operation), connections, system, api, runs));
        }
        compare(&mut rows);
        rows
    }
}

/// Sets the ratio of each Quartet row that has a baseline. Of several baselines, the one with the
/// least CPU time per request is used. A system that does not sync its writes is no baseline.
pub(crate) fn compare(rows: &mut [Row]) {
    let is_baseline = |row: &&Row| row.system != System::Quartet && !row.system.skips_sync();
    let baselines: Vec<Row> = rows.iter().filter(is_baseline).cloned().collect();
    for row in rows.iter_mut().filter(|row| row.system == System::Quartet) {
        let same = |baseline: &&Row| {
            baseline.operation == row.operation && baseline.connections == row.connections
        };
        let cost = |baseline: &&Row| baseline.median.cpu_us_per_request.total().unwrap_or(f64::MAX);
        let cheapest =
            baselines.iter().filter(same).min_by(|one, other| cost(one).total_cmp(&cost(other)));
        row.ratio = cheapest.map(|baseline| Ratio {
            to: baseline.system,
            requests_per_second: row.median.requests_per_second
                / baseline.median.requests_per_second,
            p99: row.median.p99_ms / baseline.median.p99_ms,
            server_cpu: row
                .median
                .cpu_us_per_request
                .total()
                .zip(baseline.median.cpu_us_per_request.total())
                .map(|(quartet, other)| quartet / other),
        });
    }
}

pub(crate) fn print(title: &str, rows: &[Row]) {
    if rows.is_empty() {
        return;
    }
    let cells = |row: &Row| {
        let median = &row.median;
        let ratio = row.ratio.as_ref();
        [
            ("OPERATION", row.operation.to_owned()),
            ("CONNECTIONS", row.connections.to_string()),
            ("SYSTEM", format!("{} {}", row.system.name(), row.api)),
            ("REQUESTS/S", format!("{:.0}", median.requests_per_second)),
            ("RATIO", format_ratio(ratio.map(|ratio| ratio.requests_per_second))),
            ("P50 MS", format!("{:.2}", median.p50_ms)),
            ("P99 MS", format!("{:.2}", median.p99_ms)),
            ("RATIO", format_ratio(ratio.map(|ratio| ratio.p99))),
            ("MAX MS", format!("{:.1}", median.max_ms)),
            ("ERRORS", median.errors.to_string()),
            ("SERVER CPU US", servers(&median.cpu_us_per_request)),
            ("RATIO", format_ratio(ratio.and_then(|ratio| ratio.server_cpu))),
            ("GENERATOR CPU US", optional(median.cpu_us_per_request.generator, 1)),
            ("OTHER CORES", optional(median.other_cores, 2)),
            ("WAKEUPS", optional(median.wakeups_per_request, 2)),
            ("SWITCHES", optional(median.context_switches_per_request, 2)),
        ]
    };
    table::print(title, &[0, 2], rows.iter().map(cells));
    say!(
        "RATIO: Quartet divided by the other system (of several, the one with the least CPU time)."
    );
    if rows.iter().any(|row| row.system.skips_sync()) {
        say!("A system named *-default acknowledges without fsync, and is not used for RATIO.");
    }
    say!("CPU US: microseconds per request. OTHER CORES: cores used by other processes.");
    say!(
        "WAKEUPS, SWITCHES: wakeups and all context switches of the servers' threads per request."
    );
    for Row { operation, connections, system, api, median, .. } in rows {
        let prefix = format!("{} {api}, {operation}, {connections} connections: ", system.name());
        table::print_error(&prefix, median.first_error.as_deref());
    }
}

/// Formats the servers' CPU time as `96 = 52+23+21`, the leader's first.
pub(crate) fn servers(cpu: &CpuPerRequest) -> String {
    let (Some(servers), Some(total)) = (&cpu.servers, cpu.total()) else { return String::new() };
    let each: Vec<String> = servers.iter().map(|cpu| format!("{cpu:.0}")).collect();
    if each.len() == 1 {
        return each.concat();
    }
    format!("{total:.0} = {}", each.join("+"))
}

pub(crate) fn format_ratio(ratio: Option<f64>) -> String {
    ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}x"))
}

/// Returns the median, or NaN if there are no values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        count if count % 2 == 1 => values[count / 2],
        count => f64::midpoint(values[count / 2 - 1], values[count / 2]),
    }
}

/// Returns the median of one field over all runs.
pub(crate) fn median_by<T>(runs: &[T], field: impl Fn(&T) -> f64) -> f64 {
    median(runs.iter().map(field))
}

/// Like [`median_by`], but `None` if any run lacks the value.
pub(crate) fn optional_median<T>(runs: &[T], field: impl Fn(&T) -> Option<f64>) -> Option<f64> {
    runs.iter().map(field).collect::<Option<Vec<f64>>>().map(median)
}

/// Returns the largest value, or 0 if there are none.
pub(crate) fn maximum(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Sample {
        /// Returns a sample of one server, without errors.
        pub(crate) fn stub(requests_per_second: f64, p99_ms: f64, cpu_us: f64) -> Self {
            Self {
                requests_per_second,
                p50_ms: 1.0,
                p99_ms,
                max_ms: 1.0,
                errors: 0,
                first_error: None,
                admission: None,
                cpu_us_per_request: CpuPerRequest { servers: Some(vec![cpu_us]), generator: None },
                wakeups_per_request: None,
                context_switches_per_request: None,
                other_cores: None,
            }
        }
    }

    fn row(system: System, connections: u16, rates: &[f64]) -> Row {
        let run = |&rate: &f64| Sample {
            max_ms: rate,
            errors: 1,
            cpu_us_per_request: CpuPerRequest { servers: Some(vec![rate, 1.0]), generator: None },
            ..Sample::stub(rate, 2.0, 0.0)
        };
        Row::new("put", connections, system, "/v3/kv", rates.iter().map(run).collect())
    }

    #[test]
    fn row_has_median_rate_largest_maximum_and_total_errors() {
        let median = row(System::Quartet, 1, &[30.0, 10.0, 20.0]).median;
        assert_eq!((median.requests_per_second, median.max_ms, median.errors), (20.0, 30.0, 3));
        assert_eq!(median.cpu_us_per_request.total(), Some(21.0));
    }

    #[test]
    fn ratio_requires_baseline_with_same_connection_count() {
        let mut rows = [
            row(System::Quartet, 1, &[30.0]),
            row(System::Quartet, 64, &[90.0]),
            row(System::Etcd, 64, &[30.0]),
        ];
        compare(&mut rows);
        assert!(rows[0].ratio.is_none() && rows[2].ratio.is_none());
        assert_eq!(rows[1].ratio.as_ref().map(|ratio| ratio.requests_per_second), Some(3.0));
    }

    #[test]
    fn ratio_ignores_system_that_does_not_sync() {
        let mut rows = [
            row(System::Quartet, 64, &[90.0]),
            row(System::RedisDefault, 64, &[10.0]),
            row(System::Redis, 64, &[30.0]),
        ];
        compare(&mut rows);
        assert_eq!(rows[0].ratio.as_ref().map(|ratio| ratio.to), Some(System::Redis));
    }

    #[test]
    fn median_of_even_count_is_mean_of_middle_values() {
        assert_eq!(median([4.0, 1.0, 2.0, 100.0]), 3.0);
        assert!(median([]).is_nan());
    }
}
