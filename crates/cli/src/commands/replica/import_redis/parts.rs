//! Reads a large key in parts of bounded size. A string, an element or a stream entry is never split.

use std::hash::{BuildHasher as _, Hash, RandomState};

use anyhow::bail;
use bytes::Bytes;
use redis::Reply;

use super::connection::{Command, Connection, KeyRejected, command, expect_success, is_too_large};
use super::entry::{self, Entry, ValueType};
use super::stream::{self, Group, PendingPage, StreamState};

/// The first page is short, because the size of the elements is unknown.
const FIRST_PAGE_ELEMENTS: usize = 16;
const MAX_PAGE_ELEMENTS: usize = 1024;
/// The size of a page that the reader aims for.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_GROWTH: usize = 4;

/// The arguments with which the write command of a type adds one element.
pub(super) type Element = Vec<Bytes>;

/// A part of a key. A stream has its entries first, then its state, and then each group with its
/// pending entries.
pub(super) enum Part {
    Elements(Vec<Element>),
    StreamState(StreamState),
    Group(Group),
    Pending(PendingPage),
}

/// The receiver of the parts of a key.
pub(super) trait Sink {
    async fn accept(&mut self, part: Part) -> anyhow::Result<()>;
}

/// The start of a page.
enum Position {
    Index(usize),
    Cursor(Bytes),
    /// The first and the last ID to read.
    Ids(Bytes, Bytes),
}

/// Passes all parts of a key to `sink`. It ends even if other clients keep adding elements.
pub(super) async fn read(
    server: &mut Connection,
    key: &Bytes,
    entry: &Entry,
    sink: &mut impl Sink,
) -> anyhow::Result<()> {
    let start = match entry.value_type.name {
        "string" => {
            let value = read_string(server, key).await?;
            return sink.accept(Part::Elements(vec![vec![value]])).await;
        }
        "hash" | "set" => Position::Cursor("0".into()),
        "stream" => {
            let state = StreamState::read(server, key).await?;
            let ids = Position::Ids("-".into(), state.last_id.clone());
            read_elements(server, key, entry, ids, sink).await?;
            return stream::read_groups(server, key, state, sink).await;
        }
        _ => Position::Index(0),
    };
    read_elements(server, key, entry, start, sink).await
}

pub(super) async fn read_string(server: &mut Connection, key: &Bytes) -> anyhow::Result<Bytes> {
    match expect_success(server.read_indivisible(command("GET", [key.clone()])).await?)? {
        Reply::Bulk(value) => Ok(value),
        Reply::Null => bail!(KeyRejected::deleted()),
        _ => bail!("the reply to GET is invalid"),
    }
}

async fn read_elements(
    server: &mut Connection,
    key: &Bytes,
    entry: &Entry,
    start: Position,
    sink: &mut impl Sink,
) -> anyhow::Result<()> {
    let value_type = entry.value_type;
    let mut next = Some(start);
    let mut count = FIRST_PAGE_ELEMENTS;
    let mut may_have_field_ttls = value_type.name == "hash";
    while let Some(position) = &next {
        let page = page_command(value_type, key, position, count);
        let reply = if count > 1 {
            server.read_page(page).await?
        } else {
            server.read_indivisible(page).await?
        };
        if count > 1 && is_too_large(&reply) {
            count = 1;
            continue;
        }
        let reply = expect_success(reply)?;
        let elements;
        (elements, next) = parse_page(entry, position, count, &reply)?;

        if may_have_field_ttls && !elements.is_empty() {
            let fields = elements.iter().map(|element| element[0].clone()).collect();
            let ttls = server.read_page(entry::field_ttl_command(key, fields)).await?;
            entry::check_field_ttls(&ttls).map_err(KeyRejected)?;
            may_have_field_ttls = !matches!(ttls, Reply::Error(_));
        }
        let page_bytes = size_of_elements(&elements);
        if page_bytes > PAGE_BYTES {
            count = count.div_ceil(PAGE_GROWTH);
        } else if page_bytes * PAGE_GROWTH <= PAGE_BYTES {
            count = MAX_PAGE_ELEMENTS.min(count * PAGE_GROWTH);
        }
        sink.accept(Part::Elements(elements)).await?;
    }
    Ok(())
}

pub(super) fn size_of_elements(elements: &[Element]) -> usize {
    elements.iter().flatten().map(Bytes::len).sum()
}

pub(super) fn number(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn page_command(value_type: &ValueType, key: &Bytes, position: &Position, count: usize) -> Command {
    let mut page = command(value_type.page_command, [key.clone()]);
    match position {
        Position::Index(index) => page.extend([number(index), number(index + count - 1)]),
        Position::Cursor(cursor) => page.extend([cursor.clone(), "COUNT".into(), number(count)]),
        Position::Ids(first, last) => {
            page.extend([first.clone(), last.clone(), "COUNT".into(), number(count)]);
        }
    }
    if value_type.name == "zset" {
        page.push("WITHSCORES".into());
    }
    page
}

/// Returns the elements of a page, and the start of the next one.
fn parse_page(
    entry: &Entry,
    position: &Position,
    count: usize,
    reply: &Reply,
) -> anyhow::Result<(Vec<Element>, Option<Position>)> {
    let value_type = entry.value_type;
    let elements_of = |replies: &[Reply]| -> Vec<Element> {
        let items = value_type.write_arguments(entry::bulk_strings(replies));
        items.chunks_exact(value_type.items_per_element()).map(<[Bytes]>::to_vec).collect()
    };
    match (position, reply.items()) {
        (Position::Index(index), Some(replies)) => {
            let elements = elements_of(replies);
            let end = index + count;
            let has_more = elements.len() == count && end < entry.length;
            Ok((elements, has_more.then_some(Position::Index(end))))
        }
        (Position::Cursor(_), Some([Reply::Bulk(cursor), Reply::Array(replies)])) => {
            // The cursor 0 ends a scan.
            let next = (cursor != "0").then(|| Position::Cursor(cursor.clone()));
            Ok((elements_of(replies), next))
        }
        (Position::Ids(_, last), Some(replies)) => {
            let entries = stream::parse_entries(replies)?;
            let last_of_page = entries.last().filter(|_| entries.len() == count);
            let next = last_of_page.and_then(|element| stream::next_id(&element[0]));
            Ok((entries, next.map(|first| Position::Ids(first, last.clone()))))
        }
        _ => bail!("the reply to {} is invalid", value_type.page_command),
    }
}

/// A hash of all parts of a key that a copy must have.
///
/// It is a sum, because two servers return the elements of a hash or a set in different orders.
pub(super) struct Digest<'a> {
    hashers: &'a [RandomState; 2],
    /// The index of the next element, if the elements have an order of their own.
    index: Option<usize>,
    sum: u128,
}

/// Returns a 128-bit hash.
pub(super) fn hash(hashers: &[RandomState; 2], value: &impl Hash) -> u128 {
    let [high, low] = hashers.each_ref().map(|hasher| u128::from(hasher.hash_one(value)));
    high << 64 | low
}

impl<'a> Digest<'a> {
    pub(super) async fn of_key(
        server: &mut Connection,
        key: &Bytes,
        entry: &Entry,
        hashers: &'a [RandomState; 2],
    ) -> anyhow::Result<u128> {
        let index = (entry.value_type.name == "list").then_some(0);
        let mut digest = Self { hashers, index, sum: 0 };
        read(server, key, entry, &mut digest).await?;
        Ok(digest.sum)
    }

    fn add(&mut self, value: &impl Hash) {
        self.sum = self.sum.wrapping_add(hash(self.hashers, value));
    }
}

impl Sink for Digest<'_> {
    /// It leaves out idle times, which never stand still, and the counters that older servers lack.
    async fn accept(&mut self, part: Part) -> anyhow::Result<()> {
        match part {
            Part::Elements(elements) => {
                for element in elements {
                    self.add(&("element", self.index, element));
                    self.index = self.index.map(|index| index + 1);
                }
            }
            Part::StreamState(state) => self.add(&("last id", state.last_id)),
            Part::Group(group) => {
                for consumer in &group.consumers {
                    self.add(&("consumer", &group.name, consumer));
                }
                self.add(&("group", group.name, group.last_delivered_id));
            }
            Part::Pending(page) => {
                for entry in page.entries {
                    self.add(&("pending", &page.group, entry.id, entry.consumer, entry.deliveries));
                }
            }
        }
        Ok(())
    }
}
