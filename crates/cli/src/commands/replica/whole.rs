//! The whole state: into a file, and from a file into a new node.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use api::replica::SNAPSHOT;
use serde::Deserialize;

use super::super::Session;
use crate::cluster::Service;
use crate::http::Request;
use crate::output::{self, Output, say};
use crate::url::query;

/// The last line of a snapshot: without it something is missing.
#[derive(Debug, Deserialize)]
struct Last {
    end: bool,
    count: u64,
}

/// More than the last line has.
const LAST_BYTES_MAX: usize = 512;

/// `group`: whose, if there are several.
pub(super) async fn snapshot(
    session: &Session,
    file: &Path,
    group: Option<String>,
) -> anyhow::Result<()> {
    let mut beside = file.as_os_str().to_owned();
    beside.push(".part");
    let beside = PathBuf::from(beside);
    let url = session.url(Service::Replica, SNAPSHOT) + &query(&[("group", group)]);
    let written = load(session, &url, &beside).await;
    let written = written.and_then(|last| {
        std::fs::rename(&beside, file)
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(last)
    });
    let Last { count, .. } = written.inspect_err(|_| {
        // Half a snapshot is of no use to anybody.
        let _ = std::fs::remove_file(&beside);
    })?;
    match session.output {
        Output::Table => say!("saved {} to {}", output::count(count, "key"), file.display()),
        Output::Json => {
            session.output.json(&serde_json::json!({ "file": file, "count": count }))?
        }
    }
    Ok(())
}

async fn load(session: &Session, url: &str, to: &Path) -> anyhow::Result<Last> {
    let mut body = session.http.stream(Request::get(url)).await?;
    let failed = || format!("cannot write {}", to.display());
    let mut file = File::create(to).with_context(failed)?;
    let mut tail = Vec::new();
    while let Some(chunk) =
        body.chunk().await.context("the snapshot download was interrupted; retry")?
    {
        file.write_all(&chunk).with_context(failed)?;
        tail.extend_from_slice(&chunk[chunk.len().saturating_sub(LAST_BYTES_MAX)..]);
        tail.drain(..tail.len().saturating_sub(LAST_BYTES_MAX));
    }
    file.sync_all().with_context(failed)?;
    match last(&tail) {
        Some(last) => Ok(last),
        None => bail!("the snapshot is incomplete: its end marker is missing; retry"),
    }
}

fn last(tail: &[u8]) -> Option<Last> {
    let lines = tail.strip_suffix(b"\n")?;
    let line = lines.rsplit(|byte| *byte == b'\n').next()?;
    serde_json::from_slice(line).ok().filter(|last: &Last| last.end)
}

/// The service's own program does it: it knows how its data lies on the disk.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_last_line_that_is_whole_ends_a_snapshot() {
        let end = b"{\"key\":\"a\"}\n{\"count\":3,\"end\":true,\"records\":\"0\"}\n";
        assert_eq!(last(end).map(|last| last.count), Some(3));
        assert!(last(&end[..end.len() - 1]).is_none());
        assert!(last(&end[..12]).is_none());
        assert!(last(b"").is_none());
    }
}
