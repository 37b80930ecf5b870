//! `quartet replica snapshot` and `restore`.

use std::path::Path;

use anyhow::{Context, bail};
use serde_json::json;

use super::super::{Session, download};
use super::verifier::SnapshotVerifier;
use crate::cluster::Service;
use crate::output;

/// Saves a snapshot of `group`, which is required if the store is sharded.
pub(super) async fn snapshot(
    session: &Session,
    file: &Path,
    group: Option<String>,
    stale: bool,
) -> anyhow::Result<()> {
    let request = session.replica()?.snapshot(group.as_deref(), stale);
    let saved = download::save(request, file, SnapshotVerifier::default()).await?;
    let count = saved.summary;
    let text = format!("saved {} to {}", output::count(count, "key"), file.display());
    saved.report(session, &text, &json!({ "file": file.to_string_lossy(), "count": count }))
}

/// Runs `quartet-replica restore`, because only the service knows its on-disk format.
pub(super) async fn restore(session: &Session, file: &Path, data_dir: &Path) -> anyhow::Result<()> {
    let program = session.local.installed(Service::Replica)?;
    let mut command = tokio::process::Command::new(&program);
    command.arg("restore").arg("--from").arg(file).arg("--data-dir").arg(data_dir);
    let status = command.status().await;
    let status = status.with_context(|| format!("cannot run {}", program.display()))?;
    if !status.success() {
        bail!("cannot restore {} ({status})", file.display());
    }
    Ok(())
}
