//! Reads and re-creates the state of a stream: its IDs, groups, consumers and pending entries.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use redis::Reply;

use super::connection::{Command, Connection, command, expect_success, is_too_large};
use super::entry::bulk_strings;
use super::parts::{Element, Part, Sink, number};

/// The number of pending entries that are read together.
const PENDING_PAGE_ENTRIES: usize = 256;

/// The reply to `XINFO STREAM`. Redis has the optional fields since 7.0.
pub(super) struct StreamState {
    length: i64,
    pub(super) last_id: Bytes,
    entries_added: Option<i64>,
    max_deleted_id: Option<Bytes>,
}

pub(super) struct Group {
    pub(super) name: Bytes,
    pub(super) last_delivered_id: Bytes,
    entries_read: Option<i64>,
    pub(super) consumers: Vec<Bytes>,
}

/// Some pending entries of a group.
pub(super) struct PendingPage {
    pub(super) group: Bytes,
    pub(super) entries: Vec<PendingEntry>,
    /// The number of further ones whose entries were deleted or trimmed. No command creates those.
    pub(super) orphan_count: u64,
}

pub(super) struct PendingEntry {
    pub(super) id: Bytes,
    pub(super) consumer: Bytes,
    idle_ms: i64,
    pub(super) deliveries: i64,
}

/// A reply of `XINFO`, in which names and values alternate.
struct InfoFields<'a>(&'a [Reply]);

impl<'a> InfoFields<'a> {
    fn of(reply: &'a Reply) -> Self {
        Self(reply.items().unwrap_or_default())
    }

    fn get(&self, name: &str) -> Option<&'a Reply> {
        let (pairs, _) = self.0.as_chunks();
        pairs.iter().find_map(|[field, value]| match field {
            Reply::Bulk(found) if found == name => Some(value),
            _ => None,
        })
    }

    fn bytes(&self, name: &str) -> anyhow::Result<Bytes> {
        match self.get(name) {
            Some(Reply::Bulk(bytes)) => Ok(bytes.clone()),
            _ => bail!("the reply to XINFO has no `{name}`"),
        }
    }

    fn integer(&self, name: &str) -> Option<i64> {
        match self.get(name) {
            Some(Reply::Integer(integer)) => Some(*integer),
            _ => None,
        }
    }
}

/// Sends a command whose reply is an array.
async fn read_array(server: &mut Connection, command: Command) -> anyhow::Result<Vec<Reply>> {
    match expect_success(server.read_page(command).await?)? {
        Reply::Array(items) => Ok(items),
        _ => bail!("the reply to XINFO or XPENDING is not an array"),
    }
}

/// Returns the ID, the fields and the values of each entry in a reply to `XRANGE`.
pub(super) fn parse_entries(replies: &[Reply]) -> anyhow::Result<Vec<Element>> {
    let mut entries = Vec::new();
    for reply in replies {
        let Some([Reply::Bulk(id), Reply::Array(fields)]) = reply.items() else {
            bail!("the reply to XRANGE is invalid")
        };
        entries.push([vec![id.clone()], bulk_strings(fields)].concat());
    }
    Ok(entries)
}

/// Returns the ID that follows `id`, if there is one. Redis has exclusive ranges only since 6.2.
pub(super) fn next_id(id: &[u8]) -> Option<Bytes> {
    let (ms, sequence) = str::from_utf8(id).ok()?.split_once('-')?;
    let ms: u64 = ms.parse().ok()?;
    let next = match sequence.parse::<u64>().ok()?.checked_add(1) {
        Some(sequence) => format!("{ms}-{sequence}"),
        None => format!("{}-0", ms.checked_add(1)?),
    };
    Some(next.into())
}

/// Passes the state of a stream and all its groups to `sink`.
pub(super) async fn read_groups(
    server: &mut Connection,
    key: &Bytes,
    state: StreamState,
    sink: &mut impl Sink,
) -> anyhow::Result<()> {
    let may_have_orphans = state.entries_added != Some(state.length);
    sink.accept(Part::StreamState(state)).await?;
    for reply in read_array(server, command("XINFO GROUPS", [key.clone()])).await? {
        let group = Group::read(server, key, &InfoFields::of(&reply)).await?;
        let name = group.name.clone();
        let mut start = Some(Bytes::from("-"));
        let mut remaining = InfoFields::of(&reply).integer("pending").unwrap_or_default();
        sink.accept(Part::Group(group)).await?;
        while let Some(first) = start.filter(|_| remaining > 0) {
            let mut page = PendingPage::read(server, key, &name, first).await?;
            remaining -= page.entries.len() as i64;
            start = page.entries.last().and_then(|entry| next_id(&entry.id));
            if may_have_orphans {
                page.remove_orphans(server, key).await?;
            }
            sink.accept(Part::Pending(page)).await?;
        }
    }
    Ok(())
}

impl StreamState {
    pub(super) async fn read(server: &mut Connection, key: &Bytes) -> anyhow::Result<Self> {
        let mut info = command("XINFO STREAM", [key.clone()]);
        let mut reply = server.read_page(info.clone()).await?;
        // The short form has the first and the last entry. The full form, which Redis has since 6.0, can
        // be limited to one.
        if is_too_large(&reply) {
            info.extend(["FULL".into(), "COUNT".into(), number(1)]);
            reply = server.read_indivisible(info).await?;
        }
        let reply = expect_success(reply)?;
        let fields = InfoFields::of(&reply);
        Ok(Self {
            length: fields.integer("length").context("the reply to XINFO has no `length`")?,
            last_id: fields.bytes("last-generated-id")?,
            entries_added: fields.integer("entries-added"),
            max_deleted_id: fields.bytes("max-deleted-entry-id").ok(),
        })
    }

    /// Returns the commands that give this state to a copy with all entries and no groups.
    pub(super) fn commands(self, key: &Bytes) -> Vec<Command> {
        let mut set_id = command("XSETID", [key.clone(), self.last_id]);
        if let Some(entries_added) = self.entries_added {
            set_id.extend(["ENTRIESADDED".into(), number(entries_added)]);
        }
        if let Some(max_deleted_id) = self.max_deleted_id {
            set_id.extend(["MAXDELETEDID".into(), max_deleted_id]);
        }
        // Only the creation of a group creates a stream without entries.
        let group = Bytes::from("import");
        vec![
            command("XGROUP CREATE", [key.clone(), group.clone(), "$".into(), "MKSTREAM".into()]),
            command("XGROUP DESTROY", [key.clone(), group]),
            set_id,
        ]
    }
}

impl Group {
    async fn read(
        server: &mut Connection,
        key: &Bytes,
        fields: &InfoFields<'_>,
    ) -> anyhow::Result<Self> {
        let name = fields.bytes("name")?;
        let list_consumers = command("XINFO CONSUMERS", [key.clone(), name.clone()]);
        let mut consumers = Vec::new();
        for consumer in read_array(server, list_consumers).await? {
            consumers.push(InfoFields::of(&consumer).bytes("name")?);
        }
        Ok(Self {
            name,
            last_delivered_id: fields.bytes("last-delivered-id")?,
            entries_read: fields.integer("entries-read"),
            consumers,
        })
    }

    pub(super) fn commands(self, key: &Bytes) -> Vec<Command> {
        let mut create =
            command("XGROUP CREATE", [key.clone(), self.name.clone(), self.last_delivered_id]);
        if let Some(entries_read) = self.entries_read {
            create.extend(["ENTRIESREAD".into(), number(entries_read)]);
        }
        let mut commands = vec![create];
        for consumer in self.consumers {
            let arguments = [key.clone(), self.name.clone(), consumer];
            commands.push(command("XGROUP CREATECONSUMER", arguments));
        }
        commands
    }
}

impl PendingPage {
    async fn read(
        server: &mut Connection,
        key: &Bytes,
        group: &Bytes,
        first: Bytes,
    ) -> anyhow::Result<Self> {
        let range = [key.clone(), group.clone(), first, "+".into(), number(PENDING_PAGE_ENTRIES)];
        let mut entries = Vec::new();
        for reply in read_array(server, command("XPENDING", range)).await? {
            let Some(
                [
                    Reply::Bulk(id),
                    Reply::Bulk(consumer),
                    Reply::Integer(idle_ms),
                    Reply::Integer(deliveries),
                ],
            ) = reply.items()
            else {
                bail!("the reply to XPENDING is invalid")
            };
            entries.push(PendingEntry {
                id: id.clone(),
                consumer: consumer.clone(),
                idle_ms: *idle_ms,
                deliveries: *deliveries,
            });
        }
        Ok(Self { group: group.clone(), entries, orphan_count: 0 })
    }

    async fn remove_orphans(&mut self, server: &mut Connection, key: &Bytes) -> anyhow::Result<()> {
        let read_entry = |entry: &PendingEntry| {
            command("XRANGE", [key.clone(), entry.id.clone(), entry.id.clone()])
        };
        let commands: Vec<Command> = self.entries.iter().map(read_entry).collect();
        let mut are_empty = server.are_replies_empty(&commands).await?.into_iter();
        self.entries.retain(|_| are_empty.next() == Some(false));
        self.orphan_count = (commands.len() - self.entries.len()) as u64;
        Ok(())
    }

    pub(super) fn commands(self, key: &Bytes) -> Vec<Command> {
        let claim = |entry: PendingEntry| {
            let min_idle_ms = number(0);
            let arguments =
                [key.clone(), self.group.clone(), entry.consumer, min_idle_ms, entry.id];
            let mut claim = command("XCLAIM", arguments);
            claim.extend(["IDLE".into(), number(entry.idle_ms)]);
            claim.extend(["RETRYCOUNT".into(), number(entry.deliveries)]);
            claim.extend(["FORCE".into(), "JUSTID".into()]);
            claim
        };
        self.entries.into_iter().map(claim).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_id_carries_into_milliseconds_and_ends_at_maximum() {
        let max = u64::MAX;
        assert_eq!(next_id(b"7-0").unwrap(), "7-1");
        assert_eq!(next_id(format!("7-{max}").as_bytes()).unwrap(), "8-0");
        assert_eq!(next_id(format!("{max}-{max}").as_bytes()), None);
    }
}
