//! The broker's throughput table, with Quartet's ratio to each baseline.

use cli::output::say;
use serde::Serialize;

use super::tools;
use crate::report::{self, Sample};
use crate::systems::System;
use crate::table::{self, optional};

/// One row of the throughput table.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    pub(super) operation: String,
    pub(super) nodes: u16,
    pub(super) system: System,
    pub(super) client: &'static str,
    /// The event that precedes an acknowledgement.
    acknowledges_after: &'static str,
    /// True if an acknowledged message is at least as durable as in Quartet.
    pub(super) equal_durability: bool,
    /// Each message counts as a request, including those in a batch.
    pub(super) median: Sample,
    /// Quartet's message rate divided by this system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quartet_rate: Option<f64>,
    /// The same ratio, per second of server CPU time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quartet_per_core: Option<f64>,
    pub(super) runs: Vec<Sample>,
}

impl Row {
    /// `runs` must not be empty.
    pub(super) fn new(operation: String, nodes: u16, system: System, runs: Vec<Sample>) -> Self {
        Self {
            operation,
            nodes,
            system,
            client: tools::name(system),
            acknowledges_after: acknowledges_after(system, nodes),
            // Redis replicates asynchronously.
            equal_durability: !system.skips_sync() && (system != System::Redis || nodes == 1),
            median: Sample::combine(&runs),
            quartet_rate: None,
            quartet_per_core: None,
            runs,
        }
    }
}

const fn acknowledges_after(system: System, nodes: u16) -> &'static str {
    match (system, nodes) {
        (System::RedisDefault, _) => "memory write, no fsync",
        (System::KafkaDefault | System::NatsDefault, 1) => "write, no fsync",
        (System::KafkaDefault, _) => "write on all nodes, no fsync",
        (System::NatsDefault, _) => "write on a majority, no fsync",
        (_, 1) => "fsync",
        (System::Kafka, _) => "fsync on all nodes",
        (System::Redis, _) => "fsync on the primary only",
        _ => "fsync on a majority",
    }
}

/// Sets the ratios of each baseline row, from Quartet's row for the same case.
pub(super) fn with_ratios(mut rows: Vec<Row>) -> Vec<Row> {
    let quartet_rows: Vec<Row> =
        rows.iter().filter(|row| row.system == System::Quartet).cloned().collect();
    for row in rows.iter_mut().filter(|row| row.system != System::Quartet) {
        let same_case = |other: &&Row| other.operation == row.operation && other.nodes == row.nodes;
        let Some(quartet) = quartet_rows.iter().find(same_case) else { continue };
        let cpu = |row: &Row| row.median.cpu_us_per_request.total();
        row.quartet_rate =
            Some(quartet.median.requests_per_second / row.median.requests_per_second);
        row.quartet_per_core =
            cpu(row).zip(cpu(quartet)).map(|(baseline, quartet)| baseline / quartet);
    }
    rows
}

pub(super) fn print<'a>(title: &str, rows: impl Iterator<Item = &'a Row> + Clone) {
    if rows.clone().next().is_none() {
        return;
    }
    let cells = |row: &Row| {
        let admission = row.median.admission;
        [
            ("OPERATION", row.operation.clone()),
            ("NODES", row.nodes.to_string()),
            ("SYSTEM", format!("{}, {}", row.system.name(), row.client)),
            ("ACKNOWLEDGES AFTER", row.acknowledges_after.to_owned()),
            ("MESSAGES/S", format!("{:.0}", row.median.requests_per_second)),
            ("RATIO", report::format_ratio(row.quartet_rate)),
            ("P50 MS", format!("{:.2}", row.median.p50_ms)),
            ("P99 MS", format!("{:.2}", row.median.p99_ms)),
            (
                "REJECTED %",
                optional(admission.map(|admission| admission.rejected_share * 100.0), 1),
            ),
            (
                "P99 WITH RETRIES",
                optional(admission.map(|admission| admission.p99_with_retries_ms), 2),
            ),
            ("ERRORS", row.median.errors.to_string()),
            ("SERVER CPU US", report::servers(&row.median.cpu_us_per_request)),
            ("RATIO PER CORE", report::format_ratio(row.quartet_per_core)),
            ("CLIENT CPU US", optional(row.median.cpu_us_per_request.generator, 1)),
            ("OTHER CORES", optional(row.median.other_cores, 2)),
            ("WAKEUPS", optional(row.median.wakeups_per_request, 2)),
            ("SWITCHES", optional(row.median.context_switches_per_request, 2)),
        ]
    };
    table::print(title, &[0, 2, 3], rows.clone().map(cells));
    say!(
        "RATIO: Quartet's rate divided by this system's. PER CORE: per second of server CPU time."
    );
    if rows.clone().any(|row| row.median.admission.is_some()) {
        say!("REJECTED: attempts that got an overload response and were retried.");
        say!("P50, P99: accepted attempts. P99 WITH RETRIES: ms from first attempt to success.");
    }
    say!("CPU US: microseconds per message. OTHER CORES: cores used by other processes.");
    say!(
        "WAKEUPS, SWITCHES: wakeups and all context switches of the servers' threads per message."
    );
    for Row { operation, nodes, system, median, .. } in rows {
        let prefix = format!("{}, {operation}, {nodes}-node cluster: ", system.name());
        table::print_error(&prefix, median.first_error.as_deref());
    }
}
