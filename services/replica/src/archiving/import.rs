//! Writes a key of an extract in its stored form, which includes Redis collections of any size.
//!
//! The elements of a collection arrive in several writes. Until the last one, their owner is a *staging
//! header* outside the user's key space, which no client and no snapshot sees. It has a TTL, so the
//! sweep removes the elements of an abandoned upload.
//!
//! A request with a value above the limit of a body arrives in pieces, which are staged in the same way.
//!
//! **Invariant:** an imported header gets a new id or none, so it cannot name another key's elements.

use archive::extract::{BATCH_LEN, Elements, KeyImport, KeyRecord};
use archive::partial::{LargeKeyStep, MAX_ITEM_BYTES, PIECE_BYTES, read_up_to};
use bytes::Bytes;
use redis::elements::{COUNTER_KEY, CollectionId, is_header};
use replication::Position;
use replication::command::{Change, Record};
use xxhash_rust::xxh3::xxh3_128;

use crate::write::{Effects, Procedure, State, WriteError};

/// The start of the key of a staging header, in the key space of elements.
const STAGING_PREFIX: &[u8] = b"es";
/// The time after its last write at which an upload expires.
const UPLOAD_TTL_MS: u64 = 10 * 60 * 1_000;
/// The lifetime of a piece. Later pieces do not extend it.
const PIECE_TTL_MS: u64 = 60 * 60 * 1_000;
/// No subkey is that long. The engine panics at a key of 64 KiB.
const MAX_SUBKEY_BYTES: usize = 4096;
const MAX_UPLOAD_ID_BYTES: usize = 64;

/// The replies of an [`Import`].
pub(crate) const DONE: &[u8] = b"true";
pub(crate) const DIFFERENT: &[u8] = b"false";
pub(crate) const NO_UPLOAD: &[u8] = b"no-upload";
pub(crate) const MALFORMED: &[u8] = b"malformed";

#[derive(Debug)]
pub(crate) struct Import {
    /// Includes the key space.
    pub(crate) key: Bytes,
    /// Its expiry time is in group time.
    pub(crate) record: Record,
    pub(crate) request: KeyImport,
}

/// Converts a key of an extract, without its expiry time.
pub(crate) fn stored_record(record: &KeyRecord) -> Record {
    Record {
        version: Position::default(),
        expires_at_ms: None,
        content_type: record.content_type.clone(),
        value: record.value.clone(),
    }
}

fn staging_key(upload: &str) -> Bytes {
    [STAGING_PREFIX, upload.as_bytes()].concat().into()
}

fn piece_key(upload: &str, number: usize) -> Bytes {
    staging_key(&format!("{upload}/{number}"))
}

fn is_valid_subkey(subkey: &[u8]) -> bool {
    (1..=MAX_SUBKEY_BYTES).contains(&subkey.len())
}

fn is_valid_step(step: &LargeKeyStep) -> bool {
    match step {
        LargeKeyStep::Piece { upload, data, .. } => {
            upload.len() <= MAX_UPLOAD_ID_BYTES && data.len() <= PIECE_BYTES
        }
        LargeKeyStep::Execute { upload, bytes } => {
            upload.len() <= MAX_UPLOAD_ID_BYTES && *bytes <= MAX_ITEM_BYTES
        }
        LargeKeyStep::CompareElement { subkey, .. } => is_valid_subkey(subkey),
        _ => false,
    }
}

const fn put_element(key: Bytes, value: Bytes) -> Change {
    Change::Put { key, value, content_type: None, expires_at_ms: None }
}

fn effects(changes: Vec<Change>, reply: &'static [u8]) -> Effects {
    Effects { changes, reply: Bytes::from_static(reply), ..Effects::default() }
}

/// Returns the value of a record, with `id` in place of the one that it has.
fn value_with_id(record: &Record, id: Option<CollectionId>) -> Bytes {
    id.and_then(|id| id.assign_to(&record.value)).unwrap_or_else(|| record.value.clone())
}

impl Import {
    /// Returns false if the request could damage the store.
    pub(crate) fn is_valid(&self) -> bool {
        let Self { record, request, .. } = self;
        let mut is_valid =
            !is_header(record) || CollectionId::FIRST.assign_to(&record.value).is_some();
        if let KeyImport::Compare { elements, .. } | KeyImport::Stage { elements, .. } = request {
            is_valid &= elements.len() <= BATCH_LEN;
            is_valid &= elements.iter().all(|(subkey, _)| is_valid_subkey(subkey));
        }
        let has_id = CollectionId::of_header(record).is_some();
        match request {
            KeyImport::Stage { upload, .. } | KeyImport::Put { upload: Some(upload), .. } => {
                is_valid && has_id && upload.len() <= MAX_UPLOAD_ID_BYTES
            }
            KeyImport::Put { upload: None, .. } => is_valid && !has_id,
            KeyImport::Large { step, .. } => is_valid_step(step),
            _ => is_valid,
        }
    }

    fn run_large_step(
        &self,
        step: &LargeKeyStep,
        state: &mut dyn State,
        now_ms: u64,
    ) -> Result<Effects, WriteError> {
        match step {
            LargeKeyStep::Piece { upload, number, data } => {
                let key = piece_key(upload, *number);
                let expires_at_ms = Some(now_ms + PIECE_TTL_MS);
                let put =
                    Change::Put { key, value: data.clone(), content_type: None, expires_at_ms };
                Ok(effects(vec![put], DONE))
            }
            LargeKeyStep::Execute { upload, bytes } => {
                self.run_pieces(upload, *bytes, state, now_ms)
            }
            LargeKeyStep::CompareElement { subkey, hash } => {
                let id = state.get(&self.key)?.as_ref().and_then(CollectionId::of_header);
                let Some(id) = id else { return Ok(effects(Vec::new(), DIFFERENT)) };
                let element = state.get(&id.record_key(subkey))?;
                let is_equal = element.is_some_and(|element| xxh3_128(&element.value) == *hash);
                Ok(effects(Vec::new(), if is_equal { DONE } else { DIFFERENT }))
            }
            _ => Ok(effects(Vec::new(), MALFORMED)),
        }
    }

    /// Runs the request in the pieces of an upload. The key, its type and its TTL are those of `self`.
    fn run_pieces(
        &self,
        upload: &str,
        bytes: usize,
        state: &mut dyn State,
        now_ms: u64,
    ) -> Result<Effects, WriteError> {
        let mut encoded: Vec<u8> = Vec::new();
        let mut deletions = Vec::new();
        for number in 0..bytes.div_ceil(PIECE_BYTES) {
            let key = piece_key(upload, number);
            let Some(piece) = state.get(&key)? else { return Ok(effects(Vec::new(), NO_UPLOAD)) };
            encoded.extend_from_slice(&piece.value);
            deletions.push(Change::Delete { key });
        }
        let Some(import) = self.with_encoded_request(&encoded) else {
            return Ok(effects(deletions, MALFORMED));
        };
        let mut result = import.run(state, now_ms)?;
        result.changes.append(&mut deletions);
        Ok(result)
    }

    fn with_encoded_request(&self, mut encoded: &[u8]) -> Option<Self> {
        let max_bytes = encoded.len();
        let request: KeyImport = read_up_to(&mut encoded, max_bytes).ok()?;
        let (KeyImport::Stage { record, .. } | KeyImport::Put { record, .. }) = &request else {
            return None;
        };
        let record = Record { value: record.value.clone(), ..self.record.clone() };
        Some(Self { key: self.key.clone(), record, request }).filter(Self::is_valid)
    }

    fn put_record(&self, key: Bytes, id: Option<CollectionId>, expiry: Option<u64>) -> Change {
        let value = value_with_id(&self.record, id);
        let content_type = self.record.content_type.clone();
        Change::Put { key, value, content_type, expires_at_ms: expiry }
    }

    fn is_equal(&self, state: &mut dyn State, elements: &Elements) -> Result<bool, WriteError> {
        let Some(stored) = state.get(&self.key)? else { return Ok(false) };
        let id = CollectionId::of_header(&stored);
        let has_same_type = stored.content_type == self.record.content_type;
        if !has_same_type || stored.value != value_with_id(&self.record, id) {
            return Ok(false);
        }
        let Some(id) = id else { return Ok(elements.is_empty()) };
        for (subkey, value) in elements {
            if state.get(&id.record_key(subkey))?.is_none_or(|element| element.value != value) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the changes that start an upload, and its id.
    fn start_upload(
        state: &mut dyn State,
        staging: &Bytes,
    ) -> Result<(Vec<Change>, CollectionId), WriteError> {
        let counter_key = Bytes::from_static(COUNTER_KEY);
        let counter = state.get(&counter_key)?;
        let last = counter.and_then(|counter| CollectionId::of_counter(&counter.value));
        let id = last.map_or(CollectionId::FIRST, CollectionId::next);
        let counter = put_element(counter_key, id.counter_value());
        Ok((vec![counter, put_element(id.owner_key(), staging.clone())], id))
    }

    fn put(&self, state: &mut dyn State, upload: Option<&str>) -> Result<Effects, WriteError> {
        let mut changes = Vec::new();
        let mut id = None;
        let counter_key = Bytes::from_static(COUNTER_KEY);
        if let Some(staging) = upload.map(staging_key) {
            id = state.get(&staging)?.as_ref().and_then(CollectionId::of_header);
            let Some(id) = id else { return Ok(effects(changes, NO_UPLOAD)) };
            changes.push(Change::Delete { key: staging });
            changes.push(put_element(id.owner_key(), self.key.clone()));
        } else if is_header(&self.record) && state.get(&counter_key)?.is_none() {
            // The counter marks a store that has had a header.
            changes.push(put_element(counter_key, CollectionId::FIRST.counter_value()));
        }
        changes.push(self.put_record(self.key.clone(), id, self.record.expires_at_ms));
        Ok(effects(changes, DONE))
    }
}

impl Procedure for Import {
    fn name(&self) -> &'static str {
        "IMPORT"
    }

    fn keys(&self) -> &[Bytes] {
        std::slice::from_ref(&self.key)
    }

    fn may_span_entries(&self) -> bool {
        matches!(self.request, KeyImport::Large { step: LargeKeyStep::Execute { .. }, .. })
    }

    fn run(&self, state: &mut dyn State, now_ms: u64) -> Result<Effects, WriteError> {
        match &self.request {
            KeyImport::Large { step, .. } => self.run_large_step(step, state, now_ms),
            KeyImport::Put { upload, .. } => self.put(state, upload.as_deref()),
            KeyImport::Stage { upload, is_first, elements, .. } => {
                let staging = staging_key(upload);
                let started = state.get(&staging)?.as_ref().and_then(CollectionId::of_header);
                let (mut changes, id) = match started {
                    Some(id) => (Vec::new(), id),
                    None if *is_first => Self::start_upload(state, &staging)?,
                    None => return Ok(effects(Vec::new(), NO_UPLOAD)),
                };
                changes.push(self.put_record(staging, Some(id), Some(now_ms + UPLOAD_TTL_MS)));
                for (subkey, value) in elements {
                    changes.push(put_element(id.record_key(subkey), value.clone()));
                }
                Ok(effects(changes, DONE))
            }
            KeyImport::Compare { elements, .. } if self.is_equal(state, elements)? => {
                Ok(effects(Vec::new(), DONE))
            }
            _ => Ok(effects(Vec::new(), DIFFERENT)),
        }
    }
}
