//! Verifies a replica snapshot during its download, with the checks of `quartet-replica restore`.

use anyhow::{Context as _, bail, ensure};
use api::replica::Item;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::replica::decode_key;
use redis::elements::{HEADER_TYPE_PREFIX, backup_digest};
use replication::command::{Record, Space};
use replication::digest::{Sum, of_record};
use replication::slots::GroupTag;
use replication::{Epoch, Index, Position};
use serde::Deserialize;

use super::super::download::BackupVerifier;

/// Longer than the line of the largest record. A write has at most 2 GiB, and a large value is in base64.
const MAX_LINE_BYTES: usize = 3 << 30;
pub(super) const NOT_A_SNAPSHOT: &str =
    "the response is not a replica snapshot; check that the endpoint is a replica";

/// The first line of a snapshot.
#[derive(Deserialize)]
struct Header {
    group: String,
}

/// The fields that the line of a large collection has in place of a value.
#[derive(Deserialize)]
struct Collection {
    collection: String,
    header: String,
}

/// A record of the large collection whose key was listed last.
#[derive(Deserialize)]
struct Element {
    /// The subkey in base64.
    element: String,
    value: Option<String>,
    value_base64: Option<String>,
}

/// The final line of a snapshot.
#[derive(Deserialize)]
struct Trailer {
    count: u64,
    /// The digest of the listed records.
    records: String,
}

/// Compares the keys of a snapshot with the count and the digest in its final line.
#[derive(Default)]
pub(super) struct SnapshotVerifier {
    /// The line that is being received.
    line: Vec<u8>,
    /// The tag of the snapshot's group, once the header was read.
    group: Option<GroupTag>,
    /// The number of lines after the header, and the number of keys among them.
    lines: u64,
    count: u64,
    /// The stored key of the last line with a key.
    last_key: Vec<u8>,
    digest: Sum,
    trailer: Option<Trailer>,
}

impl SnapshotVerifier {
    fn read_line(&mut self) -> anyhow::Result<()> {
        ensure!(self.trailer.is_none(), "data follows the final line of the snapshot; retry");
        let Some(group) = self.group else {
            let header: Header = serde_json::from_slice(&self.line).ok().context(NOT_A_SNAPSHOT)?;
            self.group = Some(GroupTag::of(&header.group));
            return Ok(());
        };
        self.lines += 1;
        let number = self.lines + 1;
        let corrupt = || format!("line {number} of the snapshot is corrupt; retry");
        if self.line.starts_with(br#"{"element":"#) {
            let element = serde_json::from_slice(&self.line).ok();
            let digest = element.and_then(|element| element_digest(&self.last_key, element));
            self.digest = self.digest.plus(digest.with_context(corrupt)?);
        } else if let Ok(mut item) = serde_json::from_slice::<Item>(&self.line) {
            if item.value.is_none() && item.value_base64.is_none() {
                let line: Collection =
                    serde_json::from_slice(&self.line).ok().with_context(corrupt)?;
                item.content_type = Some([HEADER_TYPE_PREFIX, &line.collection].concat());
                item.value_base64 = Some(line.header);
            }
            self.last_key = Space::User.key(&decode_key(&item.key)).into();
            self.digest = self.digest.plus(digest(item, group).with_context(corrupt)?);
            self.count += 1;
        } else {
            self.trailer = Some(serde_json::from_slice(&self.line).ok().with_context(corrupt)?);
        }
        Ok(())
    }
}

impl BackupVerifier for SnapshotVerifier {
    /// The number of keys.
    type Summary = u64;

    fn update(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            ensure!(self.line.len() <= MAX_LINE_BYTES, NOT_A_SNAPSHOT);
            if part.ends_with(b"\n") {
                self.read_line()?;
                self.line.clear();
            }
        }
        Ok(())
    }

    fn finish(self) -> anyhow::Result<u64> {
        let Some(trailer) = self.trailer.filter(|_| self.line.is_empty()) else {
            bail!("the snapshot is incomplete: its end marker is missing; retry");
        };
        ensure!(
            trailer.count == self.count && trailer.records == self.digest.to_string(),
            "checksum mismatch: the keys do not match the final line of the snapshot; retry"
        );
        Ok(self.count)
    }
}

/// The digest of one key, or `None` if its value is missing or invalid.
fn digest(item: Item, group: GroupTag) -> Option<Sum> {
    let value = decode_value(item.value, item.value_base64)?;
    let version = Position { epoch: Epoch(item.version.epoch), index: Index(item.version.index) };
    let record = Record {
        version: group.take(version),
        expires_at_ms: item.expires_at_ms,
        content_type: item.content_type,
        value: value.into(),
    };
    let key = decode_key(&item.key);
    Some(of_record(&Space::User.key(&key), &record))
}

/// The digest of one element of the collection at the stored key `key`, or `None` if it is invalid.
fn element_digest(key: &[u8], line: Element) -> Option<Sum> {
    let subkey = STANDARD.decode(line.element).ok()?;
    let value = decode_value(line.value, line.value_base64)?;
    Some(backup_digest(key, &subkey, value.into()))
}

fn decode_value(text: Option<String>, base64: Option<String>) -> Option<Vec<u8>> {
    match text {
        Some(text) => Some(text.into_bytes()),
        None => STANDARD.decode(base64?).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by the 0.1.0 preview.
    const SNAPSHOT: &str = r#"{"algorithm":1,"digest":"fce4db8f1c9c95b306374b1215f9934c","group":"main","position":"1:3"}
{"key":"a%20%FF","version":"1:3","value_base64":"/wA=","expires_at_ms":1798239723298}
{"key":"color","version":"1:2","value":"blue","content_type":"text/plain"}
{"count":2,"end":true,"records":"fce4db8f1c9c95b306374b1215f9934c"}
"#;

    fn verify(snapshot: &str) -> anyhow::Result<u64> {
        let mut verifier = SnapshotVerifier::default();
        snapshot.as_bytes().chunks(7).try_for_each(|chunk| verifier.update(chunk))?;
        verifier.finish()
    }

    #[test]
    fn only_complete_and_intact_snapshot_passes() {
        assert_eq!(verify(SNAPSHOT).unwrap(), 2);
        for len in 0..SNAPSHOT.len() {
            assert!(verify(&SNAPSHOT[..len]).is_err(), "truncated to {len} bytes");
        }
        let error = verify(&SNAPSHOT.replace("blue", "blUe")).unwrap_err();
        assert!(error.to_string().contains("checksum mismatch"), "{error}");
        assert!(verify(&SNAPSHOT.repeat(2)).is_err());
    }
}
