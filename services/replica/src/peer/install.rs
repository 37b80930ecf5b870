//! A snapshot on its way into an engine of its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use replication::command::Record;
use replication::digest::Sum;
use replication::wire::{self, FromPrimary, FromReplica};
use replication::{Epochs, Hash, Head};
use tokio::sync::{mpsc, oneshot};

use super::{Frames, PeerError};
use crate::driver::Installed;
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, Engine as _};

/// Between two signs of life while a snapshot is being installed.
const ALIVE_EVERY: Duration = Duration::from_secs(1);
/// Frames that wait for the disk, so that network and disk need not wait for each other.
const PARTS_MAX: usize = 2;

/// An unfinished copy. A thread for what blocks writes it; if this is dropped, nothing stays behind.
pub(super) struct Install {
    parts: mpsc::Sender<Part>,
    installed: oneshot::Receiver<Result<Installed, PeerError>>,
    /// The last key so far.
    last: Bytes,
}

enum Part {
    Records(Vec<(Bytes, Record)>),
    /// That was all, and this is what it has to be.
    End {
        root: Sum,
        applied: Applied,
    },
}

impl Install {
    pub(super) fn begin(generations: Generations, group: String) -> Self {
        let (parts, received) = mpsc::channel(PARTS_MAX);
        let (reply, installed) = oneshot::channel();
        // It ends with its channel.
        drop(tokio::task::spawn_blocking(move || {
            let outcome = install(&generations, &group, received);
            if let Err(Ok(Installed { name, engine, .. })) = reply.send(outcome) {
                drop(engine);
                remove(&generations, &name);
            }
        }));
        Self { parts, installed, last: Bytes::new() }
    }

    /// Takes the next records, in the order of their keys.
    pub(super) async fn add(&mut self, records: Vec<(Bytes, Record)>) -> Result<(), PeerError> {
        let keys = std::iter::once(&self.last).chain(records.iter().map(|(key, _)| key));
        if !keys.is_sorted_by(|left, right| left < right) {
            return Err(PeerError::Unexpected);
        }
        if let Some((key, _)) = records.last() {
            self.last = key.clone();
        }
        self.send(Part::Records(records)).await
    }

    /// Takes records until the sender says that these were all.
    pub(super) async fn receive<S, E>(
        mut self,
        frames: &mut Frames<S>,
        at: Head,
    ) -> Result<Installed, PeerError>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        loop {
            match frames.next().await? {
                FromPrimary::Records { records } => self.add(records).await?,
                FromPrimary::SnapshotEnd { root, birth, epochs } => {
                    return self.finish(at, root, birth, epochs).await;
                }
                _ => return Err(PeerError::Unexpected),
            }
        }
    }

    /// Compares the digest and makes the copy durable.
    async fn finish(
        mut self,
        at: Head,
        root: Sum,
        birth: Option<Hash>,
        epochs: Epochs,
    ) -> Result<Installed, PeerError> {
        self.send(Part::End { root, applied: Applied { head: at, birth, epochs } }).await?;
        self.installed.await.map_err(|_ended| PeerError::Stopped)?
    }

    async fn send(&mut self, part: Part) -> Result<(), PeerError> {
        if self.parts.send(part).await.is_ok() {
            return Ok(());
        }
        // It ends early only if it fails, and then says why.
        let outcome = (&mut self.installed).await;
        outcome.map_err(|_ended| PeerError::Stopped)?.and(Err(PeerError::Stopped))
    }
}

fn install(
    generations: &Generations,
    group: &str,
    parts: mpsc::Receiver<Part>,
) -> Result<Installed, PeerError> {
    let (name, store) = generations.create(group)?;
    match fill(&store, parts) {
        Ok(applied) => Ok(Installed { name, engine: Arc::new(store), applied }),
        Err(error) => {
            drop(store);
            remove(generations, &name);
            Err(error)
        }
    }
}

/// Gives the other side a sign of life now and then, for as long as something takes.
pub(super) async fn alive_during<T>(
    outbound: &mpsc::Sender<Bytes>,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    tokio::pin!(work);
    loop {
        match tokio::time::timeout(ALIVE_EVERY, &mut work).await {
            Ok(done) => return done,
            Err(_elapsed) => {
                let alive = wire::encode(&FromReplica::Compared { hash: None });
                outbound.send(alive).await.map_err(|_| PeerError::Ended)?;
            }
        }
    }
}

fn fill(store: &Store, mut parts: mpsc::Receiver<Part>) -> Result<Applied, PeerError> {
    let mut end = None;
    store.fill(std::iter::from_fn(|| match parts.blocking_recv()? {
        Part::Records(records) => Some(records),
        Part::End { root, applied } => {
            end = Some((root, applied));
            None
        }
    }))?;
    let (root, applied) = end.ok_or(PeerError::Ended)?;
    if store.root() != root {
        return Err(PeerError::Digest);
    }
    store.loaded(applied.clone())?;
    Ok(applied)
}

fn remove(generations: &Generations, name: &str) {
    if let Err(error) = generations.remove(name) {
        tracing::warn!(%error, "cannot remove an incomplete snapshot; the next start removes it");
    }
}
