//! One connection or request that publishes and subscribes.

use std::sync::Arc;

use chassis::Caller;
use messaging::live::{check_group, check_pattern};

use super::permissions::Permissions;
use super::subscription::Subscriber;
use super::{Hub, Publisher, Sink, SubscribeError, Subscription};

/// The identity and the permissions of one connection or request. Clones are the same client.
#[derive(Clone)]
pub struct Client {
    pub(super) hub: Arc<Hub>,
    pub(super) id: u64,
    pub(super) permissions: Permissions,
    /// True if the client's subscriptions receive its own messages.
    pub(super) has_echo: bool,
    /// True if the broker itself is the client.
    pub(super) is_system: bool,
}

impl Hub {
    pub fn client(self: &Arc<Self>, caller: Caller) -> Client {
        Client {
            hub: self.clone(),
            id: self.next_id(),
            permissions: Permissions::new(caller, &self.reply_grants),
            has_echo: true,
            is_system: false,
        }
    }

    /// Returns a publisher for the broker's own messages, which has all permissions.
    pub(crate) fn system_publisher(self: &Arc<Self>) -> Publisher {
        Client { is_system: true, ..self.client(Caller::default()) }.publisher()
    }
}

impl Client {
    /// Keeps the messages of later publishers of this client from its own subscriptions.
    #[must_use]
    pub fn without_echo(self) -> Self {
        Self { has_echo: false, ..self }
    }

    pub fn publisher(&self) -> Publisher {
        Publisher::new(self.clone())
    }

    /// Subscribes `sink` to the subjects that match `pattern`. The subscriptions with the same
    /// `group` share the messages, whatever their patterns and brokers.
    ///
    /// The subscription applies to this broker's publishers immediately, and to those of another
    /// broker once the link has delivered it.
    pub fn subscribe(
        &self,
        pattern: &[u8],
        group: Option<&[u8]>,
        sink: Arc<dyn Sink>,
    ) -> Result<Subscription, SubscribeError> {
        let pattern = check_pattern(pattern).map_err(SubscribeError::InvalidPattern)?;
        let group = group.map(check_group).transpose().map_err(SubscribeError::InvalidGroup)?;
        self.permissions.check_subscribe(pattern, group).map_err(SubscribeError::Forbidden)?;
        let subscriber = Arc::new(Subscriber::new(self, pattern, group, sink));
        self.hub.update(|table| {
            let owner = table.inbox_owner(pattern.as_bytes());
            self.permissions.check_inbox_owner(owner).map_err(SubscribeError::Forbidden)?;
            if table.bytes() >= self.hub.settings().max_index_bytes {
                return Err(SubscribeError::IndexFull);
            }
            table.subscribe(&subscriber, self.permissions.token_id());
            Ok(())
        })?;
        Ok(Subscription::new(self.hub.clone(), subscriber))
    }
}
