//! `quartet replica snapshot` and `restore`.

use std::path::Path;

use anyhow::{Context, bail};
use serde_json::json;

use super::super::{Session, download};
use super::sharded_snapshot::transfer;
use super::verifier::SnapshotVerifier;
use crate::cluster::Service;
use crate::output;

/// Saves a snapshot of `groups`, which is empty if the store is not sharded.
pub(super) async fn snapshot(
    session: &Session,
    file: &Path,
    groups: &[String],
    stale: bool,
) -> anyhow::Result<()> {
    let saved = if groups.len() > 1 {
        download::save_with(file, async |to| transfer(session, groups, stale, to).await).await?
    } else {
        let request = session.replica()?.snapshot(groups.first().map(String::as_str), stale);
        download::save(request, file, SnapshotVerifier::default()).await?
    };
    let count = saved.summary;
    let text = format!("saved {} to {}", output::count(count, "key"), file.display());
    saved.report(session, &text, &json!({ "file": file.to_string_lossy(), "count": count }))
}

/// Runs `quartet-replica restore`, because only the service knows its on-disk format.
pub(super) async fn restore(
    session: &Session,
    file: &Path,
    data_dir: &Path,
    group: Option<String>,
) -> anyhow::Result<()> {
    let program = session.local.installed(Service::Replica)?;
    let mut command = tokio::process::Command::new(&program);
    command.arg("restore").arg("--from").arg(file).arg("--data-dir").arg(data_dir);
    command.args(group.map(|group| format!("--group={group}")));
    let status = command.status().await;
    let status = status.with_context(|| format!("cannot run {}", program.display()))?;
    if !status.success() {
        bail!("cannot restore {} ({status})", file.display());
    }
    Ok(())
}
