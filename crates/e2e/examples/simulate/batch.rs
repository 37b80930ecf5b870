//! Runs many seeds. Each has its own process, because libraries keep counters in global variables.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::{Options, Report, Scenario};

/// The unit of the times in `/proc/self/stat`.
const TICKS_PER_SECOND: f64 = 100.0;
/// Lines of a failed run's error output that the summary shows.
const SHOWN_LINES: usize = 12;

#[derive(Default)]
struct Totals {
    passed: u64,
    failed: u64,
    simulated: Duration,
    longest_stall: Duration,
}

pub(crate) fn run(options: &Options) -> ExitCode {
    let started = AtomicU64::new(0);
    let next_seed = || {
        let position = started.fetch_add(1, Ordering::Relaxed);
        (position < options.seeds).then(|| options.first.wrapping_add(position))
    };
    let work =
        || std::iter::from_fn(next_seed).map(|seed| check(options, seed)).collect::<Vec<_>>();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    summarize(&outcomes);
    let has_failed = outcomes.iter().any(|(_, report)| report.is_none());
    if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs one seed, and prints the cause if it fails.
fn check(options: &Options, seed: u64) -> (Scenario, Option<Report>) {
    let scenario = options.scenario_of(seed);
    let outcome = run_in_new_process(scenario, seed).and_then(|first| {
        if options.twice && run_in_new_process(scenario, seed)? != first {
            return Err("two runs of the seed have different traces".to_owned());
        }
        Ok(first)
    });
    if let Err(cause) = &outcome {
        let replay = format!("scripts/chaos simulate --scenario {} --seed {seed}", scenario.name());
        eprintln!("seed {seed} failed; replay it with: {replay}\n{cause}\n");
    }
    (scenario, outcome.ok())
}

fn run_in_new_process(scenario: Scenario, seed: u64) -> Result<Report, String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--scenario", &scenario.name(), "--seed", &seed.to_string()]);
    let output = command.output().unwrap();
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<_> = errors.trim().lines().take(SHOWN_LINES).collect();
        return Err(format!("{}\n({})", lines.join("\n"), output.status));
    }
    // The report follows the nodes' log.
    let log = String::from_utf8_lossy(&output.stdout);
    let report = log.lines().rev().find_map(|line| serde_json::from_str(line).ok());
    report.ok_or_else(|| "the run printed no report".to_owned())
}

fn summarize(outcomes: &[(Scenario, Option<Report>)]) {
    let mut by_scenario = BTreeMap::<Scenario, Totals>::new();
    for (scenario, report) in outcomes {
        let totals = by_scenario.entry(*scenario).or_default();
        let Some(report) = report else {
            totals.failed += 1;
            continue;
        };
        totals.passed += 1;
        totals.simulated += report.simulated;
        totals.longest_stall = totals.longest_stall.max(report.longest_stall);
    }
    for (scenario, Totals { passed, failed, longest_stall, .. }) in &by_scenario {
        let name = scenario.name();
        println!(
            "{name}: {passed} seeds passed and {failed} failed; longest stall {longest_stall:.1?}"
        );
    }
    let simulated: Duration = by_scenario.values().map(|totals| totals.simulated).sum();
    let hours = simulated.as_secs_f64() / 3600.0;
    let minutes = cpu_seconds_of_children() / 60.0;
    println!("{hours:.2} simulated hours in {minutes:.1} CPU minutes");
}

fn cpu_seconds_of_children() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    // proc_pid_stat(5): `cutime` and `cstime` are fields 16 and 17, and the name is field 2.
    let ticks =
        fields.split_whitespace().skip(13).take(2).map(|ticks| ticks.parse::<f64>().unwrap());
    ticks.sum::<f64>() / TICKS_PER_SECOND
}
