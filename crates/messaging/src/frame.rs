//! The encoding of a command and its messages in a log entry.
//!
//! ```text
//! version (1 byte) | stamp (8 bytes, little endian) | command (postcard) | record | record | …
//! record = envelope (postcard) | body
//! ```
//!
//! The version is the one that introduced the command ([`Command::since`]), not the writer's. An
//! older release can therefore read a newer one's entries until a new command is used.
//!
//! The stamp is the time at which the leader accepted the command, in Unix milliseconds. Its offset
//! is fixed so that the leader can overwrite it in a forwarded command.
//!
//! From version 10 on, a [`RequestId`] can precede the command: see [`with_request`].
//!
//! The command contains the lengths of its records, so applying it decodes neither envelopes nor
//! bodies, and a body is delivered as a slice of the entry.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ids::{Millis, RequestId};

/// The newest version of commands that this code writes and applies. No command has version 5,
/// which brokers announced for a peer protocol feature.
pub const VERSION: u8 = 15;
/// The oldest entry version that this release reads.
pub const OLDEST: u8 = 3;
/// Length of the version and the stamp.
const HEADER_LEN: usize = 9;

/// Precedes a [`RequestId`]. No command starts with this byte.
const REQUEST_TAG: u8 = 124;

/// Follows an envelope without a dead-letter note if the body is only padding.
const PADDED: u8 = 0xff;

/// A command in a group's log.
pub trait Command: Serialize {
    /// Returns the entry version that introduced this command. A new variant needs a new
    /// [`VERSION`].
    fn since(&self) -> u8;
}

/// Returns the version that a replica must support to apply `payload`, or 0 if every release does.
#[must_use]
pub fn needed(payload: &[u8]) -> u32 {
    payload.first().copied().filter(|version| *version > OLDEST).map_or(0, u32::from)
}

/// The metadata of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The key of a published message, or the group of a queued one.
    pub key: Option<String>,
    /// The content type given by the publisher.
    pub content_type: String,
    /// The attributes in their original order. Names are distinct, and lower case if they came from
    /// headers.
    pub attributes: Vec<(String, String)>,
    /// The origin of a dead-lettered message.
    pub dead_letter: Option<Box<DeadLetterNote>>,
}

impl Envelope {
    /// Returns the attribute with exactly this name.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
    /// Returns the original priority of a message whose current priority is `now`. They differ if a
    /// dead-letter queue has fewer priority levels than the source.
    #[must_use]
    pub fn priority(&self, now: u8) -> u8 {
        let before = self.dead_letter.as_ref().and_then(|note| note.priority);
        before.map_or(now, |before| before.max(now))
    }
}

/// The origin of a dead letter and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterNote {
    /// `queue/NAME` or `topic/NAME/subscription/NAME`.
    pub source: String,
    /// The message's id in the source.
    pub source_id: String,
    /// The reason for dead-lettering it.
    pub reason: String,
    /// The reason given with the last nack.
    pub failure: Option<String>,
    /// The number of deliveries.
    pub deliveries: u32,
    /// The time at which it was dead-lettered.
    pub moved_ms: u64,
    /// Earlier moves, oldest first.
    pub history: Vec<String>,
    /// The original priority, if a queue with fewer levels lowered it. It is encoded after the
    /// envelope, where older releases ignore it.
    #[serde(skip)]
    pub priority: Option<u8>,
}

/// A message: its metadata and body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The metadata.
    pub envelope: Envelope,
    /// The opaque payload.
    pub body: Bytes,
}

/// The lengths of one record, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSize {
    /// Length of the encoded envelope.
    pub envelope: u32,
    /// Length of the body.
    pub body: u32,
}

impl RecordSize {
    /// Returns the size that counts toward capacity and retention limits.
    #[must_use]
    pub const fn total(self) -> u64 {
        self.envelope as u64 + self.body as u64
    }
}

/// Records encoded one after the other, with their lengths.
#[derive(Debug, Default)]
pub struct Records {
    bytes: Vec<u8>,
    /// The lengths, in order.
    pub sizes: Vec<RecordSize>,
}

impl Records {
    /// Preallocates `bytes` for the encoded records.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), sizes: Vec::new() }
    }

    /// Appends one record.
    pub fn push(&mut self, envelope: &Envelope, body: &[u8]) {
        let start = self.bytes.len();
        self.bytes = postcard::to_extend(envelope, std::mem::take(&mut self.bytes))
            .expect("encoding an envelope into a Vec cannot fail");
        self.bytes.extend(envelope.dead_letter.as_ref().and_then(|note| note.priority));
        let envelope = to_u32(self.bytes.len() - start);
        self.bytes.extend_from_slice(body);
        self.sizes.push(RecordSize { envelope, body: to_u32(body.len()) });
    }

    /// Appends a record whose body reads as empty, but which a compacted partition does not take for a
    /// tombstone. It must not be a dead letter, and needs entry version 9 on every broker.
    pub fn push_empty(&mut self, envelope: &Envelope) {
        self.push(envelope, &[]);
        self.bytes.extend([PADDED, 0]);
        if let Some(size) = self.sizes.last_mut() {
            size.envelope += 1;
            size.body = 1;
        }
    }

    /// Returns the encoded records.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the encoded length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns true if there are no records.
    pub fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }
}

fn to_u32(len: usize) -> u32 {
    u32::try_from(len).expect("message and attribute limits are far below 4 GiB")
}

/// Encodes a log entry: the command followed by its records.
pub fn encode(stamp: Millis, command: &impl Command, records: &Records) -> Bytes {
    encode_entry(stamp, command, 32 + records.sizes.len() * 8, &records.bytes)
}

/// Encodes a log entry: the command followed by raw bytes.
pub fn encode_with(stamp: Millis, command: &impl Command, body: &[u8]) -> Bytes {
    encode_entry(stamp, command, 64, body)
}

fn encode_entry(stamp: Millis, command: &impl Command, command_len: usize, body: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(HEADER_LEN + command_len + body.len());
    bytes.push(command.since());
    bytes.extend_from_slice(&stamp.to_le_bytes());
    let mut bytes =
        postcard::to_extend(command, bytes).expect("encoding a command into a Vec cannot fail");
    bytes.extend_from_slice(body);
    Bytes::from(bytes)
}

/// Adds a request ID to an encoded entry, so that the group applies it at most once. Without an ID,
/// the entry is returned unchanged.
///
/// # Panics
///
/// Panics if `payload` is shorter than the header of an entry.
#[must_use]
pub fn with_request(payload: Bytes, request: Option<RequestId>) -> Bytes {
    let Some(request) = request else { return payload };
    let (header, command) = payload.split_at(HEADER_LEN);
    let mut bytes = request_header(header, request);
    bytes.extend_from_slice(command);
    Bytes::from(bytes)
}

/// Encodes an entry that has a request ID and a raw value in place of a command.
pub(crate) fn encode_request_value(stamp: Millis, request: RequestId, value: &[u8]) -> Bytes {
    let mut header = vec![RequestId::VERSION];
    header.extend_from_slice(&stamp.to_le_bytes());
    let mut bytes = request_header(&header, request);
    bytes.extend_from_slice(value);
    Bytes::from(bytes)
}

fn request_header(header: &[u8], request: RequestId) -> Vec<u8> {
    let mut bytes = header.to_vec();
    bytes[0] = bytes[0].max(RequestId::VERSION);
    bytes.push(REQUEST_TAG);
    postcard::to_extend(&request, bytes).expect("encoding a request ID into a Vec cannot fail")
}

/// An entry that has a request ID.
pub(crate) struct RequestEntry<'a> {
    pub(crate) version: u8,
    pub(crate) stamp: Millis,
    pub(crate) request: RequestId,
    /// The bytes after the request ID.
    pub(crate) rest: &'a [u8],
}

/// Returns `None` for an entry without a request ID.
pub(crate) fn request_entry(payload: &[u8]) -> Option<RequestEntry<'_>> {
    let version = *payload.first()?;
    if version < RequestId::VERSION {
        return None;
    }
    let stamp = stamp(payload).ok()?;
    let tagged = payload[HEADER_LEN..].strip_prefix(&[REQUEST_TAG])?;
    let (request, rest) = postcard::take_from_bytes(tagged).ok()?;
    Some(RequestEntry { version, stamp, request, rest })
}

/// A decoded log entry, without its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decoded<C> {
    /// The time at which the leader accepted the command.
    pub stamp: Millis,
    pub command: C,
    /// The byte offset of the first record.
    pub records: usize,
}

/// Splits a payload into its parts. It skips a request ID.
pub fn decode<C: DeserializeOwned>(payload: &[u8]) -> Result<Decoded<C>, DecodeError> {
    let stamp = stamp(payload)?;
    let encoded = request_entry(payload).map_or(&payload[HEADER_LEN..], |entry| entry.rest);
    let (command, records) =
        postcard::take_from_bytes(encoded).map_err(|source| DecodeError::Malformed { source })?;
    Ok(Decoded { stamp, command, records: payload.len() - records.len() })
}

/// Returns the time at which the leader accepted the command.
pub fn stamp(payload: &[u8]) -> Result<Millis, DecodeError> {
    match payload {
        [] => Err(DecodeError::Empty),
        [OLDEST..=VERSION, rest @ ..] => match rest.first_chunk() {
            Some(stamp) => Ok(Millis::from_le_bytes(*stamp)),
            None => Err(DecodeError::Short),
        },
        [version, ..] => Err(DecodeError::Version { version: *version }),
    }
}

/// Replaces the stamp. An unsupported entry is returned unchanged, and `apply` rejects it later.
#[must_use]
pub fn restamp(payload: Bytes, to: Millis) -> Bytes {
    if stamp(&payload).is_err() {
        return payload;
    }
    let mut bytes = BytesMut::from(payload);
    bytes[1..HEADER_LEN].copy_from_slice(&to.to_le_bytes());
    bytes.freeze()
}

/// Raises the version of an entry, so that only replicas with the rules of `version` apply it.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[must_use]
pub fn with_min_version(payload: Bytes, version: u8) -> Bytes {
    let mut bytes = BytesMut::from(payload);
    if let Some(own) = bytes.first_mut() {
        *own = version.max(*own);
    }
    bytes.freeze()
}

/// Decodes the record at byte `at` without copying its body. Returns `None` if it is invalid.
#[must_use]
pub fn record(payload: &Bytes, at: usize, size: RecordSize) -> Option<Record> {
    let body_at = at.checked_add(size.envelope as usize)?;
    let end = body_at.checked_add(size.body as usize)?;
    if payload.len() < end {
        return None;
    }
    let (mut envelope, rest): (Envelope, _) =
        postcard::take_from_bytes(&payload[at..body_at]).ok()?;
    if let Some(note) = &mut envelope.dead_letter {
        note.priority = rest.first().copied();
    } else if rest == [PADDED] {
        return Some(Record { envelope, body: Bytes::new() });
    }
    Some(Record { envelope, body: payload.slice(body_at..end) })
}

/// Hashes the keys and bodies of the records that start at byte `at`. Attributes are excluded because
/// they carry trace context, which differs between retries.
#[must_use]
pub fn digest(payload: &[u8], mut at: usize, sizes: impl Iterator<Item = RecordSize>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for size in sizes {
        let body_at = at + size.envelope as usize;
        let envelope = payload.get(at..body_at).unwrap_or_default();
        // The key is the first field of an envelope.
        postcard::from_bytes::<Option<&str>>(envelope).ok().hash(&mut hasher);
        at = body_at + size.body as usize;
        payload.get(body_at..at).hash(&mut hasher);
    }
    hasher.finish()
}

/// A log entry cannot be decoded. It comes from another release, or is corrupt in a way that the
/// checksums missed.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The entry version is not supported.
    #[error(
        "unsupported log entry version {version}: this release reads up to version {VERSION}; run \
         the release that wrote the data directory"
    )]
    Version {
        /// The version of the entry.
        version: u8,
    },
    /// The entry is empty.
    #[error("the log entry is empty")]
    Empty,
    /// The entry ends within the stamp.
    #[error("the log entry header is truncated")]
    Short,
    /// The command does not match its version.
    #[error("cannot decode the log entry")]
    Malformed {
        /// The cause.
        #[source]
        source: postcard::Error,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Command for u32 {
        fn since(&self) -> u8 {
            OLDEST
        }
    }

    /// A command from a future release.
    #[derive(Serialize)]
    struct Newer;

    impl Command for Newer {
        fn since(&self) -> u8 {
            VERSION + 1
        }
    }

    #[test]
    fn entry_reports_required_version() {
        let supported = encode(5, &7_u32, &Records::default());
        let newer = encode(5, &Newer, &Records::default());
        assert_eq!((needed(&supported), needed(&newer)), (0, u32::from(VERSION) + 1));
        assert!(matches!(stamp(&newer), Err(DecodeError::Version { .. })));
    }

    #[test]
    fn body_is_decoded_as_slice_of_entry() {
        let envelope = Envelope {
            key: Some("k".into()),
            content_type: "text/plain".into(),
            attributes: vec![("a".into(), "b".into())],
            dead_letter: None,
        };
        let mut records = Records::default();
        records.push(&Envelope::default(), b"first");
        records.push(&envelope, b"second");
        let payload = encode(5, &7_u32, &records);

        let decoded = decode::<u32>(&payload).unwrap();
        let start = decoded.records;
        assert_eq!((decoded.stamp, decoded.command), (5, 7));
        let first = record(&payload, start, records.sizes[0]).unwrap();
        assert_eq!(first.body, "first");
        let at = start + usize::try_from(records.sizes[0].total()).unwrap();
        let second = record(&payload, at, records.sizes[1]).unwrap();
        assert_eq!(second, Record { envelope, body: Bytes::from_static(b"second") });
        assert!(payload.as_ptr_range().contains(&second.body.as_ptr()));
    }

    #[test]
    fn original_priority_is_invisible_to_older_releases() {
        let note = |priority| DeadLetterNote {
            source: "queue/q".into(),
            source_id: "1".into(),
            reason: "expired".into(),
            failure: None,
            deliveries: 0,
            moved_ms: 5,
            history: Vec::new(),
            priority,
        };
        for priority in [None, Some(31)] {
            let dead_letter = Some(Box::new(note(priority)));
            let envelope = Envelope { dead_letter, ..Envelope::default() };
            let mut records = Records::default();
            records.push(&envelope, b"body");
            let payload = encode(5, &7_u32, &records);
            let start = decode::<u32>(&payload).unwrap().records;
            let read = record(&payload, start, records.sizes[0]).unwrap();
            assert_eq!(read, Record { envelope, body: Bytes::from_static(b"body") });
            let end = start + records.sizes[0].envelope as usize;
            let earlier: Envelope = postcard::from_bytes(&payload[start..end]).unwrap();
            assert_eq!(earlier.dead_letter.as_deref(), Some(&note(None)));
        }
    }

    #[test]
    fn invalid_bytes_fail_without_panic() {
        let no_number = [&[VERSION, 0, 0, 0, 0, 0, 0, 0, 0][..], &[0xff; 6]].concat();
        for bytes in [&[][..], &[200, 0], &[VERSION], &[VERSION, 0, 0, 0, 0, 0, 0, 0], &no_number] {
            assert!(decode::<u32>(bytes).is_err(), "{bytes:?}");
        }
        let payload = Bytes::from_static(&[1, 2, 3]);
        assert!(record(&payload, 2, RecordSize { envelope: 1, body: 9 }).is_none());
        assert!(record(&payload, usize::MAX, RecordSize { envelope: 1, body: 9 }).is_none());
    }

    #[test]
    fn restamp_changes_only_stamp() {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let payload = encode(5, &7_u32, &records);
        let stamped = restamp(payload.clone(), 6);
        assert_eq!(stamped, encode(6, &7_u32, &records));
        assert_eq!(stamp(&payload).unwrap(), 5, "the shared original is unchanged");
        let foreign = Bytes::from_static(&[1, 2, 3]);
        assert_eq!(restamp(foreign.clone(), 6), foreign);
    }

    #[test]
    fn unsupported_version_error_includes_remedy() {
        let error = decode::<u32>(&[1, 7]).unwrap_err();
        assert!(matches!(error, DecodeError::Version { version: 1 }));
        assert!(error.to_string().contains("data directory"), "{error}");
    }
}
