//! `quartet-replica restore`: creates a data directory from the output of `GET /v1/snapshot`.
//!
//! Keys keep their versions and expiry times, so conditional writes that clients have prepared
//! still work. The history is a new one: see [`first_position`]. Members with data of the old
//! history are rejected, and session tokens of writes that the snapshot lacks fail with
//! `history-lost`.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use api::replica::Item;
use bytes::Bytes;
use chassis::StartError;
use chassis::clock::Clock;
use chassis::extract::strip_bom;
use clap::Parser as _;
use replication::command::{Record, Space};
use replication::slots::GroupTag;
use replication::{Epoch, Epochs, Hash, Head, Index, Position};
use serde::Deserialize;
use serde::de::IgnoredAny;
use storage::data_dir::{DataDirError, RestoreTarget};
use storage::{RealFileSystem, Wal};

use crate::config::restore_options::RestoreOptions;
use crate::encoding::ndjson::{decode_line, is_blank};
use crate::encoding::{from_wire, percent_decode};
use crate::log::{GROUP, nonce};
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, Engine as _, EngineError};

/// Exit code for an invalid command line.
const USAGE: u8 = 2;
/// Number of records per engine batch.
const CHUNK: usize = 1000;

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("invalid snapshot: {0}")]
    Malformed(String),
    #[error(
        "the snapshot is truncated or corrupt ({0}); download it again and check that the \
         download succeeds"
    )]
    Incomplete(&'static str),
    #[error("cannot write the restored keys")]
    Engine(#[from] EngineError),
    #[error("cannot create the WAL")]
    Log(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The first line of a snapshot.
#[derive(Debug, Deserialize)]
struct SnapshotHeader {
    group: String,
    position: api::replica::Position,
}

/// The final line of a snapshot.
#[derive(Debug, Deserialize)]
struct SnapshotTrailer {
    count: u64,
    /// The digest of the listed records.
    records: Option<String>,
}

/// Any line after the first.
enum Line {
    Item(Box<Item>),
    Trailer(SnapshotTrailer),
}

impl Line {
    fn parse(text: &[u8], number: u64) -> Result<Self, RestoreError> {
        let error = match decode_line(text, number) {
            Ok(item) => return Ok(Self::Item(item)),
            Err(error) => error,
        };
        if let Ok(last) = decode_line(text, number) {
            return Ok(Self::Trailer(last));
        }
        match serde_json::from_slice::<IgnoredAny>(strip_bom(text)) {
            Err(syntax) if syntax.is_eof() => Err(RestoreError::Incomplete("a line is incomplete")),
            _ => Err(RestoreError::Malformed(error)),
        }
    }
}

struct Restored {
    group: String,
    count: u64,
    from: Position,
}

pub(crate) fn run(arguments: Vec<String>) -> ExitCode {
    let options = match RestoreOptions::try_parse_from(arguments.into_iter().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
        }
    };
    match restore(&options.from, &options.data_dir) {
        Ok(Restored { group, count, from }) => {
            let is_default = group == crate::config::Replication::default().group;
            let setting = if is_default {
                String::new()
            } else {
                format!(" --set replication.group={group}")
            };
            telemetry::note!(
                "restored {count} keys of group `{group}` at position {from}\nstart the node with: \
                 quartet-replica --data-dir {}{setting}",
                options.data_dir.display()
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            telemetry::note!("quartet-replica: {}", chassis::problem::chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn restore(from: &Path, data_dir: &Path) -> Result<Restored, RestoreError> {
    let target = RestoreTarget::prepare(data_dir)?;
    let restored = load_snapshot(from, target.path())?;
    target.commit()?;
    Ok(restored)
}

fn load_snapshot(from: &Path, dir: &Path) -> Result<Restored, RestoreError> {
    let file = File::open(from).map_err(io_error("read", from))?;
    let lines = BufReader::new(file).split(b'\n').zip(1..);
    let mut lines = lines.filter(|(text, _)| !text.as_ref().is_ok_and(|text| is_blank(text)));
    let unreadable = io_error("read", from);
    let Some((first, number)) = lines.next() else {
        return Err(RestoreError::Incomplete("the file is empty"));
    };
    let SnapshotHeader { group, position } =
        decode_line(&first.map_err(&unreadable)?, number).map_err(RestoreError::Malformed)?;
    let (position, tag) = (from_wire(position), GroupTag::of(&group));
    if position.index.0 > u64::MAX / 2 || position.epoch.0 > u64::MAX / 2 {
        return Err(RestoreError::Malformed(format!("line {number}: `position` is out of range")));
    }
    let cache_bytes = crate::config::Store::default().cache_bytes;
    let (_, store) = Generations::open(dir.join("state"), &group, cache_bytes)?;
    let (mut chunk, mut count) = (Vec::with_capacity(CHUNK), 0);
    while let Some((text, number)) = lines.next() {
        let malformed = |cause| RestoreError::Malformed(format!("line {number}: {cause}"));
        match Line::parse(&text.map_err(&unreadable)?, number)? {
            Line::Item(item) => {
                chunk.push(record(*item, tag).map_err(malformed)?);
                count += 1;
                if chunk.len() == CHUNK {
                    store.load(std::mem::take(&mut chunk))?;
                }
            }
            Line::Trailer(_) if lines.next().is_some() => {
                return Err(malformed(
                    "data follows the final line; restore one snapshot at a time",
                ));
            }
            Line::Trailer(SnapshotTrailer { count: all, records }) => {
                store.load(chunk)?;
                if all != count {
                    return Err(RestoreError::Incomplete(
                        "the number of keys does not match the final line",
                    ));
                }
                if records.is_some_and(|digest| digest != store.root().to_string()) {
                    return Err(RestoreError::Incomplete(
                        "the keys do not match the digest in the final line",
                    ));
                }
                start_history(&store, dir, position)?;
                return Ok(Restored { group, count, from: position });
            }
        }
    }
    Err(RestoreError::Incomplete("the final line is missing"))
}

/// Makes the loaded records the state after the first entry of a new, unique history.
fn start_history(store: &Store, dir: &Path, from: Position) -> Result<(), RestoreError> {
    let position = first_position(from);
    let (hash, epochs) = (Hash(nonce()), Epochs::restored(from, position));
    store.loaded(Applied { head: Head { position, hash }, birth: Some(hash), epochs })?;
    let (wal, _) =
        Wal::open(Arc::new(RealFileSystem), &dir.join("log"), storage::Config::default())
            .map_err(|error| RestoreError::Log(StartError::from_error(error).into()))?;
    let epoch = consensus::Term(position.epoch.0);
    let reset = storage::Write::reset(GROUP, position.index.next(), epoch);
    let token = wal.submit(vec![reset]).map_err(|error| RestoreError::Log(error.into()))?;
    let mut durable = wal.durable();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| RestoreError::Log(error.into()))?;
    let done = runtime.block_on(durable.wait_for(|it| token <= it.token || it.failed.is_some()));
    match done.map(|done| done.failed.clone()) {
        Ok(None) => Ok(()),
        Ok(Some(error)) => Err(RestoreError::Log(error.into())),
        Err(closed) => Err(RestoreError::Log(closed.into())),
    }
}

/// The position at which the restored history starts.
///
/// The epoch is the Unix time in seconds. A group uses one epoch per start or change of its primary,
/// so this is later than any epoch of the lost history. The index skips a random distance: versions
/// then differ from those of another restore of the same snapshot even if the wall clock is wrong.
fn first_position(snapshot: Position) -> Position {
    /// In a sharded store an epoch has 32 bits, and later epochs must still fit.
    const EPOCH_MAX: u64 = 0xf000_0000;
    let now_ms = Clock::system().unix_ms();
    #[expect(clippy::disallowed_methods, reason = "the next restore must see a later second")]
    std::thread::sleep(Duration::from_millis(1000 - now_ms % 1000));
    Position {
        epoch: snapshot.epoch.next().max(Epoch((now_ms / 1000).min(EPOCH_MAX))),
        index: Index(snapshot.index.0 + rand::random_range(1_u64 << 32..1 << 40)),
    }
}

/// Converts a snapshot line to a key and its record.
fn record(item: Item, tag: GroupTag) -> Result<(Bytes, Record), &'static str> {
    use base64::Engine as _;
    let value = match (item.value, item.value_base64) {
        (Some(text), None) => Bytes::from(text),
        (None, Some(encoded)) => {
            let decoded = base64::engine::general_purpose::STANDARD.decode(encoded);
            decoded.map_err(|_| "`value_base64` is not valid base64")?.into()
        }
        _ => return Err("a key must have exactly one of `value` and `value_base64`"),
    };
    let record = Record {
        version: tag.take(from_wire(item.version)),
        expires_at_ms: item.expires_at_ms,
        content_type: item.content_type,
        value,
    };
    let key = percent_decode(&item.key).ok_or("`key` is not correctly percent-encoded")?;
    Ok((Space::User.key(&key), record))
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(std::io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { action, path: path.clone(), source }
}
