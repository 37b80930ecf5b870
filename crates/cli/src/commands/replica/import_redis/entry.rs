//! Reads, compares and writes whole keys. Of a large string, a large collection or a stream, it reads only
//! the type, the length and the TTL.

use std::time::Duration;

use bytes::Bytes;
use erased::SortErased as _;
use redis::{MAX_COLLECTION_BYTES, MAX_LARGE_VALUE_BYTES, Reply};
use tokio::time::Instant;

use super::connection::{Command, Connection, command, is_too_large};

/// Two expiry times that differ by less than this are equal.
pub(super) const TTL_TOLERANCE: Duration = Duration::from_secs(1);
/// A longer collection is read in pages.
const MAX_WHOLE_LENGTH: usize = 1000;
/// A longer string is not part of a pipeline.
const MAX_WHOLE_STRING_BYTES: usize = MAX_COLLECTION_BYTES;
/// The reply to PTTL for a key that does not exist.
pub(super) const NO_SUCH_KEY: i64 = -2;

/// A type of value, and its commands.
pub(super) struct ValueType {
    pub(super) name: &'static str,
    pub(super) length_command: &'static str,
    read_command: &'static str,
    /// The arguments of `read_command` after the key.
    read_options: &'static [&'static str],
    pub(super) page_command: &'static str,
    pub(super) write_command: &'static str,
}

const VALUE_TYPES: [ValueType; 6] = [
    ValueType {
        name: "string",
        length_command: "STRLEN",
        read_command: "GET",
        read_options: &[],
        page_command: "GET",
        write_command: "SET",
    },
    ValueType {
        name: "hash",
        length_command: "HLEN",
        read_command: "HGETALL",
        read_options: &[],
        page_command: "HSCAN",
        write_command: "HSET",
    },
    ValueType {
        name: "list",
        length_command: "LLEN",
        read_command: "LRANGE",
        read_options: &["0", "-1"],
        page_command: "LRANGE",
        write_command: "RPUSH",
    },
    ValueType {
        name: "set",
        length_command: "SCARD",
        read_command: "SMEMBERS",
        read_options: &[],
        page_command: "SSCAN",
        write_command: "SADD",
    },
    ValueType {
        name: "zset",
        length_command: "ZCARD",
        read_command: "ZRANGE",
        read_options: &["0", "-1", "WITHSCORES"],
        page_command: "ZRANGE",
        write_command: "ZADD",
    },
    ValueType {
        name: "stream",
        length_command: "XLEN",
        read_command: "XRANGE",
        read_options: &["-", "+"],
        page_command: "XRANGE",
        write_command: "XADD",
    },
];

impl ValueType {
    pub(super) fn is_string(&self) -> bool {
        self.name == "string"
    }

    pub(super) fn items_per_element(&self) -> usize {
        if matches!(self.name, "hash" | "zset") { 2 } else { 1 }
    }

    /// Converts the items of a read to the arguments of the write command.
    pub(super) fn write_arguments(&self, mut items: Vec<Bytes>) -> Vec<Bytes> {
        if self.name == "zset" {
            // ZRANGE returns each member before its score, and ZADD takes the score first.
            let (pairs, _) = items.as_chunks_mut::<2>();
            for pair in pairs {
                pair.swap(0, 1);
                pair[0] = normalized_score(&pair[0]);
            }
        }
        items
    }
}

/// The state of a key: `None` if it does not exist. The error is the reason why it cannot be copied.
pub(super) type KeyState<T> = Result<Option<T>, String>;

/// The type and the length of a value that has not been read yet.
pub(super) struct Measurement {
    value_type: &'static ValueType,
    /// In bytes for a string, and otherwise in elements.
    length: usize,
}

impl Measurement {
    /// Returns whether the key must be read and written apart from other keys.
    fn is_large(&self) -> bool {
        match self.value_type.name {
            "stream" => true,
            "string" => self.length > MAX_WHOLE_STRING_BYTES,
            _ => self.length > MAX_WHOLE_LENGTH,
        }
    }
}

/// A value with its expiry time.
pub(super) struct Entry {
    pub(super) value_type: &'static ValueType,
    pub(super) length: usize,
    /// The arguments of the command that writes it, or `None` if it is too large for a pipeline.
    items: Option<Vec<Bytes>>,
    expiry: Option<Instant>,
    /// The duration of the read, and so the most by which `expiry` can be too early.
    round_trip: Duration,
}

fn key_command(name: &'static str, key: &Bytes) -> Command {
    command(name, [key.clone()])
}

/// Advances the state of each key by one round trip. It sends the commands of all keys that exist
/// and can be copied as one pipeline, and passes each key's replies to `next_state`.
async fn advance<T, U>(
    server: &mut Connection,
    keys: &[Bytes],
    states: Vec<KeyState<T>>,
    commands_of: impl Fn(&Bytes, &T) -> Vec<Command>,
    next_state: impl Fn(T, &[Reply]) -> KeyState<U>,
) -> anyhow::Result<Vec<KeyState<U>>> {
    let mut pipeline = Vec::new();
    let mut reply_counts = Vec::new();
    for (key, state) in keys.iter().zip(&states) {
        let commands = match state {
            Ok(Some(known)) => commands_of(key, known),
            Ok(None) | Err(_) => Vec::new(),
        };
        reply_counts.push(commands.len());
        pipeline.extend(commands);
    }
    let all_replies = server.pipeline(&pipeline).await?;

    let mut remaining = all_replies.as_slice();
    let mut next_states = Vec::new();
    for (state, reply_count) in states.into_iter().zip(reply_counts) {
        let replies = remaining.split_off(..reply_count).unwrap_or_default();
        next_states.push(match state {
            Ok(Some(known)) => next_state(known, replies),
            Ok(None) => Ok(None),
            Err(reason) => Err(reason),
        });
    }
    Ok(next_states)
}

fn unexpected<T>(replies: &[Reply]) -> KeyState<T> {
    Err(match replies {
        [Reply::Error(error), ..] | [_, Reply::Error(error)] => error.to_string(),
        _ => "the server sent an unexpected reply".to_owned(),
    })
}

/// Returns the type and the length of each key.
pub(super) async fn measure(
    server: &mut Connection,
    keys: &[Bytes],
) -> anyhow::Result<Vec<KeyState<Measurement>>> {
    let unexamined = vec![Ok(Some(())); keys.len()];
    let type_command = |key: &Bytes, (): &()| vec![key_command("TYPE", key)];
    let types =
        advance(server, keys, unexamined, type_command, |(), replies| parse_type(replies)).await?;
    let length_command =
        |key: &Bytes, value_type: &&ValueType| vec![key_command(value_type.length_command, key)];
    advance(server, keys, types, length_command, check_length).await
}

fn parse_type(replies: &[Reply]) -> KeyState<&'static ValueType> {
    let [Reply::Status(name)] = replies else { return unexpected(replies) };
    if name == "none" {
        return Ok(None);
    }
    match VALUE_TYPES.iter().find(|value_type| value_type.name == name) {
        Some(value_type) => Ok(Some(value_type)),
        None => Err(format!("the type {name} is not supported")),
    }
}

/// Rejects a string that is too large for any replica, before it is read into memory.
fn check_length(value_type: &'static ValueType, replies: &[Reply]) -> KeyState<Measurement> {
    let [Reply::Integer(length)] = replies else { return unexpected(replies) };
    let measurement = Measurement { value_type, length: length.unsigned_abs() as usize };
    if value_type.is_string() && measurement.length > MAX_LARGE_VALUE_BYTES {
        return Err(format!("the string exceeds {MAX_LARGE_VALUE_BYTES} bytes"));
    }
    Ok(Some(measurement))
}

/// Estimates the memory of a measured key. The size of a collection's elements is unknown.
pub(super) fn estimated_bytes(state: &KeyState<Measurement>) -> usize {
    match state {
        Ok(Some(measurement)) if measurement.value_type.is_string() => measurement.length,
        Ok(Some(_)) => MAX_COLLECTION_BYTES / 4,
        Ok(None) | Err(_) => 0,
    }
}

pub(super) async fn read(
    server: &mut Connection,
    keys: &[Bytes],
    measurements: Vec<KeyState<Measurement>>,
) -> anyhow::Result<Vec<KeyState<Entry>>> {
    let commands = |key: &Bytes, measurement: &Measurement| {
        if measurement.is_large() {
            return vec![key_command("PTTL", key)];
        }
        let ValueType { read_command, read_options, .. } = *measurement.value_type;
        let options = read_options.iter().copied().map(Bytes::from);
        let read_value = command(read_command, [key.clone()].into_iter().chain(options));
        vec![read_value, key_command("PTTL", key)]
    };
    let now = Instant::now();
    let entry = |measurement: Measurement, replies: &[Reply]| {
        let (value, ttl_ms) = match replies {
            [Reply::Integer(ttl_ms)] => (None, ttl_ms),
            [value, Reply::Integer(ttl_ms)] if is_too_large(value) => (None, ttl_ms),
            [Reply::Error(_), _] => return unexpected(replies),
            [value, Reply::Integer(ttl_ms)] => (Some(value), ttl_ms),
            _ => return unexpected(replies),
        };
        Ok(Entry::new(&measurement, value, *ttl_ms, now))
    };
    advance(server, keys, measurements, commands, entry).await
}

/// Rejects the hashes whose fields have TTLs, which Redis has since 7.4.
pub(super) async fn check_fields(
    server: &mut Connection,
    keys: &[Bytes],
    entries: Vec<KeyState<Entry>>,
) -> anyhow::Result<Vec<KeyState<Entry>>> {
    let commands = |key: &Bytes, entry: &Entry| match &entry.items {
        // The items alternate between fields and values.
        Some(items) if entry.value_type.name == "hash" => {
            vec![field_ttl_command(key, items.iter().step_by(2).cloned().collect())]
        }
        _ => Vec::new(),
    };
    let check = |entry, replies: &[Reply]| {
        replies.iter().try_for_each(check_field_ttls)?;
        Ok(Some(entry))
    };
    advance(server, keys, entries, commands, check).await
}

pub(super) fn field_ttl_command(key: &Bytes, fields: Vec<Bytes>) -> Command {
    let start = [key.clone(), "FIELDS".into(), fields.len().to_string().into()];
    command("HTTL", start.into_iter().chain(fields))
}

/// Fails if the reply to [`field_ttl_command`] has a TTL.
pub(super) fn check_field_ttls(reply: &Reply) -> Result<(), String> {
    // A field without a TTL has a negative one, and an older Redis replies with an error.
    if reply.items().unwrap_or_default().iter().any(|ttl| matches!(ttl, Reply::Integer(0..))) {
        return Err("fields with a TTL are not supported".to_owned());
    }
    Ok(())
}

/// Returns the bulk strings among `replies`.
pub(super) fn bulk_strings(replies: &[Reply]) -> Vec<Bytes> {
    let mut strings = Vec::new();
    for reply in replies {
        if let Reply::Bulk(bytes) = reply {
            strings.push(bytes.clone());
        }
    }
    strings
}

/// Versions of Redis print the same score with different digits, so scores are printed again.
fn normalized_score(score: &Bytes) -> Bytes {
    match String::from_utf8_lossy(score).parse::<f64>() {
        // Adding zero turns -0 into 0.
        Ok(number) => (number + 0.0).to_string().into(),
        Err(_) => score.clone(),
    }
}

impl Entry {
    /// Returns `None` if the key has disappeared since it was measured.
    fn new(
        measurement: &Measurement,
        value: Option<&Reply>,
        ttl_ms: i64,
        now: Instant,
    ) -> Option<Self> {
        let Measurement { value_type, length } = *measurement;
        let items = value.map(|value| {
            let replies = value.items().unwrap_or(std::slice::from_ref(value));
            value_type.write_arguments(bulk_strings(replies))
        });
        if ttl_ms == NO_SUCH_KEY || items.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }
        let expiry = u64::try_from(ttl_ms).ok().map(|ms| now + Duration::from_millis(ms));
        Some(Self { value_type, length, items, expiry, round_trip: now.elapsed() })
    }

    pub(super) const fn is_large(&self) -> bool {
        self.items.is_none()
    }

    pub(super) fn remaining_ttl(&self) -> Option<Duration> {
        self.expiry.map(|expiry| expiry.saturating_duration_since(Instant::now()))
    }

    /// A key that is about to expire needs no copy.
    pub(super) fn is_about_to_expire(&self) -> bool {
        self.remaining_ttl().is_some_and(|ttl| ttl < TTL_TOLERANCE)
    }

    /// Returns whether `other` has the same type, length and TTL.
    pub(super) fn has_metadata_of(&self, other: &Self) -> bool {
        let tolerance = TTL_TOLERANCE + self.round_trip.max(other.round_trip);
        let has_same_ttl = match (self.expiry, other.expiry) {
            (Some(own), Some(other)) => own.max(other) - own.min(other) < tolerance,
            (own, other) => own == other,
        };
        has_same_ttl && self.value_type.name == other.value_type.name && self.length == other.length
    }

    /// Returns the elements in an order that does not depend on the server, if they are in memory.
    pub(super) fn sorted_elements(&self) -> Option<Vec<&[Bytes]>> {
        let items = self.items.as_ref()?;
        let mut elements: Vec<&[Bytes]> =
            items.chunks(self.value_type.items_per_element()).collect();
        if matches!(self.value_type.name, "hash" | "set") {
            elements.sort_erased();
        }
        Some(elements)
    }

    /// Returns the transaction that replaces `key` with this entry, if that is in memory.
    pub(super) fn commands(&self, key: &Bytes) -> Option<Vec<Command>> {
        let arguments = [key.clone()].into_iter().chain(self.items.as_ref()?.iter().cloned());
        let mut commands = vec![
            command("MULTI", []),
            key_command("DEL", key),
            command(self.value_type.write_command, arguments),
        ];
        if let Some(ttl) = self.remaining_ttl() {
            commands.push(command("PEXPIRE", [key.clone(), ttl.as_millis().to_string().into()]));
        }
        commands.push(command("EXEC", []));
        Some(commands)
    }
}
