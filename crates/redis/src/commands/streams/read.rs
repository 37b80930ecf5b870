//! `XREAD` and `XREADGROUP`, which return the entries of several streams or [wait](crate::wait) for some.

use std::time::Duration;

use bytes::Bytes;
use replication::command::Record;

use super::lag::StreamProgress;
use super::{
    entries_reply, entry_reply, no_key_or_group, now_ms, open_group, parse_count, parse_id,
    see_consumer,
};
use crate::MAX_REPLY_BYTES;
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::collections::stream::{
    Consumer, Delivery, Direction, Group, Stream, StreamEntry, StreamId,
};
use crate::commands::{Call, Command, Effect};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;
use crate::wait::{Awaited, Wait, parse_timeout_ms};

/// A reply takes no further entry at this size. The client reads the rest with its next command, whereas
/// an error would stop it permanently.
pub(super) const MAX_READ_BYTES: usize = MAX_REPLY_BYTES / 4 * 3;
/// The number of entries that one `XREADGROUP` delivers at most without `COUNT`, and with it. Their
/// pending entries must fit into the time and the size of one write.
const DEFAULT_DELIVERIES: usize = 10_000;
const MAX_DELIVERIES: usize = 50_000;

/// The `XREAD` of a client that has waited.
static RESUMED_XREAD: Command =
    Command { name: "xread", arity: AtLeast(3), effect: Effect::Read, run: resume_xread };

/// Returns whether a call of `XREAD` or `XREADGROUP` has the option `BLOCK`.
pub(in crate::commands) fn has_block_option(mut arguments: Arguments<'_>) -> bool {
    while let Some(option) = arguments.next_option() {
        let value_count = match option.as_str() {
            "block" => return arguments.len() > 0,
            "noack" => 0,
            "count" => 1,
            "group" => 2,
            _ => return false,
        };
        arguments.next_arguments(value_count);
    }
    false
}

/// Returns the first key of a call of `XREAD` or `XREADGROUP`, unless its arguments are invalid.
pub(in crate::commands) fn first_key(arguments: Arguments<'_>) -> Option<&Bytes> {
    ReadRequest::parse(arguments, 0).ok()?.keys.first()
}

/// The arguments of both commands.
#[derive(Default)]
struct ReadRequest<'a> {
    /// The limit for each stream.
    count: Option<usize>,
    is_blocking: bool,
    timeout: Option<Duration>,
    /// The names of the group and of the consumer.
    member: Option<&'a [Bytes; 2]>,
    needs_no_ack: bool,
    keys: &'a [Bytes],
    ids: &'a [Bytes],
}

impl<'a> ReadRequest<'a> {
    fn parse(mut arguments: Arguments<'a>, wall_ms: u64) -> Result<Self> {
        let command = arguments.command();
        let require_xreadgroup = |option: &str| match command {
            "xreadgroup" => Ok(()),
            _ => Err(Error::generic(format_args!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        let mut request = Self::default();
        loop {
            match arguments.next_option().ok_or_else(Error::syntax)?.as_str() {
                "block" => {
                    let [timeout] = arguments.option_values()?;
                    request.timeout = parse_timeout_ms(timeout, wall_ms)?;
                    request.is_blocking = true;
                }
                "count" => {
                    let [count] = arguments.option_values()?;
                    request.count = Some(parse_count(count)?).filter(|count| *count > 0);
                }
                "group" => {
                    request.member = Some(arguments.option_values()?);
                    require_xreadgroup("GROUP")?;
                }
                "noack" => {
                    require_xreadgroup("NOACK")?;
                    request.needs_no_ack = true;
                }
                "streams" if arguments.len() > 0 => break,
                _ => return Err(Error::syntax()),
            }
        }
        if !arguments.len().is_multiple_of(2) {
            let symbol = if command == "xreadgroup" { '>' } else { '$' };
            return Err(Error::generic(format_args!(
                "Unbalanced '{command}' list of streams: for each stream key an ID or '{symbol}' must \
                 be specified."
            )));
        }
        (request.keys, request.ids) = arguments.rest().split_at(arguments.len() / 2);
        Ok(request)
    }
}

/// The streams that have contributed to a reply.
#[derive(Default)]
struct ReadReply {
    /// The keys and their entries in turn.
    items: Vec<Reply>,
    bytes: usize,
}

impl ReadReply {
    const fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    const fn is_full(&self) -> bool {
        self.bytes > MAX_READ_BYTES
    }

    /// Reads up to `count` entries after `id`, as far as the reply has capacity for them.
    fn read_after(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        stream: &mut Stream,
        id: StreamId,
        count: usize,
    ) -> Result<Vec<StreamEntry>> {
        if self.is_full() || id >= stream.counters.last_id {
            return Ok(Vec::new());
        }
        let mut newer = stream.entries.rank_after(keyspace, id)?..stream.entries.len();
        let direction = Direction::OldestFirst;
        let positions = direction.take(&mut newer, count);
        let entries =
            stream.entries.read(keyspace, positions, direction, MAX_READ_BYTES - self.bytes)?;
        self.bytes += entries.iter().map(StreamEntry::reply_bytes).sum::<usize>();
        Ok(entries)
    }

    fn push(&mut self, key: &Bytes, entries: Reply) {
        self.items.extend([Reply::Bulk(key.clone()), entries]);
    }

    fn finish(self) -> Reply {
        if self.is_empty() { Reply::NullArray } else { Reply::NestedMap(self.items) }
    }
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub(super) fn xread(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    read_streams(keyspace, arguments, Stream::open)
}

/// As in Redis, a key that has got another type during the wait is no error.
fn resume_xread(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    read_streams(keyspace, arguments, |keyspace, key| match Stream::open(keyspace, key) {
        Err(error) if error == Error::wrong_type() => Ok(None),
        opened => opened,
    })
}

fn read_streams(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    open: fn(&mut Keyspace<'_>, &Bytes) -> Result<Option<Stream>>,
) -> Result<Reply> {
    let request = ReadRequest::parse(arguments, keyspace.wall_ms)?;
    keyspace.store.require_commit();
    let mut reply = ReadReply::default();
    let mut last_ids = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = open(keyspace, key)?;
        let id = match &id[..] {
            b"$" => stream.as_ref().map_or(StreamId::ZERO, |stream| stream.counters.last_id),
            b">" => {
                return Err(Error::generic(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
                     <consumer> option.",
                ));
            }
            id => parse_id(id)?,
        };
        last_ids.push(id);
        if let Some(mut stream) = stream {
            let count = request.count.unwrap_or(usize::MAX);
            let entries = reply.read_after(keyspace, &mut stream, id, count)?;
            if !entries.is_empty() {
                reply.push(key, entries_reply(entries));
            }
        }
    }
    if request.is_blocking && reply.is_empty() {
        keyspace.wait = Some(wait_for_entries(keyspace, &request, last_ids));
    }
    Ok(reply.finish())
}

/// Describes the wait of an `XREAD` for entries after `last_ids`.
fn wait_for_entries(
    keyspace: &Keyspace<'_>,
    request: &ReadRequest<'_>,
    last_ids: Vec<StreamId>,
) -> Box<Wait> {
    Box::new(Wait {
        keys: request.keys.iter().map(|key| keyspace.stored_key(key)).collect(),
        timeout: request.timeout,
        is_blocked: true,
        awaited: Awaited::Entries(last_ids),
    })
}

/// Returns the call that continues an `XREAD` which waits for entries after `last_ids`. It has those ids
/// in the place of `$`.
pub(crate) fn resumed_xread(call: &Call, last_ids: &[StreamId]) -> Call {
    let mut request = call.request[..call.request.len() - last_ids.len()].to_vec();
    request.extend(last_ids.iter().map(|id| Bytes::from(id.to_string())));
    Call { command: &RESUMED_XREAD, request }
}

/// The entries that `XREADGROUP` reads from one stream.
#[derive(Clone, Copy)]
enum Source {
    /// Those that no consumer of the group has received.
    New,
    /// The pending entries of the consumer after this id.
    History(StreamId),
}

impl Source {
    fn parse(text: &[u8]) -> Result<Self> {
        match text {
            b"$" => Err(Error::generic(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history \
                 of this consumer by specifying a proper ID, or use the > ID to get new messages. The \
                 $ ID would just return an empty result set.",
            )),
            b">" => Ok(Self::New),
            _ => match parse_id(text)? {
                StreamId::MAX => Ok(Self::New),
                id => Ok(Self::History(id)),
            },
        }
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key ... id ...`
pub(super) fn xreadgroup(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let request = ReadRequest::parse(arguments, keyspace.wall_ms)?;
    let Some([group_name, consumer_name]) = request.member else {
        return Err(Error::generic("Missing GROUP option for XREADGROUP"));
    };
    let mut sources = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let has_group = match Stream::open(keyspace, key)? {
            Some(stream) => stream.has_group(keyspace, group_name)?,
            None => false,
        };
        if !has_group {
            let error = no_key_or_group(key, group_name);
            return Err(Error::new(format_args!("{error} in XREADGROUP with GROUP option")));
        }
        sources.push(Source::parse(id)?);
    }

    let mut read = GroupRead {
        request: &request,
        reply: ReadReply::default(),
        remaining: if request.count.is_some() { MAX_DELIVERIES } else { DEFAULT_DELIVERIES },
    };
    for (key, source) in request.keys.iter().zip(sources) {
        let (mut stream, mut group) = open_group(keyspace, key, group_name)?;
        let is_idle = matches!(source, Source::New)
            && group.offset.last_delivered_id >= stream.counters.last_id;
        // A full disk would reject the new time of the consumer, and with it the whole command.
        if is_idle && keyspace.store.is_full() {
            continue;
        }
        let mut consumer = see_consumer(keyspace, key, &mut group, consumer_name)?;
        match source {
            Source::New => {
                read.deliver_new(keyspace, key, &mut stream, &mut group, &mut consumer)?
            }
            Source::History(id) => {
                let entries = read.redeliver(keyspace, &mut stream, &mut group, &consumer, id)?;
                read.reply.push(key, entries);
            }
        }
        group.update_consumer(keyspace, consumer_name, &consumer)?;
        stream.save_group(keyspace, group)?;
    }

    if request.is_blocking {
        keyspace.wait = Some(Box::new(Wait {
            keys: request.keys.iter().map(|key| keyspace.stored_key(key)).collect(),
            timeout: request.timeout,
            is_blocked: read.reply.is_empty(),
            awaited: Awaited::Group(Bytes::copy_from_slice(group_name)),
        }));
    }
    Ok(read.reply.finish())
}

/// One run of `XREADGROUP`.
struct GroupRead<'a> {
    request: &'a ReadRequest<'a>,
    reply: ReadReply,
    /// The number of entries that it may still deliver.
    remaining: usize,
}

impl GroupRead<'_> {
    /// Returns the number of entries that the next stream may contribute.
    fn count(&self) -> usize {
        self.request.count.map_or(self.remaining, |count| count.min(self.remaining))
    }

    fn deliver_new(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        key: &Bytes,
        stream: &mut Stream,
        group: &mut Group,
        consumer: &mut Consumer,
    ) -> Result<()> {
        let last_id = group.offset.last_delivered_id;
        let entries = self.reply.read_after(keyspace, stream, last_id, self.count())?;
        if entries.is_empty() {
            return Ok(());
        }
        let progress = StreamProgress::of(keyspace, stream)?;
        let delivery = Delivery { consumer: consumer.id, time_ms: now_ms(keyspace), count: 1 };
        for entry in &entries {
            progress.advance(&mut group.offset, entry.id);
            if !self.request.needs_no_ack {
                group.pending.set(keyspace, entry.id, delivery)?;
                consumer.active_ms = Some(delivery.time_ms);
            }
        }
        self.remaining -= entries.len();
        self.reply.push(key, entries_reply(entries));
        Ok(())
    }

    /// Returns the pending entries of `consumer` after `id`. A deleted entry has no fields.
    fn redeliver(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        stream: &mut Stream,
        group: &mut Group,
        consumer: &Consumer,
        id: StreamId,
    ) -> Result<Reply> {
        let ids = id.next().unwrap_or(id)..=StreamId::MAX;
        // An empty history tells a client that it has recovered, so each stream contributes an entry.
        let count = self.count().max(1);
        let mut replies = Vec::new();
        for pending in group.pending.find(keyspace, Some(consumer.id), &ids, count, |_| true)? {
            if self.reply.is_full() && !replies.is_empty() {
                break;
            }
            self.remaining = self.remaining.saturating_sub(1);
            let Some(entry) = stream.entries.get(keyspace, pending.id)? else {
                replies.push(Reply::Array(vec![Reply::text(pending.id), Reply::NullArray]));
                continue;
            };
            let count = pending.delivery.count.saturating_add(1);
            let delivery = Delivery { time_ms: now_ms(keyspace), count, ..pending.delivery };
            group.pending.set(keyspace, pending.id, delivery)?;
            self.reply.bytes += entry.reply_bytes();
            keyspace.allowance.check_reply(self.reply.bytes)?;
            replies.push(entry_reply(entry));
        }
        Ok(Reply::Array(replies))
    }
}

impl Wait {
    /// Like [`Self::is_met_by`], and more precise for the key at `index`.
    #[must_use]
    pub fn is_met_at(&self, index: usize, record: Option<&Record>) -> bool {
        match &self.awaited {
            Awaited::Entries(last_ids) => {
                record.and_then(Stream::last_id_of) > last_ids.get(index).copied()
            }
            Awaited::Elements(_) | Awaited::Group(_) => self.is_met_by(record),
        }
    }
}
