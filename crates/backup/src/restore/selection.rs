//! Chooses the set from which a target is restored, or explains why there is none.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use archive::Target;
use archive::lag::Lag;

use super::target::parse_target;
use crate::catalog::{Catalog, Set};
use crate::clock;
use crate::format::Point;

/// The options that select a point of an archive.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Selection {
    /// Last moment or position to include, such as 2026-12-30T14:05:00Z, "2026-12-30 15:05" (local
    /// time), "5 minutes ago", now, a Unix time, the output of `date`, or 4711. `operations` prints the
    /// value that undoes a mistake.
    #[arg(long, default_value = "latest", value_name = "TIME|POSITION", value_parser = parse_target)]
    pub(crate) until: Target,

    /// Use only the data of this cluster, as `list` shows it.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,

    /// Start from the base of this set, such as an older one if the newest is damaged.
    #[arg(long, value_name = "N")]
    pub(crate) set: Option<u64>,

    /// Accept a restore that omits something, such as the newest messages of an unavailable queue. The
    /// command then names each omission in a warning, instead of failing.
    #[arg(long)]
    pub(crate) allow_incomplete: bool,
}

/// Parses a position into numbers that compare in the order of the log.
pub(super) fn parse_position(text: &str) -> Option<Vec<u64>> {
    text.split(':').map(|number| number.parse().ok()).collect()
}

/// Compares `point` with the target. Returns `None` if the point has no position of the target's form.
pub(super) fn compare(point: &Point, target: &Target) -> Option<std::cmp::Ordering> {
    match target {
        Target::Time(time_ms) => Some(point.time_ms.cmp(time_ms)),
        Target::Position(position) => {
            let own = parse_position(&point.position)?;
            let wanted = parse_position(position)?;
            (own.len() == wanted.len()).then(|| own.cmp(&wanted))
        }
        _ => Some(std::cmp::Ordering::Less),
    }
}

/// Describes a target for a message.
pub(crate) fn describe(target: &Target) -> String {
    match target {
        Target::Time(time_ms) => clock::format_time(*time_ms),
        other => other.to_string(),
    }
}

/// Describes a point for a message.
pub(crate) fn describe_point(point: &Point) -> String {
    let time = clock::format_time(point.time_ms);
    match point.position.as_str() {
        "" => time,
        position => format!("{time} (position {})", position.escape_debug()),
    }
}

/// Describes the newest point of a set for a message.
pub(super) fn describe_end(set: &Set) -> String {
    describe_point(&Point { time_ms: set.end.newest_ms(), ..set.end.clone() })
}

/// Says where the archive has data of the groups that the base of `set` lacks.
pub(crate) fn describe_omitted(catalog: &Catalog, set: &Set) -> Option<String> {
    if !set.start().has_omitted_group() {
        return None;
    }
    let earlier = catalog.usable_sets().rfind(|other| {
        other.number() < set.number()
            && other.history() == set.history()
            && !other.end.has_omitted_group()
    })?;
    let number = earlier.number();
    Some(format!(
        "set {} lacks some groups, but set {number} has their data until {}; `restore-into --set {number}` recovers it",
        set.number(),
        describe_point(&earlier.end)
    ))
}

impl Selection {
    pub(crate) const fn of(until: Target) -> Self {
        Self { until, cluster: None, set: None, allow_incomplete: false }
    }

    /// Returns the set with the newest base that can restore the target.
    pub(crate) fn choose<'a>(&self, catalog: &'a Catalog) -> Result<&'a Set> {
        let chosen = self.candidates(catalog).and_then(|sets| match self.until {
            Target::Latest => self.choose_latest(catalog, &sets),
            _ => self.choose_covering(catalog, &sets),
        });
        chosen.with_context(|| format!("cannot restore to {}", describe(&self.until)))
    }

    /// Like [`Self::choose`], for a restore of all groups. Fails if one is known to end before the
    /// target, unless the operator has accepted that.
    pub(crate) fn choose_complete<'a>(&self, catalog: &'a Catalog) -> Result<&'a Set> {
        let set = self.choose(catalog)?;
        let Some(lag) = self.lag_in(set).filter(|_| !self.allow_incomplete) else { return Ok(set) };
        let mut remedy = "pass --allow-incomplete to restore the rest".to_owned();
        if !lag.has_omitted_group() {
            let complete = clock::format_time(set.end.time_ms);
            remedy = format!("{remedy}, or --until {complete} for the newest point of all groups");
        }
        bail!("cannot restore to {}: {lag}; {remedy}", describe(&self.until))
    }

    /// Returns the sets that the options allow, of which there is at least one.
    fn candidates<'a>(&self, catalog: &'a Catalog) -> Result<Vec<&'a Set>> {
        let mut sets: Vec<&Set> = catalog.sets.iter().collect();
        let Some(newest) = catalog.sets.last() else {
            return Err(match catalog.unreadable_manifests.last() {
                Some(bad_file) => bad_file.clone().into(),
                None => anyhow!("the archive has no complete base backup yet"),
            });
        };
        if let Some(cluster) = &self.cluster {
            sets.retain(|set| set.history() == cluster);
            ensure!(
                !sets.is_empty(),
                "the archive belongs to the cluster {:?}, not to {cluster:?}",
                newest.history()
            );
        }
        if let Some(number) = self.set {
            sets.retain(|set| set.number() == number);
            ensure!(!sets.is_empty(), "there is no set {number}; `list --sets` shows the sets");
        }
        Ok(sets)
    }

    fn choose_latest<'a>(&self, catalog: &Catalog, sets: &[&'a Set]) -> Result<&'a Set> {
        let newest = sets[sets.len() - 1];
        if let Some(bad_file) = &catalog.unreadable_newest_manifest()
            && self.set.is_none()
        {
            bail!("{bad_file}; `list` shows what can be restored");
        }
        if let Some(bad_file) = newest.defect() {
            bail!("{bad_file}; `list` shows what can be restored");
        }
        // While a new set catches up, the set before it reaches further.
        let alternatives =
            sets.iter().filter(|set| set.history() == newest.history() && set.defect().is_none());
        Ok(alternatives
            .max_by_key(|set| (set.end.time_ms, set.end.newest_ms()))
            .copied()
            .unwrap_or(newest))
    }

    fn choose_covering<'a>(&self, catalog: &Catalog, sets: &[&'a Set]) -> Result<&'a Set> {
        let covering = sets.iter().copied().filter(|set| {
            set.base_defect.is_none()
                && self.is_at_or_after(set.start())
                && (self.is_complete_in(set) || self.lag_in(set).is_some())
        });
        let mut covering: Vec<&Set> = covering.collect();
        covering.sort_by_key(|set| self.is_complete_in(set));
        let Some(newest) = covering.pop() else { return Err(self.explain(catalog, sets)) };
        if let Some(other) = covering.iter().rfind(|set| set.history() != newest.history()) {
            bail!(
                "both the cluster {:?} and the cluster {:?} have this point; choose one with --cluster",
                other.history(),
                newest.history()
            );
        }
        Ok(newest)
    }

    /// Returns true if all groups of `set` reach the target.
    fn is_complete_in(&self, set: &Set) -> bool {
        compare(&set.end, &self.until).is_some_and(|order| order.is_ge())
    }

    /// Returns the lag at the end of `set`, if only the other groups reach the target.
    pub(crate) fn lag_in<'a>(&self, set: &'a Set) -> Option<&'a Lag> {
        set.end.lag.as_ref().filter(|lag| match self.until {
            Target::Latest => true,
            Target::Time(time_ms) => time_ms > set.end.time_ms && time_ms <= lag.newest_ms,
            _ => false,
        })
    }

    fn is_at_or_after(&self, point: &Point) -> bool {
        compare(point, &self.until).is_some_and(|order| order.is_le())
    }

    /// Names the reason why no set covers the target.
    fn explain(&self, catalog: &Catalog, sets: &[&Set]) -> anyhow::Error {
        if sets.iter().all(|set| compare(set.start(), &self.until).is_none()) {
            return match sets[0].start().position.as_str() {
                "" => anyhow!("this service has many logs and no single position; give a time"),
                position => anyhow!("the positions of this service have the form {position:?}"),
            };
        }
        let before = sets.iter().rposition(|set| self.is_at_or_after(set.start()));
        let defect = before.and_then(|index| sets[index].defect());
        if let Some(bad_file) = defect.or(catalog.unreadable_manifests.last()) {
            return anyhow!("{bad_file}; `list` shows what can be restored");
        }
        let Some(before) = before else {
            return anyhow!("the archive starts later, at {}", describe_point(sets[0].start()));
        };
        let end = describe_end(sets[before]);
        match sets.get(before + 1) {
            None => anyhow!("the archive ends earlier, at {end}"),
            Some(after) => anyhow!(
                "the archive has a gap from {end} to {}: {}",
                describe_point(after.start()),
                telemetry::escape::line(&after.manifest.header.reason)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_latest_position_or_time() {
        assert_eq!(parse_target("latest"), Ok(Target::Latest));
        assert_eq!(parse_target("4711"), Ok(Target::Position("4711".into())));
        assert_eq!(parse_target("2:15"), Ok(Target::Position("2:15".into())));
        assert_eq!(parse_target("1970-01-01 00:00:01Z"), Ok(Target::Time(1000)));
        assert!(parse_target("yesterday").is_err());
    }

    #[test]
    fn positions_compare_as_numbers() {
        let point = Point { time_ms: 0, position: "2:9".into(), lag: None };
        let order = |position: &str| compare(&point, &Target::Position(position.into()));
        assert!(order("2:10").unwrap().is_lt());
        assert!(order("1:99").unwrap().is_gt());
        assert_eq!(order("9"), None);
    }
}
