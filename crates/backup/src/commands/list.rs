//! `quartet backup list`: the recoverable time ranges, the gaps between them, and the sets.

use anyhow::{Result, ensure};
use archive::lag::Lag;
use cli::companion::SharedArgs;
use cli::output::{Output, Table, note, say};
use indicatif::HumanBytes;
use serde::Serialize;
use telemetry::escape;

use super::{ArchiveArgs, count};
use crate::catalog::{Catalog, Depth, Set};
use crate::clock;
use crate::format::Point;

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    /// Show each base backup with its changes, instead of the ranges.
    #[arg(long)]
    sets: bool,

    /// Look for missing batches also in sets with 1,000 or more, which lists every file. Fails if
    /// the archive has a defect.
    #[arg(long)]
    check_files: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Listing {
    service: Option<String>,
    pub(crate) ranges: Vec<RangeRow>,
    pub(crate) gaps: Vec<GapRow>,
    sets: Vec<SetRow>,
    /// The missing and damaged files that a listing reveals.
    pub(crate) defects: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct RangeRow {
    cluster: String,
    pub(crate) from: PointRow,
    /// The newest point of all groups.
    pub(crate) until: PointRow,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag: Option<LagRow>,
}

#[derive(Debug, Serialize)]
pub(crate) struct LagRow {
    /// The newest point of the groups that do not lag.
    newest: String,
    #[serde(flatten)]
    pub(crate) lag: Lag,
}

impl From<&Lag> for LagRow {
    fn from(lag: &Lag) -> Self {
        Self { newest: clock::format_time(lag.newest_ms), lag: lag.clone() }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct GapRow {
    pub(crate) from: PointRow,
    pub(crate) until: PointRow,
    pub(crate) reason: String,
}

#[derive(Debug, Serialize)]
struct SetRow {
    set: u64,
    cluster: String,
    from: PointRow,
    until: PointRow,
    /// Includes the parts that the base shares with others.
    base_bytes: u64,
    change_bytes: u64,
    reason: String,
}

#[derive(Debug, Serialize)]
pub(crate) struct PointRow {
    pub(crate) time: String,
    pub(crate) time_ms: u64,
    position: Option<String>,
}

impl From<&Point> for PointRow {
    fn from(point: &Point) -> Self {
        let position = Some(point.position.clone()).filter(|position| !position.is_empty());
        Self { time: clock::format_time(point.time_ms), time_ms: point.time_ms, position }
    }
}

impl From<&Set> for SetRow {
    fn from(set: &Set) -> Self {
        Self {
            set: set.number(),
            cluster: set.history().to_owned(),
            from: set.start().into(),
            until: (&set.end).into(),
            base_bytes: set.manifest.header.stored_bytes(),
            change_bytes: set.change_bytes(),
            reason: set.manifest.header.reason.clone(),
        }
    }
}

impl Listing {
    pub(crate) fn of(catalog: &Catalog) -> Self {
        let ranges = catalog.ranges();
        let mut gaps = Vec::new();
        for [before, after] in ranges.array_windows() {
            if after.start.time_ms <= before.end.time_ms {
                continue;
            }
            let preceding =
                catalog.sets.iter().rfind(|set| set.number() < after.first_set.number());
            let reason = match preceding.and_then(Set::defect) {
                Some(bad_file) => bad_file.to_string(),
                None => after.first_set.manifest.header.reason.clone(),
            };
            gaps.push(GapRow { from: before.end.into(), until: after.start.into(), reason });
        }
        let ranges = ranges.iter().map(|range| RangeRow {
            cluster: range.first_set.history().to_owned(),
            from: range.start.into(),
            until: range.end.into(),
            lag: range.end.lag.as_ref().map(LagRow::from),
        });
        Self {
            service: catalog.sets.last().map(|set| set.manifest.header.service.clone()),
            ranges: ranges.collect(),
            gaps,
            sets: catalog.sets.iter().map(SetRow::from).collect(),
            defects: catalog.defects().map(ToString::to_string).collect(),
        }
    }

    fn print_ranges(&self) {
        let mut table = Table::new(["FROM", "UNTIL", "POSITIONS", "CLUSTER"]);
        for RangeRow { cluster, from, until, .. } in &self.ranges {
            let positions = match (&from.position, &until.position) {
                (Some(from), Some(until)) => format!("{from}-{until}"),
                _ => "-".to_owned(),
            };
            table.row([from.time.clone(), until.time.clone(), positions, cluster.clone()]);
        }
        table.print();
        for GapRow { from, until, reason } in &self.gaps {
            say!("gap from {} to {}: {}", from.time, until.time, escape::line(reason));
        }
    }

    fn print_sets(&self) {
        let mut table =
            Table::new(["SET", "FROM", "UNTIL", "BASE", "CHANGES", "CLUSTER", "REASON"]);
        for set in &self.sets {
            table.row([
                set.set.to_string(),
                set.from.time.clone(),
                set.until.time.clone(),
                HumanBytes(set.base_bytes).to_string(),
                HumanBytes(set.change_bytes).to_string(),
                set.cluster.clone(),
                escape::line(&set.reason),
            ]);
        }
        table.print();
    }
}

pub(crate) async fn run(args: ListArgs, shared: &SharedArgs) -> Result<()> {
    let repository = args.archive.open(shared).await?;
    let depth = if args.check_files { Depth::Complete } else { Depth::Summary };
    let listing = Listing::of(&Catalog::load_existing(&repository, depth).await?);
    match args.archive.output(shared) {
        Output::Json => Output::Json.json(&listing)?,
        Output::Table if listing.sets.is_empty() => {
            note!("the archive has no complete base backup")
        }
        Output::Table if args.sets => listing.print_sets(),
        Output::Table => listing.print_ranges(),
    }
    for LagRow { newest, lag } in listing.ranges.iter().filter_map(|range| range.lag.as_ref()) {
        note!("warning: {lag}; the other groups can be restored until {newest}");
    }
    for defect in &listing.defects {
        note!("warning: {defect}");
    }
    let defects = listing.defects.len() as u64;
    ensure!(!args.check_files || defects == 0, "the archive has {}", count(defects, "defect"));
    Ok(())
}
