//! Calibration for tools that take a message count instead of a duration.

use std::time::Duration;

use anyhow::ensure;
use tokio::process::Command;

use super::Tool;
use crate::report::{LoadSummary, Sample};

/// A trial must last longer than this share of the window.
const MIN_TRIAL_SHARE: f64 = 0.25;
/// A trial that was too short is repeated with enough requests for this share of the window.
const NEXT_TRIAL_SHARE: f64 = 0.35;
/// Limits the growth from one trial to the next, because a very short trial overestimates the rate.
const MAX_TRIAL_GROWTH: u64 = 16;

/// Uses trial runs to find the request count that fills the window, then measures with that count.
/// Every count is a multiple of `step`. `parse` must normalize the tool's output to one second.
pub(crate) async fn measure(
    tool: &Tool<'_>,
    step: u64,
    command: impl Fn(u64) -> Command,
    parse: fn(&str) -> anyhow::Result<LoadSummary>,
) -> anyhow::Result<Sample> {
    let Tool { cluster, window, .. } = *tool;
    let mut trial = step;
    let requests = loop {
        let rate = parse(&super::run(command(trial), cluster).await?.output)?.requests;
        ensure!(rate > 0.0, "the trial run completed no requests");
        let per_window = rate * window.as_secs_f64();
        if trial as f64 > per_window * MIN_TRIAL_SHARE {
            break round_up(per_window, step);
        }
        trial = next_trial(trial, per_window, step);
    };
    let run = super::run(command(requests), cluster).await?;
    let per_second = parse(&run.output)?;
    let length = Duration::from_secs_f64(requests as f64 / per_second.requests);
    let summary = LoadSummary { requests: requests as f64, length, ..per_second };
    Ok(Sample::from_summary(&summary, &run.spent))
}

fn next_trial(trial: u64, per_window: f64, step: u64) -> u64 {
    round_up((per_window * NEXT_TRIAL_SHARE).min((trial * MAX_TRIAL_GROWTH) as f64), step)
}

fn round_up(requests: f64, step: u64) -> u64 {
    (requests as u64).div_ceil(step).max(1) * step
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_trial_is_multiple_of_step_and_grows_by_limited_factor() {
        assert_eq!(next_trial(64, 1_000.0, 64), 384);
        // redis-benchmark reports an infinite rate for a run of less than 1 ms.
        assert_eq!(next_trial(64, f64::INFINITY, 64), 1_024);
    }
}
