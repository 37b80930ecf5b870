//! A write whose tree pages are logged as *edits*: [deltas](delta) from their previous versions.
//!
//! Layout: the byte [`FORMAT`], the size of the edits as a little-endian `u32`, the [`StoredEdit`]s in
//! the postcard format, and then an ordinary write with the other changes and the annotation.
//!
//! [`decode`] yields a put of a *placeholder* for each edit, which the reader must [`resolve`].
//!
//! **Invariant:** only [pages](is_page_key) are edited, so a reader of keys and elements can
//! [skip](without_edits) the edits.
//! **Invariant:** an entry that edits a key has no other change of it.

mod delta;

use bytes::Bytes;
use redis::elements::is_page_key;
use replication::Entry;
use replication::command::{Change, Command, UnknownCommand};
use serde::{Deserialize, Serialize};

use self::delta::{DeltaEncoder, common_prefix_len};
use super::annotation::Annotation;

/// The first byte of a write with edits.
const FORMAT: u8 = 3;
/// A placeholder is this prefix and a delta. Every reader of pages rejects such a value as corrupt.
const PLACEHOLDER_PREFIX: &[u8] = &[0xFF; 17];

#[derive(Serialize, Deserialize)]
struct StoredEdit<'a> {
    /// The key starts with this many bytes of the previous edit's key.
    shared_len: usize,
    key_suffix: &'a [u8],
    delta: &'a [u8],
}

pub(crate) const fn key_of(change: &Change) -> &Bytes {
    match change {
        Change::Put { key, .. } | Change::Delete { key } => key,
    }
}

pub(crate) fn has_edits(entry: &Entry) -> bool {
    entry.command.first() == Some(&FORMAT)
}

/// Returns the edits in a payload, and the encoded write that follows them.
fn split(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = payload.strip_prefix(&[FORMAT])?.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// Returns the encoded command of any payload, without the changes that are edits.
pub(crate) fn without_edits(payload: &[u8]) -> &[u8] {
    split(payload).map_or(payload, |(_, command)| command)
}

/// Decodes the command of any entry but a part, with placeholders for its edits.
pub(crate) fn decode(entry: &Entry) -> Result<Command, UnknownCommand> {
    // `Command::decode` also reports malformed edits, because it rejects their format.
    decode_edited(entry).map_or_else(|| Command::decode(entry.position, &entry.command), Ok)
}

fn decode_edited(entry: &Entry) -> Option<Command> {
    let (mut edits, command) = split(&entry.command)?;
    let Ok(Command::Write { mut changes }) = Command::decode(entry.position, command) else {
        return None;
    };
    let mut key = Vec::new();
    while !edits.is_empty() {
        let (edit, rest) = postcard::take_from_bytes::<StoredEdit<'_>>(edits).ok()?;
        key.truncate(edit.shared_len);
        key.extend_from_slice(edit.key_suffix);
        if !is_page_key(&key) {
            return None;
        }
        changes.push(Change::Put {
            key: Bytes::copy_from_slice(&key),
            value: Bytes::from([PLACEHOLDER_PREFIX, edit.delta].concat()),
            content_type: None,
            expires_at_ms: None,
        });
        edits = rest;
    }
    Some(Command::Write { changes })
}

pub(crate) fn is_placeholder(key: &[u8], value: &[u8]) -> bool {
    is_page_key(key) && value.starts_with(PLACEHOLDER_PREFIX)
}

/// Returns the value that `placeholder` stands for, or `None` if `previous` is not what was edited.
pub(crate) fn resolve(placeholder: &[u8], previous: &[u8]) -> Option<Bytes> {
    delta::apply(previous, placeholder.strip_prefix(PLACEHOLDER_PREFIX)?).map(Bytes::from)
}

/// Encodes a write, with edits of the pages for which `previous` returns the value before the write.
/// It reorders the changes of different pages.
pub(crate) fn encode(
    changes: &mut Vec<Change>,
    annotation: &Annotation,
    previous: &mut dyn FnMut(&[u8]) -> Option<Bytes>,
) -> Bytes {
    let mut pages: Vec<_> = changes.extract_if(.., |change| is_page_key(key_of(change))).collect();
    pages.sort_by(|left, right| key_of(left).cmp(key_of(right)));
    let other_count = changes.len();
    let mut encoder = DeltaEncoder::default();
    let mut edits: Vec<u8> = Vec::new();
    let mut previous_key: &[u8] = &[];
    for of_page in pages.chunk_by(|left, right| key_of(left) == key_of(right)) {
        if let [Change::Put { key, value, content_type: None, expires_at_ms: None }] = of_page
            && let Some(old) = previous(key)
            && let Some(delta) = encoder.encode(&old, value)
        {
            let shared_len = common_prefix_len(previous_key, key);
            let edit = StoredEdit { shared_len, key_suffix: &key[shared_len..], delta };
            edits = postcard::to_extend(&edit, edits).expect("an edit is always serializable");
            previous_key = &key[..];
        } else {
            changes.extend_from_slice(of_page);
        }
    }
    let command = Command::Write { changes: std::mem::take(changes) };
    let encoded = annotation.encode_after(&command);
    if let Command::Write { changes: unedited } = command {
        *changes = unedited;
    }
    changes.truncate(other_count);
    changes.append(&mut pages);
    if edits.is_empty() {
        return encoded;
    }
    let len = (edits.len() as u32).to_le_bytes();
    Bytes::from([&[FORMAT][..], &len[..], &edits[..], &encoded[..]].concat())
}

#[cfg(test)]
pub(crate) mod tests {
    use replication::{Epoch, Head};

    use super::*;

    pub(crate) const PAGE: &str = "er00000001p1";
    pub(crate) const OLD: &str = "the page before its edit";
    pub(crate) const NEW: &str = "the page after its edit";
    /// Fixture of format 3: it edits [`PAGE`] from [`OLD`] to [`NEW`] and deletes `ka`, at the time 7.
    pub(crate) const FIXTURE: &[u8] = include_bytes!("../../../tests/fixtures/command-3");
    const ANNOTATION: Annotation = Annotation { unix_ms: 7, deletion: None };

    pub(crate) fn put(key: &'static str, value: &'static str) -> Change {
        Change::Put {
            key: key.into(),
            value: value.into(),
            content_type: None,
            expires_at_ms: None,
        }
    }

    fn entry(payload: &[u8]) -> Entry {
        Head::genesis("g").extend(Epoch(1), Bytes::copy_from_slice(payload))
    }

    #[test]
    fn format_3_is_stable() {
        let delete = Change::Delete { key: "ka".into() };
        let mut changes = vec![put(PAGE, NEW), delete.clone()];
        assert_eq!(encode(&mut changes, &ANNOTATION, &mut |_| Some(OLD.into())), FIXTURE);
        assert_eq!(changes, [delete, put(PAGE, NEW)]);
        assert_eq!(Annotation::of(FIXTURE), Some(ANNOTATION));

        let entry = entry(FIXTURE);
        let mutations = decode(&entry).unwrap().mutations(entry.position);
        let [(_, None), (key, Some(record))] = &mutations[..] else { panic!("{mutations:?}") };
        assert_eq!(key, PAGE);
        assert_eq!(resolve(&record.value, OLD.as_bytes()).unwrap(), NEW);
    }

    #[test]
    fn keys_elements_and_repeated_pages_keep_format_1() {
        let mut changes =
            vec![put("ka", NEW), put("er00000001m1", NEW), put(PAGE, NEW), put(PAGE, OLD)];
        let expected = ANNOTATION.encode_after(&Command::Write { changes: changes.clone() });
        assert_eq!(encode(&mut changes, &ANNOTATION, &mut |_| Some(OLD.into())), expected);
    }

    #[test]
    fn truncated_command_is_rejected() {
        const ANNOTATION_BYTES: usize = 2;
        for len in 0..FIXTURE.len() - ANNOTATION_BYTES {
            assert!(decode(&entry(&FIXTURE[..len])).is_err(), "{len}");
        }
    }
}
