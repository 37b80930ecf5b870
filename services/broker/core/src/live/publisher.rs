//! The publish path of one client.

use futures_util::future::BoxFuture;
use messaging::live::{Match, check_subject, inbox_id, is_inbox};

use super::backpressure::MIN_PUBLISHER_RATE;
use super::batch::Batch;
use super::capture::CaptureWriter;
use super::permissions::WriteAccess;
use super::routes::{Origin, Routes, Slot};
use super::{Client, Message, Pause, PublishError, headers};

/// Publishes the messages of one client, in order and without waiting.
///
/// The receivers are not woken until [`Self::flush`], so the owner must call it before it waits
/// for anything. Dropping the publisher also flushes it.
pub struct Publisher {
    client: Client,
    /// Has only subjects that are valid, and for which the client has the role `write`.
    routes: Routes,
    batch: Batch,
    /// `None` for the broker's own messages, which are never captured.
    capture: Option<CaptureWriter>,
    /// The ID of the inbox that the client's token was last found to own.
    own_inbox: Vec<u8>,
}

impl Publisher {
    pub(super) fn new(client: Client) -> Self {
        let except = (!client.has_echo).then_some(client.id);
        let captures = client.hub.captures.as_ref().filter(|_| !client.is_system);
        Self {
            capture: captures.cloned().map(CaptureWriter::new),
            routes: Routes::new(Origin::Client { except }),
            batch: Batch::new(client.hub.clone(), MIN_PUBLISHER_RATE),
            own_inbox: Vec::new(),
            client,
        }
    }

    /// Returns a wait that the owner must finish before a batch, while this broker may not know every
    /// capture. It reads the clock.
    pub fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        self.capture.as_ref()?.ready()
    }

    /// Copies a message to its receivers, and returns false if it had none. The protocol records the span.
    #[inline]
    pub fn publish(&mut self, message: &Message<'_>) -> Result<bool, PublishError> {
        let slot = match self.routes.find(message.subject) {
            Some(slot) => slot,
            None => self.admit_subject(message.subject)?,
        };
        self.route_message(slot, message)
    }

    /// Publishes to a valid subject that another broker has granted to the client's token.
    pub(super) fn publish_granted(&mut self, message: &Message<'_>) -> Result<bool, PublishError> {
        self.route_message(Slot::Uncached, message)
    }

    /// Checks a subject that is not cached. A reply subject occurs once, so it stays out of the cache.
    fn admit_subject(&mut self, subject: &[u8]) -> Result<Slot, PublishError> {
        check_subject(subject).map_err(PublishError::InvalidSubject)?;
        let access =
            self.client.permissions.check_write(subject).map_err(PublishError::Forbidden)?;
        if access == WriteAccess::ReplyGrant || is_inbox(subject) {
            return Ok(Slot::Uncached);
        }
        Ok(self.routes.insert(subject))
    }

    #[inline]
    fn route_message(&mut self, slot: Slot, message: &Message<'_>) -> Result<bool, PublishError> {
        let size = message.size();
        let max = self.client.hub.max_message_bytes();
        if size > max {
            return Err(PublishError::TooLarge { size, max });
        }
        if !message.reply.is_empty() {
            self.check_reply(message.reply)?;
        }
        let mut is_taken = self.deliver(slot, message);
        if let Some(capture) = &mut self.capture {
            is_taken |= capture.offer(&self.client, message);
        }
        self.batch.count_traffic(message);
        self.batch.counts.published += 1;
        self.batch.counts.published_bytes += size as u64;
        self.batch.counts.unmatched += u64::from(!is_taken);
        Ok(is_taken)
    }

    /// Returns true if a subscriber or a link has taken the message.
    #[inline]
    fn deliver(&mut self, slot: Slot, message: &Message<'_>) -> bool {
        let mut route = self.routes.get(slot, &self.batch, message.subject);
        let guard = route.has_groups().then(|| self.client.hub.begin_group_publish());
        if guard.is_some() {
            // A member may have left since the first lookup.
            route = self.routes.get(slot, &self.batch, message.subject);
        }
        route.publish(&mut self.batch, message)
    }

    fn check_reply(&mut self, reply: &[u8]) -> Result<(), PublishError> {
        check_subject(reply).map_err(PublishError::InvalidReply)?;
        if self.client.permissions.may_write_all() || self.may_use_inbox(reply) {
            return Ok(());
        }
        let permissions = &self.client.permissions;
        let access = permissions.check_write(reply).map_err(PublishError::ReplyForbidden)?;
        // A client that passes on a reply subject must not make a responder store what it may not.
        if access == WriteAccess::ReplyGrant
            && let Some(capture) = &self.capture
        {
            capture.authorize(permissions.caller(), reply).map_err(PublishError::ReplyForbidden)?;
        }
        Ok(())
    }

    /// Returns true if `reply` is in a private inbox that no other token owns.
    fn may_use_inbox(&mut self, reply: &[u8]) -> bool {
        let Some(id) = inbox_id(reply) else { return false };
        if id == self.own_inbox {
            return true;
        }
        let Some(owner) = self.client.hub.table().inbox_owner(reply) else { return true };
        let is_own = owner == self.client.permissions.token_id();
        if is_own {
            id.clone_into(&mut self.own_inbox);
        }
        is_own
    }

    /// Sends the status 503 to this client's own subscription of the reply subject of `request`,
    /// which was published and had no receiver.
    pub fn no_responders(&mut self, request: &Message<'_>) {
        if request.reply.is_empty() {
            return;
        }
        let mut own = None;
        self.client.hub.table().matches(request.reply, |found| {
            if let Match::Local { value, .. } = found
                && value.client == self.client.id
            {
                own.get_or_insert_with(|| value.clone());
            }
        });
        let Some(own) = own else { return };
        let headers = headers::no_responders(request.subject);
        let status = Message { subject: request.reply, headers: &headers, ..Message::default() };
        self.batch.deliver(&own, &status);
    }

    /// Returns true if a receiver is above its high-water mark. The owner should then flush and
    /// pause before the next message.
    #[inline]
    pub fn is_congested(&self) -> bool {
        self.batch.is_congested() || self.capture.as_ref().is_some_and(CaptureWriter::is_congested)
    }

    /// Ends a batch: wakes its receivers and counts its messages.
    pub fn flush(&mut self) -> Option<Pause> {
        let pause = self.batch.flush();
        self.routes.trim();
        match self.capture.as_mut().and_then(CaptureWriter::pause) {
            Some(wait) => Some(Pause::join(pause, wait)),
            None => pause,
        }
    }
}
