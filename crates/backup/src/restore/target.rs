//! Reads the value of `--until`.
//!
//! The meaning of a number and of `now` depends on the archive. They are a [`Target::Position`] until
//! [`Selection::resolve`] has replaced them.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use archive::Target;
use cli::output::note;
use tokio::time::{Instant, sleep};

use super::selection::{Selection, compare, describe_end, describe_omitted, parse_position};
use crate::catalog::{Catalog, Depth, Set};
use crate::repository::Repository;
use crate::{clock, input};

const NOW: &str = "now";
/// Marks a value as a position, as `@` marks it as a time.
const POSITION_PREFIX: &str = "position:";
/// A number can be a Unix time if that is at most this far from a set.
const PLAUSIBLE_MS: u64 = 365 * 86_400_000;
/// The length of a Unix time in microseconds, and so of the revisions of a restored coordinator.
const RESTORED_REVISION_DIGITS: usize = 16;
/// The time within which a running archiver extends its set, in addition to its interval.
const EXTENSION_MS: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn parse_target(text: &str) -> Result<Target, String> {
    let lower = input::clean(text).to_ascii_lowercase();
    if lower == "latest" {
        return Ok(Target::Latest);
    }
    // Quartet prints no position with a leading zero.
    let is_padded = lower.split(':').any(|number| number.len() == 2 && number.starts_with('0'));
    if is_padded && is_time_of_day(&lower) {
        return Err(format!(
            "this could be a time of day or a position; add the date, or write {POSITION_PREFIX}{lower}"
        ));
    }
    if lower == NOW || parse_position(lower.trim_start_matches(POSITION_PREFIX)).is_some() {
        return Ok(Target::Position(lower));
    }
    clock::parse_time(text).map(Target::Time)
}

fn is_time_of_day(text: &str) -> bool {
    let numbers = parse_position(text).unwrap_or_default();
    let has_two_digits = text.split(':').skip(1).all(|number| number.len() == 2);
    has_two_digits && matches!(numbers[..], [0..24, 0..60] | [0..24, 0..60, 0..60])
}

impl Selection {
    /// Settles the meaning of the target, and loads a catalog from which it can be restored.
    pub(crate) async fn resolve(
        &mut self,
        repository: &Repository,
        depth: Depth,
    ) -> Result<Catalog> {
        Box::pin(self.resolve_at(repository, depth, clock::now_ms())).await
    }

    pub(crate) async fn resolve_at(
        &mut self,
        repository: &Repository,
        depth: Depth,
        now_ms: u64,
    ) -> Result<Catalog> {
        let mut catalog = Catalog::load_existing(repository, depth).await?;
        let is_now = self.until.position() == Some(NOW);
        if is_now {
            self.until = Target::Time(now_ms);
        } else if let Some(text) = self.until.position() {
            self.until = interpret(text, &catalog)?;
        }
        if let Some(wait) = self.time_to_wait(&catalog, now_ms) {
            let deadline = Instant::now() + wait;
            while self.is_after_end(&catalog) && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
                catalog = Catalog::load(repository, depth).await?;
            }
        }
        if is_now && self.choose(&catalog).is_err() {
            self.until = Target::Latest;
            let end = describe_end(self.choose(&catalog)?);
            let omission = format!("the archive does not reach the present; it ends at {end}");
            ensure!(self.allow_incomplete, "{omission}; pass --until latest to restore that point");
            note!("warning: {omission}");
        }
        // The complete listing can reveal a missing batch, after which another set may be better.
        loop {
            let set = self.choose(&catalog)?;
            if !set.is_summary() {
                if let Some(advice) = describe_omitted(&catalog, set) {
                    note!("warning: {advice}");
                }
                return Ok(catalog);
            }
            let number = set.number();
            catalog.complete(repository, number).await?;
        }
    }

    /// Returns the time for which a running archiver may still store a target that has passed.
    fn time_to_wait(&self, catalog: &Catalog, now_ms: u64) -> Option<Duration> {
        let newest = catalog.sets.last()?;
        let age_ms = now_ms.saturating_sub(newest.extended_ms());
        let wait_ms = newest.interval_ms().saturating_add(EXTENSION_MS).checked_sub(age_ms)?;
        let has_passed = matches!(self.until, Target::Time(time_ms) if time_ms <= now_ms);
        has_passed.then_some(Duration::from_millis(wait_ms))
    }

    fn is_after_end(&self, catalog: &Catalog) -> bool {
        let ends_before =
            |set: &Set| compare(&set.end, &self.until).is_some_and(|order| order.is_lt());
        catalog.sets.iter().all(ends_before) && self.choose(catalog).is_err()
    }
}

/// Decides whether a text that has the form of a position is one.
pub(crate) fn interpret(text: &str, catalog: &Catalog) -> Result<Target> {
    if let Some(position) = text.strip_prefix(POSITION_PREFIX) {
        return Ok(Target::Position(position.to_owned()));
    }
    let position = Target::Position(text.to_owned());
    let has_form = catalog.sets.iter().any(|set| compare(set.start(), &position).is_some());
    if !has_form && is_time_of_day(text) {
        bail!("the archive has no position {text}; for a time of day, add the date");
    }
    let Some(time_ms) = clock::parse_unix_time(text) else { return Ok(position) };
    if !has_form {
        return Ok(Target::Time(time_ms));
    }
    let is_near = |set: &Set| set.end.time_ms.abs_diff(time_ms) <= PLAUSIBLE_MS;
    if text.len() == RESTORED_REVISION_DIGITS || !catalog.sets.iter().any(is_near) {
        return Ok(position);
    }
    let has_reached = |set: &Set| compare(&set.end, &position).is_some_and(|order| order.is_ge());
    if catalog.sets.iter().any(has_reached) {
        bail!(
            "{text} could be a revision or the Unix time of {}; write {POSITION_PREFIX}{text} or @{text}",
            clock::format_time(time_ms)
        );
    }
    Ok(Target::Time(time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_target_equals_clean_one() {
        for (typed, clean) in [("LATEST\n", "latest"), (" Now", "now"), ("\"2:15\"\r\n", "2:15")] {
            assert_eq!(parse_target(typed), Ok(parse_target(clean).unwrap()), "{typed}");
        }
    }

    #[test]
    fn time_of_day_is_no_position() {
        for text in ["14:05", "09:30", "14:30:00"] {
            assert!(parse_target(text).unwrap_err().contains("add the date"), "{text}");
        }
    }
}
