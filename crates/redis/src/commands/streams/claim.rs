//! `XCLAIM` and `XAUTOCLAIM`, which move idle pending entries to another consumer.

use bytes::Bytes;

use super::read::MAX_READ_BYTES;
use super::{elapsed_ms, entry_reply, now_ms, open_group, parse_id, parse_start, see_consumer};
use crate::arguments::{Arguments, Keyword};
use crate::collections::stream::{Consumer, Delivery, Group, Stream, StreamId};
use crate::error::{Error, Result, excerpt};
use crate::keyspace::Keyspace;
use crate::number::parse_integer;
use crate::reply::Reply;

const DEFAULT_COUNT: i64 = 100;
/// Redis rejects a larger `COUNT`.
const MAX_COUNT: i64 = i64::MAX / 16;
/// `XAUTOCLAIM` examines this many pending entries for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;
/// `XAUTOCLAIM` claims no more entries than this, and returns a cursor for the others. Each can rewrite
/// two pages, which must fit into one write.
const MAX_CLAIMS: usize = 5_000;

/// The effect of a claim on the entries that it takes.
struct ClaimOptions {
    min_idle_ms: i64,
    /// In group time.
    delivery_time_ms: i64,
    delivery_count: Option<u64>,
    /// The reply has no fields, and the claim does not count as a delivery.
    is_id_only: bool,
}

impl ClaimOptions {
    fn new(keyspace: &Keyspace<'_>, min_idle_ms: i64) -> Self {
        let delivery_time_ms = now_ms(keyspace);
        Self { min_idle_ms, delivery_time_ms, delivery_count: None, is_id_only: false }
    }
}

/// One run of either command.
struct Claim {
    stream: Stream,
    group: Group,
    consumer: Consumer,
    options: ClaimOptions,
    claimed: Vec<Reply>,
    claimed_bytes: usize,
}

impl Claim {
    fn start(
        keyspace: &mut Keyspace<'_>,
        key: &[u8],
        (stream, mut group): (Stream, Group),
        consumer_name: &Bytes,
        options: ClaimOptions,
    ) -> Result<Self> {
        let consumer = see_consumer(keyspace, key, &mut group, consumer_name)?;
        Ok(Self { stream, group, consumer, options, claimed: Vec::new(), claimed_bytes: 0 })
    }

    /// Removes a pending entry that is no longer in the stream. Returns whether it is not.
    fn remove_if_deleted(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        keyspace.check_time()?;
        let is_deleted = !self.stream.entries.contains(keyspace, id)?;
        if is_deleted {
            self.group.pending.remove(keyspace, id)?;
        }
        Ok(is_deleted)
    }

    fn is_idle(&self, keyspace: &Keyspace<'_>, delivery: &Delivery) -> bool {
        elapsed_ms(keyspace, delivery.time_ms) >= self.options.min_idle_ms
    }

    /// Takes an entry that has been delivered `delivery_count` times.
    fn take(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        delivery_count: u64,
    ) -> Result<()> {
        let options = &self.options;
        let next_count = delivery_count.saturating_add(u64::from(!options.is_id_only));
        let delivery = Delivery {
            consumer: self.consumer.id,
            time_ms: options.delivery_time_ms,
            count: options.delivery_count.unwrap_or(next_count),
        };
        self.group.pending.set(keyspace, id, delivery)?;
        self.consumer.active_ms = Some(now_ms(keyspace));
        let reply = if options.is_id_only {
            Reply::text(id)
        } else {
            self.stream.entries.get(keyspace, id)?.map_or(Reply::Null, entry_reply)
        };
        self.claimed_bytes += reply.bytes();
        self.claimed.push(reply);
        keyspace.allowance.check_reply(self.claimed_bytes)
    }

    /// Saves the group, and returns the claimed entries.
    fn finish(mut self, keyspace: &mut Keyspace<'_>, consumer_name: &Bytes) -> Result<Reply> {
        self.group.update_consumer(keyspace, consumer_name, &self.consumer)?;
        self.stream.save_group(keyspace, self.group)?;
        Ok(Reply::Array(self.claimed))
    }
}

/// Parses the integer `argument` of `command`.
fn parse_number(command: &str, argument: &str, text: &[u8]) -> Result<i64> {
    parse_integer(text)
        .ok_or_else(|| Error::generic(format_args!("Invalid {argument} argument for {command}")))
}

/// Returns the group time of `idle_ms` ago. A time before 1970 or in the future becomes the present.
fn time_before(keyspace: &Keyspace<'_>, idle_ms: i64) -> i64 {
    let is_valid = (0..=keyspace.wall_ms.cast_signed()).contains(&idle_ms);
    now_ms(keyspace) - if is_valid { idle_ms } else { 0 }
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-ms] [RETRYCOUNT count]
/// [FORCE] [JUSTID] [LASTID id]`
pub(super) fn xclaim(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, group_name, consumer_name, min_idle] = arguments.take()?;
    let opened = open_group(keyspace, key, group_name)?;
    let min_idle_ms = parse_number("XCLAIM", "min-idle-time", min_idle)?;
    let ids: Vec<StreamId> = arguments.rest().iter().map_while(|id| parse_id(id).ok()).collect();
    arguments.next_arguments(ids.len());

    let mut options = ClaimOptions::new(keyspace, min_idle_ms);
    let mut is_forced = false;
    let mut last_id = StreamId::ZERO;
    while let Some(option) = arguments.next_argument() {
        let unrecognized =
            || Error::generic(format_args!("Unrecognized XCLAIM option '{}'", excerpt(option)));
        let mut value = || arguments.next_argument().ok_or_else(unrecognized);
        match Keyword::new(option).as_str() {
            "force" => is_forced = true,
            "justid" => options.is_id_only = true,
            "idle" => {
                let idle_ms = parse_number("XCLAIM", "IDLE option", value()?)?;
                options.delivery_time_ms = time_before(keyspace, idle_ms);
            }
            "time" => {
                let time_ms = parse_number("XCLAIM", "TIME option", value()?)?;
                let idle_ms = keyspace.wall_ms.cast_signed().saturating_sub(time_ms);
                options.delivery_time_ms = time_before(keyspace, idle_ms);
            }
            "retrycount" => {
                let count = parse_number("XCLAIM", "RETRYCOUNT option", value()?)?;
                options.delivery_count = u64::try_from(count).ok();
            }
            "lastid" => last_id = parse_id(value()?)?,
            _ => return Err(unrecognized()),
        }
    }

    let mut claim = Claim::start(keyspace, key, opened, consumer_name, options)?;
    let offset = &mut claim.group.offset;
    offset.last_delivered_id = offset.last_delivered_id.max(last_id);
    for id in ids {
        if claim.remove_if_deleted(keyspace, id)? {
            continue;
        }
        match claim.group.pending.get(keyspace, id)? {
            Some(delivery) if claim.is_idle(keyspace, &delivery) => {
                claim.take(keyspace, id, delivery.count)?;
            }
            None if is_forced => claim.take(keyspace, id, 1)?,
            Some(_) | None => (),
        }
    }
    claim.finish(keyspace, consumer_name)
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let [key, group_name, consumer_name, min_idle, start] = arguments.take()?;
    let min_idle_ms = parse_number("XAUTOCLAIM", "min-idle-time", min_idle)?;
    let start = parse_start(start)?;
    let mut options = ClaimOptions::new(keyspace, min_idle_ms);
    let mut count = DEFAULT_COUNT;
    while let Some(option) = arguments.next_option() {
        match option.as_str() {
            "count" => {
                let [value] = arguments.option_values()?;
                count = parse_integer(value)
                    .filter(|count| (1..=MAX_COUNT).contains(count))
                    .ok_or_else(|| Error::generic("COUNT must be > 0"))?;
            }
            "justid" => options.is_id_only = true,
            _ => return Err(Error::syntax()),
        }
    }
    let count = MAX_CLAIMS.min(count as usize);

    let opened = open_group(keyspace, key, group_name)?;
    let mut claim = Claim::start(keyspace, key, opened, consumer_name, options)?;
    let mut deleted = Vec::new();
    let mut next = claim.group.pending.next_from(keyspace, start)?;
    for _ in 0..count * ATTEMPTS_PER_CLAIM {
        let is_complete =
            claim.claimed.len() + deleted.len() == count || claim.claimed_bytes > MAX_READ_BYTES;
        let Some((id, delivery)) = next.filter(|_| !is_complete) else { break };
        if let Some(delivery) = delivery {
            if claim.remove_if_deleted(keyspace, id)? {
                deleted.push(Reply::text(id));
            } else if claim.is_idle(keyspace, &delivery) {
                claim.take(keyspace, id, delivery.count)?;
            }
        }
        next = match id.next() {
            Some(start) => claim.group.pending.next_from(keyspace, start)?,
            None => None,
        };
    }
    let cursor = next.map_or(StreamId::ZERO, |(id, _)| id);
    let claimed = claim.finish(keyspace, consumer_name)?;
    Ok(Reply::Array(vec![Reply::text(cursor), claimed, Reply::Array(deleted)]))
}
