//! Saves all groups of a sharded store in one file: a manifest line, then each group's snapshot.
//!
//! A group pins its state when its download starts, and lists its slots in the first line. The
//! downloads restart until these cover every slot exactly once, which fails only during a handover.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use client::http::Streaming;
use futures_util::future::try_join_all;
use replication::slots::{SlotSet, check_coverage};
use serde_json::{Value, json};

use super::super::Session;
use super::super::download::{BackupVerifier as _, Destination, copy};
use super::verifier::{NOT_A_SNAPSHOT, SnapshotVerifier};
use crate::http::HttpError;

/// The attempts outlast a failover during a handover.
const ATTEMPTS: u32 = 60;
const RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_HEADER_BYTES: usize = 1 << 20;

/// The download of one group, after its first line.
struct GroupDownload<'a> {
    group: &'a str,
    header: Value,
    slots: SlotSet,
    received: Vec<u8>,
    body: Streaming,
}

/// Writes the snapshot of `groups`, and returns its number of keys.
pub(super) async fn transfer(
    session: &Session,
    groups: &[String],
    stale: bool,
    destination: &mut Destination,
) -> anyhow::Result<u64> {
    let downloads = start_all(session, groups, stale).await?;
    let headers: Vec<_> = downloads.iter().map(|download| &download.header).collect();
    let manifest = json!({ "sharded_snapshot": 1, "groups": headers });
    // The downloads run concurrently, because a node closes a response that is not being read.
    let parts =
        try_join_all(downloads.into_iter().map(|download| download.spool(destination))).await?;
    destination.write(format!("{manifest}\n").as_bytes())?;
    let mut total = 0;
    for (file, count) in parts {
        let mut part = BufReader::new(file);
        while let chunk @ [_, ..] = part.fill_buf()? {
            let len = chunk.len();
            destination.write(chunk)?;
            part.consume(len);
        }
        total += count;
    }
    Ok(total)
}

async fn start_all<'a>(
    session: &Session,
    groups: &'a [String],
    stale: bool,
) -> anyhow::Result<Vec<GroupDownload<'a>>> {
    let mut attempt = 1;
    loop {
        let starts = groups.iter().map(|group| async move {
            let started = GroupDownload::start(session, group, stale).await;
            started.with_context(|| format!("group `{group}`"))
        });
        let downloads = try_join_all(starts).await?;
        let slots: Vec<_> =
            downloads.iter().map(|download| (download.group, download.slots)).collect();
        match check_coverage(&slots) {
            Ok(()) => return Ok(downloads),
            Err(error) if attempt == ATTEMPTS => {
                bail!("{error}; check `quartet replica slots`, or save single groups with --group")
            }
            Err(_) => drop(downloads),
        }
        attempt += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl<'a> GroupDownload<'a> {
    async fn start(session: &Session, group: &'a str, stale: bool) -> anyhow::Result<Self> {
        let request = session.replica()?.snapshot(Some(group), stale);
        let mut body = request.stream().await.map_err(HttpError::from)?;
        let mut received = Vec::new();
        let header: Value = loop {
            if let Some(end) = received.iter().position(|byte| *byte == b'\n') {
                break serde_json::from_slice(&received[..end]).ok().context(NOT_A_SNAPSHOT)?;
            }
            ensure!(received.len() <= MAX_HEADER_BYTES, NOT_A_SNAPSHOT);
            let chunk = body.chunk().await?.context("the download was interrupted; retry")?;
            received.extend_from_slice(&chunk);
        };
        let slots = header["slots"].as_str().context(
            "its snapshot does not list its slots; upgrade its nodes, or save each group with --group",
        )?;
        Ok(Self { group, slots: slots.parse()?, header, received, body })
    }

    /// Returns the verified snapshot in a temporary file, and its number of keys.
    async fn spool(self, destination: &Destination) -> anyhow::Result<(File, u64)> {
        let mut file = destination.spool()?;
        let mut verifier = SnapshotVerifier::default();
        let mut write = |chunk: &[u8]| file.write_all(chunk).context("cannot write the file");
        verifier.update(&self.received)?;
        write(&self.received)?;
        let copied = copy(self.body, write, verifier).await;
        let count = copied.with_context(|| format!("group `{}`", self.group))?;
        file.rewind()?;
        Ok((file, count))
    }
}
