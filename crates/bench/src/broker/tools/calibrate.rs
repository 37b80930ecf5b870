//! Calibration for tools that take a message count instead of a duration.

use std::time::Duration;

use anyhow::ensure;
use tokio::process::Command;

use crate::broker::cases::{PublishCase, Tool};
use crate::load_tool;
use crate::report::{LoadSummary, Sample};

/// A trial must last longer than the window divided by this.
const TRIAL_DIVISOR: u32 = 4;
/// A trial that was too short is repeated with this many times as many messages.
const TRIAL_GROWTH: u64 = 4;

/// Uses trial runs to find the message count that fills the window, then measures with that count.
/// `parse` must normalize the tool's output to one second.
pub(super) async fn measure(
    tool: &Tool<'_>,
    case: PublishCase,
    command: impl Fn(u64) -> Command,
    parse: fn(&str) -> anyhow::Result<LoadSummary>,
) -> anyhow::Result<Sample> {
    let Tool { cluster, window, .. } = *tool;
    let step = u64::from(case.connections) * u64::from(case.batch);
    let mut trial_messages = step;
    let messages = loop {
        let rate = parse(&load_tool::run(command(trial_messages), cluster).await?.output)?.requests;
        ensure!(rate > 0.0, "the trial run published no messages");
        if Duration::from_secs_f64(trial_messages as f64 / rate) > window / TRIAL_DIVISOR {
            break ((rate * window.as_secs_f64()) as u64).div_ceil(step).max(1) * step;
        }
        trial_messages *= TRIAL_GROWTH;
    };
    let run = load_tool::run(command(messages), cluster).await?;
    let per_second = parse(&run.output)?;
    let length = Duration::from_secs_f64(messages as f64 / per_second.requests);
    let summary = LoadSummary { requests: messages as f64, length, ..per_second };
    Ok(Sample::from_summary(&summary, &run.spent))
}
