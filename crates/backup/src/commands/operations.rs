//! `quartet backup operations`: the destructive operations, and the target that undoes each one.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use archive::{Frame, Operation, Target};
use cli::companion::SharedArgs;
use cli::output::{Output, Table, note, say};
use erased::SortErased as _;
use serde::Serialize;
use telemetry::escape;

use super::{ArchiveArgs, undo};
use crate::catalog::{Catalog, Depth, Set};
use crate::clock;
use crate::format::{self, BatchHeader, layout};
use crate::repository::{BadFile, Repository, separate_bad_file};
use crate::restore::selection::Selection;

#[derive(Debug, clap::Args)]
pub(crate) struct OperationsArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    #[command(flatten)]
    filter: Filter,

    /// Succeed even if a missing or damaged file may hide operations.
    #[arg(long)]
    allow_incomplete: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Filter {
    /// Show only operations from this time on, such as "2 hours ago".
    #[arg(long, value_name = "TIME", value_parser = clock::parse_time)]
    pub(crate) since: Option<u64>,

    /// Show only operations up to this time.
    #[arg(long, value_name = "TIME", value_parser = clock::parse_time)]
    pub(crate) until: Option<u64>,

    /// Show only operations whose kind or object contains this text.
    #[arg(long, value_name = "TEXT")]
    pub(crate) grep: Option<String>,

    /// Show only this many of the newest operations.
    #[arg(long, default_value = "100", value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) limit: u32,
}

impl Filter {
    fn matches(&self, operation: &Operation) -> bool {
        let mentions =
            |text: &str| operation.kind.contains(text) || operation.target.contains(text);
        self.since.is_none_or(|since_ms| operation.time_ms >= since_ms)
            && self.until.is_none_or(|until_ms| operation.time_ms <= until_ms)
            && self.grep.as_deref().is_none_or(mentions)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub(crate) struct OperationRow {
    time: String,
    time_ms: u64,
    kind: String,
    pub(crate) object: String,
    count: Option<u64>,
    cluster: String,
    /// The value of `--until` that restores the state before the operation, if the archive has it.
    pub(crate) until: Option<String>,
    /// The `restore-into` command that brings back the removed data, if there is one.
    command: Option<String>,
}

impl OperationRow {
    fn undo_command(&self, catalog: &Catalog, common_options: &[String]) -> Option<String> {
        let mut options = common_options.to_vec();
        // Another cluster can reach the same position later.
        if catalog.sets.iter().any(|set| set.history() != self.cluster) {
            options.push(undo::option("cluster", &self.cluster));
        }
        options.push(undo::option("until", self.until.as_deref()?));
        options.push(undo::part_options(&self.kind, &self.object)?);
        Some(format!("quartet backup restore-into {}", options.join(" ")))
    }

    /// Returns the fields that do not depend on the set in which the operation was found.
    fn identity(&self) -> Self {
        Self { until: None, ..self.clone() }
    }
}

pub(crate) async fn run(args: OperationsArgs, shared: &SharedArgs) -> Result<()> {
    let repository = args.archive.open(shared).await?;
    let catalog = Catalog::load_existing(&repository, Depth::Summary).await?;
    let Found { mut rows, unreadable } = search(&repository, &catalog, &args.filter).await?;
    let mut common_options = vec![undo::archive_option(&args.archive.from)];
    let endpoints: Vec<_> =
        shared.endpoints().unwrap_or_default().iter().map(ToString::to_string).collect();
    if !endpoints.is_empty() {
        common_options.push(undo::option("endpoint", &endpoints.join(",")));
    }
    for row in &mut rows {
        row.command = row.undo_command(&catalog, &common_options);
    }
    match args.archive.output(shared) {
        Output::Json => Output::Json.json(&serde_json::json!({ "operations": rows }))?,
        Output::Table if rows.is_empty() => note!("found no destructive operation"),
        Output::Table => print(&rows),
    }
    if rows.len() == args.filter.limit as usize {
        note!("there may be older operations; raise --limit, or pass --until or --grep");
    }
    for bad_file in &unreadable {
        note!("warning: {bad_file}");
    }
    for bad_file in catalog.sets.iter().filter_map(|set| set.base_defect.as_ref()) {
        note!("warning: {bad_file}");
    }
    ensure!(
        unreadable.is_empty() || args.allow_incomplete,
        "the list may lack the operations of unreadable files; pass --allow-incomplete to accept that"
    );
    Ok(())
}

fn print(rows: &[OperationRow]) {
    let mut table = Table::new(["TIME", "OPERATION", "OBJECT", "COUNT", "RESTORE UNTIL"]);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    for row in rows {
        table.row([
            row.time.clone(),
            escape::line(&row.kind),
            or_dash(Some(escape::line(&row.object)).filter(|object| !object.is_empty())),
            or_dash(row.count.map(|count| count.to_string())),
            or_dash(row.until.clone()),
        ]);
    }
    table.print();
    let commands: Vec<_> = rows.iter().filter_map(|row| row.command.as_deref()).collect();
    if !commands.is_empty() {
        say!("to restore the removed data into the live cluster:");
    }
    for command in commands {
        say!("  {command}");
    }
}

/// The result of a search.
pub(crate) struct Found {
    pub(crate) rows: Vec<OperationRow>,
    /// The files that may have further operations.
    pub(crate) unreadable: Vec<BadFile>,
}

/// Returns the newest operations that match, oldest first.
pub(crate) async fn search(
    repository: &Repository,
    catalog: &Catalog,
    filter: &Filter,
) -> Result<Found> {
    let limit = filter.limit as usize;
    let mut rows: Vec<OperationRow> = Vec::new();
    let mut unreadable = catalog.unreadable_manifests.clone();
    for set in catalog.sets.iter().rev() {
        unreadable.extend(set.changes_defect.clone());
        // Consecutive sets overlap, so both have the operations that happened during a base.
        let in_newer_sets: HashSet<_> = rows.iter().map(OperationRow::identity).collect();
        let mut next = set.last_batch.as_ref().and_then(BatchHeader::last_operations);
        while let Some(sequence) = next.filter(|_| rows.len() < limit) {
            let (header, operations) =
                match separate_bad_file(read(repository, set, sequence).await)? {
                    Ok(batch) => batch,
                    Err(bad_file) => {
                        unreadable.push(bad_file);
                        next = sequence.checked_sub(1);
                        continue;
                    }
                };
            let matching =
                operations.into_iter().rev().filter(|operation| filter.matches(operation));
            let found = matching.map(|operation| row(catalog, set, operation));
            rows.extend(found.filter(|row| !in_newer_sets.contains(&row.identity())));
            let is_too_old = filter.since.is_some_and(|since_ms| header.point.time_ms < since_ms);
            next = header.previous_operations.filter(|_| !is_too_old);
        }
    }
    rows.sort_erased_by_key(|row| std::cmp::Reverse(row.time_ms));
    rows.truncate(limit);
    rows.reverse();
    Ok(Found { rows, unreadable })
}

async fn read(
    repository: &Repository,
    set: &Set,
    sequence: u64,
) -> Result<(BatchHeader, Vec<Operation>)> {
    let batch = repository.batch(&set.manifest.header, sequence).await?;
    let bad_file = |defect| BadFile { path: layout::batch(set.number(), sequence), defect };
    let mut operations = Vec::new();
    for frame in format::frames(&batch.body().map_err(bad_file)?) {
        if let Frame::Operation(operation) = frame.map_err(bad_file)? {
            operations.push(operation);
        }
    }
    Ok((batch.header, operations))
}

fn row(catalog: &Catalog, set: &Set, operation: Operation) -> OperationRow {
    // A base that was taken after the operation can have the same position, if the operation has none.
    let precedes_operation = |target: Target| {
        Selection::of(target).choose(catalog).is_ok_and(|chosen| {
            let is_base_older =
                chosen.number() == set.number() || chosen.start().time_ms < operation.time_ms;
            chosen.history() == set.history() && is_base_older
        })
    };
    let before_ms = operation.time_ms.saturating_sub(1);
    // A position is exact, whereas a time also omits the other writes of the same millisecond.
    let until = if precedes_operation(Target::Position(operation.position_before.clone())) {
        Some(operation.position_before)
    } else if precedes_operation(Target::Time(before_ms)) {
        Some(clock::format_time(before_ms))
    } else {
        None
    };
    OperationRow {
        time: clock::format_time(operation.time_ms),
        time_ms: operation.time_ms,
        kind: operation.kind,
        object: operation.target,
        count: operation.count,
        cluster: set.history().to_owned(),
        until,
        command: None,
    }
}
