//! The hub's ends of a link: an [`Attachment`] for the outgoing stream, and a [`Peer`] for the
//! incoming one. A broker receives messages only while it has both.

use std::sync::Arc;

use consensus::NodeId;
use messaging::live::{InvalidSubject, PeerId, check_group, check_pattern, is_inbox};

use super::backpressure::MIN_LINK_RATE;
use super::batch::{Batch, Flow};
use super::routes::{Origin, Routes, Slot};
use super::table::AttachedLink;
use super::{Hub, Interest, Link, Message, Pause, spans};

impl Hub {
    /// Sends all local interest to `link`, and from then on each change and the messages for `broker`.
    pub(crate) fn attach(self: &Arc<Self>, broker: NodeId, link: Arc<dyn Link>) -> Attachment {
        let link = Arc::new(AttachedLink { broker, link, flow: Flow::default() });
        self.update(|table| table.attach(&link));
        Attachment { hub: self.clone(), link }
    }

    /// Starts an incoming stream from `broker`, and forgets the interest of an earlier one.
    pub(crate) fn peer(self: &Arc<Self>, broker: NodeId) -> Peer {
        let id = PeerId::new(self.next_id());
        self.update(|table| table.add_peer(id, broker));
        Peer {
            id,
            routes: Routes::new(Origin::Peer),
            batch: Batch::new(self.clone(), MIN_LINK_RATE),
        }
    }
}

/// An attached link, which is detached when this handle is dropped.
#[must_use = "dropping the handle detaches the link"]
pub(crate) struct Attachment {
    hub: Arc<Hub>,
    link: Arc<AttachedLink>,
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.hub.update(|table| table.detach(&self.link));
    }
}

/// The incoming stream from another broker. Dropping it forgets that broker's interest.
pub(crate) struct Peer {
    id: PeerId,
    routes: Routes,
    batch: Batch,
}

impl Peer {
    /// Applies a change of interest. The limit of the index does not apply, because the other broker
    /// has already accepted the subscription.
    pub(crate) fn set_interest(&mut self, interest: &Interest<'_>) -> Result<(), InvalidSubject> {
        check_pattern(interest.pattern.as_bytes())?;
        if let Some(group) = interest.group {
            check_group(group.as_bytes())?;
        }
        self.batch.hub.update(|table| table.set_remote(self.id, interest));
        if interest.group.is_some() && interest.members == 0 {
            // The link's confirmation must follow the last message for the withdrawn member.
            self.batch.hub.wait_for_group_publishes();
        }
        Ok(())
    }

    /// Delivers a message to all plain subscriptions, and to one member of each of `groups`. The
    /// publisher's broker has validated and authorized it.
    pub(crate) fn deliver(&mut self, message: &Message<'_>, groups: &[&str]) {
        let _span = if message.headers.is_empty() { None } else { spans::deliver_sampled(message) };
        let slot = if is_inbox(message.subject) {
            Slot::Uncached
        } else {
            let cached = self.routes.find(message.subject);
            cached.unwrap_or_else(|| self.routes.insert(message.subject))
        };
        let route = self.routes.get(slot, &self.batch, message.subject);
        route.deliver(&mut self.batch, message, groups);
        self.batch.count_traffic(message);
    }

    /// Like [`Publisher::is_congested`](super::Publisher::is_congested).
    pub(crate) const fn is_congested(&self) -> bool {
        self.batch.is_congested()
    }

    /// Like [`Publisher::flush`](super::Publisher::flush).
    pub(crate) fn flush(&mut self) -> Option<Pause> {
        let pause = self.batch.flush();
        self.routes.trim();
        pause
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.batch.hub.update(|table| table.remove_peer(self.id));
    }
}
