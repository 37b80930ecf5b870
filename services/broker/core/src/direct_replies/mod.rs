//! Direct replies: a responder sends a message to the connection of the requester, without a queue.
//!
//! The requester opens a [`Mailbox`] on its broker, and puts the mailbox's address into its requests.
//! The address names that broker, so a reply takes at most one call on the live link.
//!
//! **Invariant:** nothing is stored, and a reply is delivered at most once. It is lost if its mailbox
//! is closed or full, or if its broker stays unreachable.
//! **Invariant:** an address has 128 random bits. Knowing it is the permission to reply.

mod address;
mod backlog;
mod mailbox;

use std::sync::Arc;

use consensus::NodeId;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use messaging::frame::{Envelope, Record};
use serde::{Deserialize, Serialize};

use self::address::{Address, MailboxId};
pub use self::address::{PSEUDO_QUEUE, is_address};
use self::backlog::Backlogs;
pub use self::mailbox::Mailbox;
pub(crate) use self::mailbox::Mailboxes;
use crate::encoding::message::NewMessage;
use crate::live::link::{CallError, CallHandler, Links};
use crate::route::Router;
use crate::route::peer_probe::SUSPICION_TIMEOUT;

/// The result of sending a direct reply. The order of the variants is part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplyOutcome {
    /// The reply is in the mailbox.
    Delivered,
    /// The address is malformed, its mailbox is closed, or its broker has stopped.
    NoRecipient,
    /// The requester or its broker does not keep up with its replies, so this one was dropped.
    MailboxFull,
    /// The requester's broker did not respond, and may have delivered the reply.
    Unknown,
    /// The requester's broker does not respond, and gets the reply if it returns in time.
    Queued,
}

/// Opens mailboxes, and sends replies to those of any broker.
#[derive(Clone)]
pub struct DirectReplies {
    router: Arc<Router>,
    links: Arc<Links>,
    mailboxes: Arc<Mailboxes>,
    backlogs: Arc<Backlogs>,
}

impl DirectReplies {
    /// `mailboxes` must be the call handler of `links`.
    pub(crate) fn new(router: &Arc<Router>, links: Arc<Links>, mailboxes: Arc<Mailboxes>) -> Self {
        let backlogs = Arc::new(Backlogs::new(router.clone(), links.clone()));
        Self { router: router.clone(), links, mailboxes, backlogs }
    }

    /// Opens a mailbox on this broker.
    pub fn open(&self) -> Mailbox {
        self.mailboxes.open(self.router.node.id())
    }

    /// Sends a reply. To keep the order of several replies, await each before sending the next.
    pub fn send(&self, address: &str, message: NewMessage) -> BoxFuture<'static, ReplyOutcome> {
        let NewMessage { key, content_type, attributes, body } = message;
        let envelope = Envelope { key, content_type, attributes, dead_letter: None };
        self.call(address, Some(Record { envelope, body }))
    }

    /// Returns true if the mailbox with this address is open.
    pub fn exists(&self, address: &str) -> BoxFuture<'static, bool> {
        self.call(address, None).map(|outcome| outcome == ReplyOutcome::Delivered).boxed()
    }

    fn call(&self, address: &str, reply: Option<Record>) -> BoxFuture<'static, ReplyOutcome> {
        let address = Address::parse(address);
        let replies = self.clone();
        Box::pin(async move {
            let Some(Address { broker, mailbox }) = address else {
                return ReplyOutcome::NoRecipient;
            };
            let request = DeliverReply { mailbox, reply };
            if broker == replies.router.node.id() {
                request.execute(&replies.mailboxes)
            } else {
                replies.send_to_peer(broker, &request).await
            }
        })
    }

    async fn send_to_peer(&self, broker: NodeId, request: &DeliverReply) -> ReplyOutcome {
        if self.router.has_stopped(broker) {
            return ReplyOutcome::NoRecipient;
        }
        let encoded = encode(request);
        let postpone = |encoded| match request.reply {
            Some(_) => self.backlogs.push(broker, encoded),
            None => ReplyOutcome::NoRecipient,
        };
        // A call to a stalled broker would delay the responder's later replies until the link closes.
        if self.router.is_suspected(broker) || self.backlogs.has_replies_for(broker) {
            return postpone(encoded);
        }
        match self.links.call(broker, &encoded).await {
            Ok(outcome) => postcard::from_bytes(&outcome).unwrap_or(ReplyOutcome::Unknown),
            Err(CallError::NoLink) if self.router.was_suspected(broker, SUSPICION_TIMEOUT) => {
                postpone(encoded)
            }
            Err(CallError::NoLink) => ReplyOutcome::NoRecipient,
            Err(CallError::Full) => ReplyOutcome::MailboxFull,
            Err(CallError::Unknown) => ReplyOutcome::Unknown,
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::new()).expect("a Vec accepts every write")
}

/// Puts a reply into a mailbox of the addressed broker.
#[derive(Debug, Serialize, Deserialize)]
struct DeliverReply {
    mailbox: MailboxId,
    /// Without a reply, the request only checks that the mailbox is open.
    reply: Option<Record>,
}

impl DeliverReply {
    fn execute(self, mailboxes: &Mailboxes) -> ReplyOutcome {
        match self.reply {
            Some(reply) => mailboxes.deliver(self.mailbox, reply),
            None if mailboxes.is_open(self.mailbox) => ReplyOutcome::Delivered,
            None => ReplyOutcome::NoRecipient,
        }
    }
}

impl CallHandler for Mailboxes {
    fn handle(&self, request: &[u8]) -> Vec<u8> {
        let request = postcard::from_bytes::<DeliverReply>(request);
        encode(&request.map_or(ReplyOutcome::NoRecipient, |request| request.execute(self)))
    }
}
