//! Reads and verifies a snapshot file.
//!
//! A group's snapshot is a header line, a line per key and a final line. The key of a large Redis
//! collection is followed by [its elements](super::element_line). The file of a sharded store starts
//! with a manifest line, which is followed by the snapshot of each group.

use std::collections::BTreeSet;
use std::io::BufRead;

use api::replica::Item;
use bytes::Bytes;
use chassis::extract::strip_bom;
use redis::elements::{backup_digest, is_header_type};
use replication::Epochs;
use replication::command::{Record, Space};
use replication::digest::{Sum, of_record};
use replication::history::fingerprint;
use replication::slots::{
    Claim, CoverageError, GroupTag, Slot, SlotSet, check_coverage, is_foreign,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::collections::CollectionLoader;
use super::element_line::{ElementLine, HeaderLine, decode_value};
use super::ndjson::{decode_line, is_blank};
use super::{from_wire, percent_decode};

/// Number of records, and size of their lines, at which a chunk is stored.
const CHUNK: usize = 1000;
const CHUNK_BYTES: usize = 16 << 20;
const MANIFEST_VERSION: u32 = 1;

type Result<T, E = SnapshotError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("cannot read the snapshot")]
    Io(#[from] std::io::Error),
    #[error("invalid snapshot: {0}")]
    Malformed(String),
    #[error(
        "the snapshot is truncated or corrupt ({0}); download it again and check that the \
         download succeeds"
    )]
    Incomplete(&'static str),
    #[error("the snapshot does not cover the sharded store: {0}; take a new snapshot")]
    Coverage(#[from] CoverageError),
}

/// The first line of a file. It is a manifest if it has a version.
#[derive(Deserialize)]
struct Manifest {
    #[serde(rename = "sharded_snapshot")]
    version: Option<u32>,
    #[serde(default)]
    groups: Vec<SnapshotHeader>,
}

/// The first line of a group's snapshot.
#[derive(Debug, Deserialize, PartialEq, Eq)]
pub(crate) struct SnapshotHeader {
    pub(crate) group: String,
    pub(crate) position: api::replica::Position,
    pub(crate) epochs: Option<Epochs>,
    digest: Option<String>,
    /// Absent if the store is not sharded, or ran version 0.1.0.
    slots: Option<String>,
}

impl SnapshotHeader {
    fn slots(&self) -> Result<Option<SlotSet>> {
        let slots = self.slots.as_deref().map(str::parse::<SlotSet>).transpose();
        slots.map_err(|error| SnapshotError::Malformed(format!("invalid field `slots`: {error}")))
    }
}

/// The final line of a snapshot.
#[derive(Debug, Deserialize)]
struct SnapshotTrailer {
    count: u64,
    /// The digest of the listed keys and elements.
    records: Option<String>,
}

/// Any line after the first.
enum Line {
    Item(Box<Item>),
    Element(ElementLine),
    Trailer(SnapshotTrailer),
}

impl Line {
    fn parse(text: &[u8], number: u64) -> Result<Self> {
        // The attempt to decode a key would double the time for the lines of a large collection.
        if text.starts_with(br#"{"element":"#)
            && let Ok(element) = decode_line(text, number)
        {
            return Ok(Self::Element(element));
        }
        let error = match decode_line(text, number) {
            Ok(item) => return Self::of_key(item, text, number),
            Err(error) => error,
        };
        if let Ok(last) = decode_line(text, number) {
            return Ok(Self::Trailer(last));
        }
        if let Ok(element) = decode_line(text, number) {
            return Ok(Self::Element(element));
        }
        match serde_json::from_slice::<IgnoredAny>(strip_bom(text)) {
            Err(syntax) if syntax.is_eof() => {
                Err(SnapshotError::Incomplete("a line is incomplete"))
            }
            _ => Err(SnapshotError::Malformed(error)),
        }
    }

    /// Completes the line of a key, which has been decoded as `item`.
    fn of_key(item: Box<Item>, text: &[u8], number: u64) -> Result<Self> {
        if item.content_type.as_deref().is_some_and(is_header_type) {
            let cause = format!("line {number}: `content_type` is not a valid media type");
            return Err(SnapshotError::Malformed(cause));
        }
        let has_value = item.value.is_some() || item.value_base64.is_some();
        if !has_value && let Ok(header) = decode_line::<HeaderLine>(text, number) {
            return Ok(Self::Item(Box::new(header.decode())));
        }
        Ok(Self::Item(item))
    }
}

/// The summary of a group's verified snapshot.
pub(crate) struct GroupContents {
    pub(crate) count: u64,
    /// `None` if the store was not sharded.
    pub(crate) claim: Option<Claim>,
}

pub(crate) struct SnapshotReader<R> {
    input: R,
    /// The current line and its number.
    line: Vec<u8>,
    number: u64,
    /// A hash of the manifest, if the file has one.
    backup: Option<u64>,
}

impl<R: BufRead> SnapshotReader<R> {
    /// Returns the headers of all groups. Call [`Self::read_group`] for each, in order, and then
    /// [`Self::finish`].
    pub(crate) fn open(input: R) -> Result<(Self, Vec<SnapshotHeader>)> {
        let mut reader = Self { input, line: Vec::new(), number: 0, backup: None };
        reader.expect_line("the file is empty")?;
        let Manifest { version, groups } = reader.decode()?;
        match version {
            None => return reader.decode().map(|header| (reader, vec![header])),
            Some(MANIFEST_VERSION) => (),
            Some(_) => return Err(reader.malformed("the format requires a newer version")),
        }
        let distinct_names: BTreeSet<_> = groups.iter().map(|header| &header.group).collect();
        if distinct_names.len() < groups.len() {
            return Err(reader.malformed("a group is listed twice"));
        }
        let mut slots_by_group = Vec::new();
        for header in &groups {
            slots_by_group.push((header.group.as_str(), header.slots()?.unwrap_or_default()));
        }
        check_coverage(&slots_by_group)?;
        reader.backup = Some(fingerprint([strip_bom(&reader.line).trim_ascii()]) as u64);
        Ok((reader, groups))
    }

    pub(crate) const fn has_manifest(&self) -> bool {
        self.backup.is_some()
    }

    /// Passes the next group's records to `store` in chunks. They are valid only if this succeeds.
    pub(crate) fn read_group<E: From<SnapshotError>>(
        &mut self,
        header: &SnapshotHeader,
        mut store: impl FnMut(Vec<(Bytes, Record)>) -> Result<(), E>,
    ) -> Result<GroupContents, E> {
        self.check_header(header)?;
        let tag = GroupTag::of(&header.group);
        let listed = header.slots()?;
        let mut chunk = Vec::new();
        let mut count = 0;
        let mut digest = Sum::default();
        let mut used = SlotSet::default();
        let mut is_tagged = true;
        let mut chunk_bytes = 0;
        let mut collections = CollectionLoader::default();
        let trailer = loop {
            self.expect_line("the final line is missing")?;
            let malformed = |cause| self.malformed(cause);
            match Line::parse(&self.line, self.number)? {
                Line::Item(item) => {
                    is_tagged &= is_foreign(from_wire(item.version));
                    let (key, record) = record(*item, tag).map_err(malformed)?;
                    used.insert(Slot::of(&key[1..]));
                    count += 1;
                    digest = digest.plus(of_record(&key, &record));
                    collections.add_key(key, record, &mut chunk);
                }
                Line::Element(line) => {
                    let element = line.decode().map_err(malformed)?;
                    if let Some(key) = collections.open_key() {
                        let value = element.value.clone();
                        digest = digest.plus(backup_digest(key, &element.subkey, value));
                    }
                    collections.add_element(element, &mut chunk).map_err(malformed)?;
                }
                Line::Trailer(trailer) => break trailer,
            }
            chunk_bytes += self.line.len();
            if chunk.len() >= CHUNK || chunk_bytes >= CHUNK_BYTES {
                store(std::mem::take(&mut chunk))?;
                chunk_bytes = 0;
            }
        };
        collections.finish(&mut chunk);
        store(chunk)?;
        let corrupt = |cause| Err(SnapshotError::Incomplete(cause).into());
        if trailer.count != count {
            return corrupt("the number of keys does not match the final line");
        }
        if trailer.records.is_some_and(|records| records != digest.to_string()) {
            return corrupt("the keys do not match the digest in the final line");
        }
        let claim = match listed {
            Some(slots) if slots.has_all(&used) => Some(Claim::listed(slots, self.backup)),
            Some(_) => return corrupt("the keys do not match the slots in the header"),
            // A sharded store tags all versions. An empty snapshot may also come from one.
            None => is_tagged.then_some(Claim::inferred(used)),
        };
        Ok(GroupContents { count, claim })
    }

    /// Checks that nothing follows the last group.
    pub(crate) fn finish(mut self) -> Result<()> {
        let error = self.malformed("data follows the final line; restore one snapshot at a time");
        if self.next_line()? { Err(error) } else { Ok(()) }
    }

    fn check_header(&mut self, header: &SnapshotHeader) -> Result<()> {
        if self.has_manifest() {
            self.expect_line("a group is missing")?;
            if self.decode::<SnapshotHeader>()? != *header {
                let cause = format!("expected group `{}` as the first line lists it", header.group);
                return Err(self.malformed(&cause));
            }
        }
        if header.position.index.max(header.position.epoch) > u64::MAX / 2 {
            return Err(self.malformed("`position` is out of range"));
        }
        Ok(())
    }

    /// Reads the next line that is not blank. Returns false at the end of the file.
    fn next_line(&mut self) -> Result<bool> {
        loop {
            self.line.clear();
            self.number += 1;
            if self.input.read_until(b'\n', &mut self.line)? == 0 {
                return Ok(false);
            }
            self.line.pop_if(|last| *last == b'\n');
            if !is_blank(&self.line) {
                return Ok(true);
            }
        }
    }

    fn expect_line(&mut self, otherwise: &'static str) -> Result<()> {
        if self.next_line()? { Ok(()) } else { Err(SnapshotError::Incomplete(otherwise)) }
    }

    fn decode<T: serde::de::DeserializeOwned>(&self) -> Result<T> {
        decode_line(&self.line, self.number).map_err(SnapshotError::Malformed)
    }

    fn malformed(&self, cause: &str) -> SnapshotError {
        SnapshotError::Malformed(format!("line {}: {cause}", self.number))
    }
}

/// Converts a snapshot line to a key and its record.
fn record(item: Item, tag: GroupTag) -> Result<(Bytes, Record), &'static str> {
    let value = decode_value(item.value, item.value_base64)?;
    let record = Record {
        version: tag.take(from_wire(item.version)),
        expires_at_ms: item.expires_at_ms,
        content_type: item.content_type,
        value,
    };
    let key = percent_decode(&item.key).ok_or("`key` is not correctly percent-encoded")?;
    Ok((Space::User.key(&key), record))
}
