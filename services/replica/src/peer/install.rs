//! Receives a snapshot into a new state generation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replication::Head;
use replication::command::Record;
use replication::digest::Sum;
use replication::wire::{self, FromPrimary, FromReplica};
use tokio::sync::{mpsc, oneshot};

use super::{ByteStream, Frames, PeerError, Result};
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::{Generations, InstalledSnapshot};
use crate::store::engine::{Applied, Engine as _};

/// Keepalive interval during an install.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Frames buffered between the network and the disk, so that both work concurrently.
const PARTS_MAX: usize = 2;

/// An install in progress, written by a blocking thread. Dropping it removes the new generation.
pub(crate) struct SnapshotInstall {
    parts: mpsc::Sender<Part>,
    installed: oneshot::Receiver<Result<InstalledSnapshot>>,
    /// The last key received.
    last: Bytes,
}

enum Part {
    /// Records in key order.
    Records(Vec<(Bytes, Record)>),
    /// The end of the snapshot, with its expected digest.
    End { root: Sum, applied: Applied },
}

impl SnapshotInstall {
    pub(crate) fn start(generations: Generations, group: String) -> Self {
        let (parts, received) = mpsc::channel(PARTS_MAX);
        let (reply, installed) = oneshot::channel();
        // The thread exits when its channel closes.
        drop(tokio::task::spawn_blocking(move || {
            let outcome = install(&generations, &group, received);
            if let Err(Ok(installed)) = reply.send(outcome) {
                generations.discard(installed);
            }
        }));
        Self { parts, installed, last: Bytes::new() }
    }

    /// Adds records, whose keys must be ascending.
    async fn add(&mut self, records: Vec<(Bytes, Record)>) -> Result<()> {
        let keys = std::iter::once(&self.last).chain(records.iter().map(|(key, _)| key));
        if !keys.is_sorted_by(|left, right| left < right) {
            return Err(PeerError::Unexpected);
        }
        if let Some((key, _)) = records.last() {
            self.last = key.clone();
        }
        self.send(Part::Records(records)).await
    }

    /// Receives records until the end of the snapshot.
    pub(crate) async fn receive(
        mut self,
        frames: &mut Frames<impl ByteStream>,
        at: Head,
    ) -> Result<InstalledSnapshot> {
        loop {
            match frames.next().await? {
                FromPrimary::Records { records } => self.add(records).await?,
                FromPrimary::SnapshotEnd { root, birth, epochs } => {
                    let applied = Applied { head: at, birth, epochs };
                    self.send(Part::End { root, applied }).await?;
                    return self.installed.await.map_err(|_ended| PeerError::Stopped)?;
                }
                _ => return Err(PeerError::Unexpected),
            }
        }
    }

    async fn send(&mut self, part: Part) -> Result<()> {
        if self.parts.send(part).await.is_ok() {
            return Ok(());
        }
        // The thread exits early only with an error.
        let outcome = (&mut self.installed).await;
        outcome.map_err(|_ended| PeerError::Stopped)?.and(Err(PeerError::Stopped))
    }
}

fn install(
    generations: &Generations,
    group: &str,
    parts: mpsc::Receiver<Part>,
) -> Result<InstalledSnapshot> {
    let (name, store) = generations.create(group)?;
    match fill(&store, parts) {
        Ok(applied) => Ok(InstalledSnapshot { name, engine: Arc::new(store), applied }),
        Err(error) => {
            drop(store);
            generations.remove(&name);
            Err(error)
        }
    }
}

/// Runs `work` while sending keepalives to the peer.
pub(crate) async fn with_keepalives<T>(
    outbound: &mpsc::Sender<Bytes>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::pin!(work);
    loop {
        match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_elapsed) => {
                let keepalive = wire::encode(&FromReplica::Compared { hash: None });
                outbound.send(keepalive).await.map_err(|_| PeerError::Closed)?;
            }
        }
    }
}

fn fill(store: &Store, mut parts: mpsc::Receiver<Part>) -> Result<Applied> {
    let mut end = None;
    store.fill(std::iter::from_fn(|| match parts.blocking_recv()? {
        Part::Records(records) => Some(records),
        Part::End { root, applied } => {
            end = Some((root, applied));
            None
        }
    }))?;
    let (root, applied) = end.ok_or(PeerError::Closed)?;
    if store.root() != root {
        return Err(PeerError::Digest);
    }
    store.loaded(applied.clone())?;
    Ok(applied)
}
