//! The demo's final report.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;

use super::DemoArgs;
use super::expected::Totals;
use super::publish::PublishStats;
use super::{GATEWAY, REPLICA};
use crate::cluster::Cluster;
use crate::cluster::plan::Plan;
use crate::output::{Table, say};

/// The results of a run.
pub(crate) struct Report {
    pub(crate) expected: BTreeMap<String, Totals>,
    pub(crate) stored: BTreeMap<String, Totals>,
    pub(crate) published: PublishStats,
    pub(crate) outage: Duration,
    pub(crate) publishing: Duration,
    pub(crate) redelivered: u64,
    pub(crate) messages: u64,
}

impl Report {
    fn differing(&self) -> Vec<&str> {
        let same = |carrier: &&str| self.stored.get(*carrier) == self.expected.get(*carrier);
        self.expected.keys().map(String::as_str).filter(|carrier| !same(carrier)).collect()
    }

    /// Fails if the stored totals differ from the expected ones.
    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        let differing = self.differing();
        if !differing.is_empty() {
            bail!(
                "the stored totals of {} differ from the input; see the table",
                differing.join(", ")
            );
        }
        Ok(())
    }

    fn percentile(&self, percent: usize) -> Duration {
        let latencies = &self.published.latencies;
        let at = (latencies.len() * percent).div_ceil(100).saturating_sub(1);
        latencies.get(at).copied().unwrap_or_default()
    }
}

pub(crate) fn print(report: &Report, cluster: &Cluster, plan: &Plan, args: &DemoArgs) {
    say!("");
    table(report).print();
    say!("");
    let flights = report.published.latencies.len();
    let differing = report.differing();
    if differing.is_empty() {
        say!("  correct   all totals read from {} match the input", REPLICA.name());
    } else {
        say!(
            "  WRONG     the totals of {} of {} carriers differ from the input",
            differing.len(),
            report.expected.len()
        );
    }
    say!(
        "  published {flights} flights, one per request, in {:.1} s: {:.0} messages/s, p50 {}, p99 {}, max {}",
        report.publishing.as_secs_f64(),
        flights as f64 / report.publishing.as_secs_f64(),
        milliseconds(report.percentile(50)),
        milliseconds(report.percentile(99)),
        milliseconds(report.percentile(100)),
    );
    say!(
        "  survived  SIGKILL of the broker (down for {}); messages redelivered: {}, stored twice: {}",
        milliseconds(report.outage),
        report.redelivered,
        report.messages.saturating_sub(flights as u64),
    );
    print_next_steps(report, cluster, plan, args);
}

/// Builds the table of stored totals. A carrier that differs gets a second row with the expected
/// ones.
fn table(report: &Report) -> Table {
    let header = ["CARRIER", "FLIGHTS", "CANCELLED", "LATE 1 H+", "MINUTES LATE", ""];
    let mut table = Table::new(header);
    (1..header.len() - 1).for_each(|column| table.right(column));
    let mut sum = Totals::default();
    for (carrier, expected) in &report.expected {
        let stored = report.stored.get(carrier).copied().unwrap_or_default();
        let verdict = if stored == *expected { "" } else { "stored" };
        table.row(row(carrier, stored, verdict));
        if stored != *expected {
            table.row(row(carrier, *expected, "EXPECTED"));
        }
        sum.flights += stored.flights;
        sum.cancelled += stored.cancelled;
        sum.late += stored.late;
        sum.late_minutes += stored.late_minutes;
    }
    table.row(row("all", sum, ""));
    table
}

fn row(carrier: &str, totals: Totals, verdict: &str) -> [String; 6] {
    [
        carrier.to_owned(),
        totals.flights.to_string(),
        totals.cancelled.to_string(),
        totals.late.to_string(),
        totals.late_minutes.to_string(),
        verdict.to_owned(),
    ]
}

fn print_next_steps(report: &Report, cluster: &Cluster, plan: &Plan, args: &DemoArgs) {
    if let Some(trace_id) = &report.published.trace_id {
        let jaeger = args.jaeger.trim_end_matches('/');
        say!("  trace     {trace_id}: one flight through the gateway, broker and replica");
        match &plan.otlp {
            Some(_) => say!("            {jaeger}/trace/{trace_id}"),
            None => say!(
                "            to view traces, start Jaeger on this machine and run the demo again"
            ),
        }
    }
    if args.keep {
        say!("  explore   {}/docs", cluster.url(GATEWAY));
        say!("            quartet topic show flights; quartet kv --store replica ls demo/");
    } else {
        say!(
            "  next      start a cluster with `quartet up` (`scripts/up` in the sources), then run"
        );
        say!("            curl -i -X PUT localhost:8080/replica/v1/kv/color -d blue");
    }
    say!("");
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(stored: u64) -> Report {
        let totals =
            |flights| BTreeMap::from([("UA".to_owned(), Totals { flights, ..Totals::default() })]);
        Report {
            expected: totals(2),
            stored: totals(stored),
            published: PublishStats {
                latencies: (1..=100).map(Duration::from_millis).collect(),
                trace_id: None,
            },
            outage: Duration::ZERO,
            publishing: Duration::from_secs(1),
            redelivered: 0,
            messages: 2,
        }
    }

    #[test]
    fn missing_or_duplicate_flight_fails_verdict() {
        assert!(report(2).verdict().is_ok());
        assert!(report(1).verdict().unwrap_err().to_string().contains("UA"));
        assert!(report(3).verdict().is_err());
    }

    #[test]
    fn percentiles_use_nearest_rank() {
        let report = report(2);
        let found = [50, 99, 100].map(|percent| report.percentile(percent).as_millis());
        assert_eq!(found, [50, 99, 100]);
    }
}
