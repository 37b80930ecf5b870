//! Reads, compares and writes whole keys of any type.

use std::time::Duration;

use bytes::Bytes;
use redis::{MAX_COLLECTION_BYTES, MAX_VALUE_BYTES, Reply};
use tokio::time::Instant;

use super::connection::{Command, Connection, command};

/// Two expiry times that differ by less than this are equal.
const TTL_TOLERANCE: Duration = Duration::from_secs(1);
/// The smallest size of an element in a stored collection.
const ELEMENT_BYTES: usize = 6;

/// A type of value, and its commands.
pub(super) struct Type {
    name: &'static str,
    len: &'static str,
    /// The words before and after the key.
    read: (&'static str, &'static [&'static str]),
    write: &'static str,
}

const TYPES: [Type; 5] = [
    Type { name: "string", len: "STRLEN", read: ("GET", &[]), write: "SET" },
    Type { name: "hash", len: "HLEN", read: ("HGETALL", &[]), write: "HSET" },
    Type { name: "list", len: "LLEN", read: ("LRANGE", &["0", "-1"]), write: "RPUSH" },
    Type { name: "set", len: "SCARD", read: ("SMEMBERS", &[]), write: "SADD" },
    Type {
        name: "zset",
        len: "ZCARD",
        read: ("ZRANGE", &["0", "-1", "WITHSCORES"]),
        write: "ZADD",
    },
];

/// The state of a key. The error is the reason why it cannot be copied.
pub(super) type Found<T> = Result<Option<T>, String>;

pub(super) struct Entry {
    of: &'static Type,
    /// The arguments of the command that writes it.
    items: Vec<Bytes>,
    expiry: Option<Instant>,
}

fn keyed(name: &'static str, key: &Bytes) -> Command {
    command(name, [key.clone()])
}

/// Sends the commands of each key that is still readable, and passes their replies to `next`.
async fn refine<T, U>(
    server: &mut Connection,
    keys: &[Bytes],
    states: Vec<Found<T>>,
    commands: impl Fn(&Bytes, &T) -> Vec<Command>,
    next: impl Fn(T, &[Reply]) -> Found<U>,
) -> anyhow::Result<Vec<Found<U>>> {
    let of_key = |(key, state): (_, &Found<T>)| {
        state.iter().flatten().flat_map(|it| commands(key, it)).collect()
    };
    let commands: Vec<Vec<Command>> = keys.iter().zip(&states).map(of_key).collect();
    let replies = server.pipeline(&commands.concat()).await?;
    let mut rest = &replies[..];
    let advance = |(state, commands): (Found<T>, &Vec<Command>)| {
        let replies = rest.split_off(..commands.len()).unwrap_or_default();
        state?.map_or(Ok(None), |state| next(state, replies))
    };
    Ok(states.into_iter().zip(&commands).map(advance).collect())
}

fn unexpected<T>(replies: &[Reply]) -> Found<T> {
    Err(match replies {
        [Reply::Error(error), ..] | [_, Reply::Error(error)] => error.to_string(),
        _ => "the server sent an unexpected reply".to_owned(),
    })
}

/// Returns the type and the length of each key.
pub(super) async fn measure(
    server: &mut Connection,
    keys: &[Bytes],
) -> anyhow::Result<Vec<Found<(&'static Type, usize)>>> {
    let type_of = |(), replies: &[Reply]| match replies {
        [Reply::Status(name)] if name == "none" => Ok(None),
        [Reply::Status(name)] => TYPES
            .iter()
            .find(|it| it.name == name)
            .map(Some)
            .ok_or(format!("the type {name} is not supported")),
        _ => unexpected(replies),
    };
    let all = vec![Ok(Some(())); keys.len()];
    let types = refine(server, keys, all, |key, ()| vec![keyed("TYPE", key)], type_of).await?;
    let check = |of: &'static Type, replies: &[Reply]| {
        let [Reply::Integer(len)] = replies else { return unexpected(replies) };
        let (unit, max) = if of.name == "string" {
            (1, MAX_VALUE_BYTES)
        } else {
            (ELEMENT_BYTES, MAX_COLLECTION_BYTES)
        };
        let len = len.unsigned_abs() as usize;
        if len > max / unit {
            Err(format!("the {} exceeds {max} bytes", of.name))
        } else {
            Ok(Some((of, len)))
        }
    };
    refine(server, keys, types, |key, of| vec![keyed(of.len, key)], check).await
}

/// Estimates the memory of a measured key.
pub(super) fn bytes(measured: &Found<(&Type, usize)>) -> usize {
    let of_key = |&(of, len): &(&Type, usize)| {
        if of.name == "string" { len } else { MAX_COLLECTION_BYTES / 4 }
    };
    measured.iter().flatten().map(of_key).sum()
}

pub(super) async fn read(
    server: &mut Connection,
    keys: &[Bytes],
    measured: Vec<Found<(&'static Type, usize)>>,
) -> anyhow::Result<Vec<Found<Entry>>> {
    let commands = |key: &Bytes, (of, _): &(&Type, usize)| {
        let options = of.read.1.iter().copied().map(Bytes::from);
        vec![command(of.read.0, [key.clone()].into_iter().chain(options)), keyed("PTTL", key)]
    };
    let now = Instant::now();
    let entry = |(of, _), replies: &[Reply]| match replies {
        [Reply::Error(_), _] => unexpected(replies),
        [value, Reply::Integer(ttl_ms)] => Ok(Entry::new(of, value, *ttl_ms, now)),
        _ => unexpected(replies),
    };
    refine(server, keys, measured, commands, entry).await
}

/// Rejects the hashes whose fields have TTLs, which Redis has since 7.4.
pub(super) async fn check_fields(
    server: &mut Connection,
    keys: &[Bytes],
    entries: Vec<Found<Entry>>,
) -> anyhow::Result<Vec<Found<Entry>>> {
    let commands = |key: &Bytes, entry: &Entry| {
        let start = [key.clone(), "FIELDS".into(), (entry.items.len() / 2).to_string().into()];
        let fields = entry.items.iter().step_by(2).cloned();
        Vec::from_iter(
            (entry.of.name == "hash").then(|| command("HTTL", start.into_iter().chain(fields))),
        )
    };
    let check = |entry, replies: &[Reply]| match replies
        .iter()
        .filter_map(Reply::items)
        .flatten()
        .any(|ttl| matches!(ttl, Reply::Integer(0..)))
    {
        true => Err("fields with a TTL are not supported".to_owned()),
        false => Ok(Some(entry)),
    };
    refine(server, keys, entries, commands, check).await
}

impl Entry {
    fn new(of: &'static Type, value: &Reply, ttl_ms: i64, now: Instant) -> Option<Self> {
        let bulks = value.items().unwrap_or(std::slice::from_ref(value)).iter();
        let mut items: Vec<_> = bulks
            .filter_map(|it| if let Reply::Bulk(it) = it { Some(it.clone()) } else { None })
            .collect();
        for [member, score] in items.as_chunks_mut().0.iter_mut().filter(|_| of.name == "zset") {
            // Versions of Redis print the same score with different digits.
            let number = str::from_utf8(score).ok().and_then(|it| it.parse::<f64>().ok());
            *score = std::mem::replace(
                member,
                number.map_or(score.clone(), |it| (it + 0.0).to_string().into()),
            );
        }
        let expiry = u64::try_from(ttl_ms).ok().map(|ms| now + Duration::from_millis(ms));
        (ttl_ms != -2 && !items.is_empty()).then_some(Self { of, items, expiry })
    }

    /// Returns the items in an order that does not depend on the server.
    fn sorted(&self) -> Vec<&[Bytes]> {
        let mut parts =
            Vec::from_iter(self.items.chunks(if self.of.name == "hash" { 2 } else { 1 }));
        if matches!(self.of.name, "hash" | "set") {
            parts.sort();
        }
        parts
    }

    /// Returns whether `other` is a copy. A key that is about to expire needs none.
    pub(super) fn is_copied_as(&self, other: Option<&Self>) -> bool {
        let Some(other) = other else {
            return self.expiry.is_some_and(|at| at < Instant::now() + TTL_TOLERANCE);
        };
        let has_same_ttl = match (self.expiry, other.expiry) {
            (Some(own), Some(other)) => own.max(other) - own.min(other) < TTL_TOLERANCE,
            (own, other) => own == other,
        };
        has_same_ttl && self.of.name == other.of.name && self.sorted() == other.sorted()
    }

    /// Returns the transaction that replaces `key` with this entry.
    pub(super) fn commands(&self, key: &Bytes) -> Vec<Command> {
        let write =
            command(self.of.write, [key.clone()].into_iter().chain(self.items.iter().cloned()));
        let ttl_ms = self.expiry.map(|at| at.saturating_duration_since(Instant::now()).as_millis());
        let expire = ttl_ms.map(|ms| command("PEXPIRE", [key.clone(), ms.to_string().into()]));
        let start = [command("MULTI", []), keyed("DEL", key), write];
        start.into_iter().chain(expire).chain([command("EXEC", [])]).collect()
    }
}
