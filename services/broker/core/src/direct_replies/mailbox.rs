//! The mailboxes of one broker, which hold replies until their connections write them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use consensus::NodeId;
use messaging::frame::Record;
use mutex::Mutex;

use super::ReplyOutcome;
use super::address::{Address, MailboxId};

/// Maximum size of the unread replies in one mailbox. It holds three of the largest messages.
const MAX_MAILBOX_BYTES: usize = 32 << 20;
/// Maximum size of the unread replies in all mailboxes.
const MAX_TOTAL_BYTES: usize = 128 << 20;
/// The size up to which a mailbox is exempt from [`MAX_TOTAL_BYTES`], so that stalled requesters cannot
/// block the replies of all others.
const RESERVED_BYTES: usize = 16 << 10;
/// The memory of a reply and of an attribute, besides their contents.
const REPLY_OVERHEAD_BYTES: usize = 256;
const ATTRIBUTE_OVERHEAD_BYTES: usize = 64;

/// The open mailboxes.
#[derive(Debug, Default)]
pub(crate) struct Mailboxes(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    open: HashMap<MailboxId, UnreadReplies>,
    total_bytes: usize,
}

#[derive(Debug, Default)]
struct UnreadReplies {
    replies: VecDeque<Record>,
    bytes: usize,
    reader: Option<Waker>,
}

fn memory_bytes(reply: &Record) -> usize {
    let attributes = reply.envelope.attributes.iter();
    let attributes =
        attributes.map(|(name, value)| name.len() + value.len() + ATTRIBUTE_OVERHEAD_BYTES);
    reply.body.len() + attributes.sum::<usize>() + REPLY_OVERHEAD_BYTES
}

impl Mailboxes {
    pub(super) fn open(self: &Arc<Self>, broker: NodeId) -> Mailbox {
        // The thread's generator is cryptographically secure.
        let id = rand::random();
        self.0.lock().open.insert(id, UnreadReplies::default());
        Mailbox {
            mailboxes: self.clone(),
            id,
            address: Address { broker, mailbox: id }.to_string(),
        }
    }

    pub(super) fn is_open(&self, id: MailboxId) -> bool {
        self.0.lock().open.contains_key(&id)
    }

    pub(super) fn deliver(&self, id: MailboxId, mut reply: Record) -> ReplyOutcome {
        // A slice would keep the responder's whole read buffer alive, which no limit here counts.
        reply.body = Bytes::copy_from_slice(&reply.body);
        let bytes = memory_bytes(&reply);
        let mut guard = self.0.lock();
        let table = &mut *guard;
        let Some(unread) = table.open.get_mut(&id) else { return ReplyOutcome::NoRecipient };
        let is_broker_full = table.total_bytes + bytes > MAX_TOTAL_BYTES;
        let limit = if is_broker_full { RESERVED_BYTES } else { MAX_MAILBOX_BYTES };
        if unread.bytes + bytes > limit {
            return ReplyOutcome::MailboxFull;
        }
        table.total_bytes += bytes;
        unread.bytes += bytes;
        unread.replies.push_back(reply);
        let reader = unread.reader.take();
        drop(guard);
        if let Some(reader) = reader {
            reader.wake();
        }
        ReplyOutcome::Delivered
    }
}

/// The receiving end of direct replies. Dropping it invalidates its address.
#[derive(Debug)]
pub struct Mailbox {
    mailboxes: Arc<Mailboxes>,
    id: MailboxId,
    address: String,
}

impl Mailbox {
    /// Returns the address for the `reply-to` of a request.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Takes the oldest reply.
    pub fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Record> {
        let mut guard = self.mailboxes.0.lock();
        let table = &mut *guard;
        let unread = table.open.get_mut(&self.id).expect("a mailbox is open until it is dropped");
        let Some(reply) = unread.replies.pop_front() else {
            unread.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let bytes = memory_bytes(&reply);
        unread.bytes -= bytes;
        table.total_bytes -= bytes;
        Poll::Ready(reply)
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        let mut table = self.mailboxes.0.lock();
        if let Some(unread) = table.open.remove(&self.id) {
            table.total_bytes -= unread.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use messaging::frame::Envelope;

    use super::*;

    fn reply(bytes: usize) -> Record {
        Record { envelope: Envelope::default(), body: vec![0; bytes].into() }
    }

    async fn next_size(mailbox: &Mailbox) -> usize {
        std::future::poll_fn(|cx| mailbox.poll_next(cx)).await.body.len()
    }

    #[tokio::test]
    async fn replies_wake_their_mailbox_and_arrive_in_order() {
        let mailboxes = Arc::<Mailboxes>::default();
        let mailbox = mailboxes.open(NodeId(1));
        let other = mailboxes.open(NodeId(1));
        let id = mailbox.id;
        let reader = runtime::spawn("reader", async move {
            [next_size(&mailbox).await, next_size(&mailbox).await]
        });
        tokio::task::yield_now().await;
        for bytes in [2, 1] {
            assert_eq!(mailboxes.deliver(id, reply(bytes)), ReplyOutcome::Delivered);
        }
        assert_eq!(reader.await.unwrap(), [2, 1]);
        assert_eq!(next_size(&other).now_or_never(), None);
        assert_eq!(mailboxes.deliver(id, reply(1)), ReplyOutcome::NoRecipient);
    }

    #[tokio::test]
    async fn full_mailbox_drops_replies_until_it_is_read() {
        let mailboxes = Arc::<Mailboxes>::default();
        let mailbox = mailboxes.open(NodeId(1));
        let half = MAX_MAILBOX_BYTES / 2;
        assert_eq!(mailboxes.deliver(mailbox.id, reply(half)), ReplyOutcome::Delivered);
        assert_eq!(mailboxes.deliver(mailbox.id, reply(half)), ReplyOutcome::MailboxFull);
        assert_eq!(next_size(&mailbox).await, half);
        assert_eq!(mailboxes.deliver(mailbox.id, reply(half)), ReplyOutcome::Delivered);
        drop(mailbox);
        assert_eq!(mailboxes.0.lock().total_bytes, 0);
    }

    #[test]
    fn full_broker_still_delivers_small_replies() {
        let mailboxes = Arc::<Mailboxes>::default();
        let mailbox = mailboxes.open(NodeId(1));
        mailboxes.0.lock().total_bytes = MAX_TOTAL_BYTES;
        assert_eq!(mailboxes.deliver(mailbox.id, reply(RESERVED_BYTES)), ReplyOutcome::MailboxFull);
        assert_eq!(mailboxes.deliver(mailbox.id, reply(1_000)), ReplyOutcome::Delivered);
    }
}
