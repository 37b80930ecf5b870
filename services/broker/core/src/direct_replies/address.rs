//! The text form of a mailbox's address.

use std::fmt;

use consensus::NodeId;

/// The name under which RabbitMQ's clients request a mailbox. Every address starts with it and a dot.
pub const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";

/// The random id of a mailbox.
pub(super) type MailboxId = u128;

/// Returns true if `name` is in the namespace of addresses, even if it is malformed.
pub fn is_address(name: &str) -> bool {
    suffix(name).is_some()
}

fn suffix(name: &str) -> Option<&str> {
    name.strip_prefix(PSEUDO_QUEUE)?.strip_prefix('.')
}

/// A mailbox and its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) broker: NodeId,
    pub(super) mailbox: MailboxId,
}

impl Address {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (broker, mailbox) = suffix(text)?.split_once('.')?;
        let mailbox = MailboxId::from_str_radix(mailbox, 16).ok()?;
        Some(Self { broker: NodeId(broker.parse().ok()?), mailbox })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PSEUDO_QUEUE}.{}.{:032x}", self.broker.0, self.mailbox)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips_and_malformed_text_is_rejected() {
        let address = Address { broker: NodeId(3), mailbox: 0xabc };
        assert_eq!(Address::parse(&address.to_string()), Some(address));
        for suffix in [".", ".3", ".3.", ".x.1", ".3.g", ".3.1.2", ".3.é"] {
            let text = format!("{PSEUDO_QUEUE}{suffix}");
            assert!(is_address(&text));
            assert_eq!(Address::parse(&text), None);
        }
        assert!(!is_address(PSEUDO_QUEUE));
        assert!(!is_address("amq.rabbitmq.reply-tos"));
    }
}
