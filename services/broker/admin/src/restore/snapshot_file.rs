//! `restore --from`: restores a backup file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use api::broker::BackupSummary;
use broker_core::backup::format::{FormatError, Reader, Record};
use chassis::clock::Clock;
use chassis::clock_file::Skew;
use consensus::GroupId;
use messaging::catalog::{CATALOG, Catalog};
use storage::data_dir::RestoreTarget;

use super::destination::{Contents, Destination, Plan};
use super::{RestoreError, runtime};

type FileReader = Reader<BufReader<File>>;

pub(super) fn restore(
    from: &Path,
    plan: &Plan,
    data_dir: &Path,
) -> Result<(BackupSummary, Contents), RestoreError> {
    let file = File::open(from).map_err(FormatError::Io)?;
    let (mut reader, summary) = Reader::open(BufReader::new(file))?;
    plan.check_omissions(&omissions(&summary))?;
    let runtime = runtime()?;
    let target = RestoreTarget::prepare(data_dir)?;
    let catalog = read_catalog(&mut reader)?;
    let contents = runtime.block_on(async {
        let mut destination = Destination::open(target.path(), plan, &catalog, summary.taken_ms)?;
        import_groups(reader, &catalog, &mut destination).await?;
        // New ids derive from this time, so a clock that is far behind must not lower it.
        let now = Clock::system().unix_ms().max(summary.taken_ms);
        destination.finish(catalog, Skew::from_ms(summary.clock_skew_ms), now).await
    })?;
    target.commit()?;
    Ok((summary, contents))
}

/// Returns one line for each group that had no reachable replica during the backup.
pub(super) fn omissions(summary: &BackupSummary) -> Vec<String> {
    let describe = |group| format!("{group} is empty, because the backup lacks its messages");
    summary.missing.iter().map(describe).collect()
}

fn read_catalog(reader: &mut FileReader) -> Result<Catalog, FormatError> {
    let Record::Group { id: CATALOG, .. } = reader.next_record()? else {
        return Err(FormatError::Corrupt("the catalog is missing"));
    };
    let mut snapshot = Vec::new();
    while let Some(part) = reader.next_state()? {
        snapshot.extend_from_slice(&part.into_bytes());
    }
    let mut catalog = Catalog::default();
    catalog.restore(&snapshot).map_err(|_| FormatError::Version)?;
    Ok(catalog)
}

async fn import_groups(
    mut reader: FileReader,
    catalog: &Catalog,
    destination: &mut Destination<'_>,
) -> Result<(), RestoreError> {
    let mut remaining: BTreeSet<GroupId> = catalog.groups().keys().copied().collect();
    loop {
        let (id, last_index) = match reader.next_record()? {
            Record::Group { id, last_index } => (id, last_index),
            Record::End if remaining.is_empty() => return Ok(reader.finish()?),
            _ => return Err(FormatError::Corrupt("a group is incomplete").into()),
        };
        if !remaining.remove(&id) {
            return Err(FormatError::Corrupt("unknown group").into());
        }
        destination
            .begin(id, last_index, &mut || Ok(reader.next_state()?.map(|part| part.into_bytes())))
            .await?;
        while let Some(entries) = reader.next_entries()? {
            destination.add_entries(id, entries).await?;
        }
        destination.end(id).await?;
        destination.commit(id, last_index);
    }
}
