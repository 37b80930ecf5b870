//! The URLs of the pages of the broker's resources, which link to each other.

use super::notation::{escaped, link};
use crate::rpc::template::encode;

pub(super) fn topic(name: &str) -> String {
    format!("/ui/topics/{}", encode(name))
}

/// The path of a topic in the broker's API.
pub(super) fn topic_api(name: &str) -> String {
    format!("/v1/topics/{}", encode(name))
}

/// The page of a topic's messages with one key.
pub(super) fn messages_with_key(topic_name: &str, key: &[u8]) -> String {
    link(&format!("{}/messages", topic(topic_name)), &[("key", &escaped(key))])
}

pub(super) fn subscription(topic_name: &str, name: &str) -> String {
    format!("{}/subscriptions/{}", topic(topic_name), encode(name))
}

pub(super) fn queue(name: &str) -> String {
    format!("/ui/queues/{}", encode(name))
}

pub(super) const EXCHANGES: &str = "/ui/exchanges";

pub(super) fn exchange(name: &str) -> String {
    format!("{EXCHANGES}/{}", encode(name))
}

/// The name is a query parameter, because Kafka allows any text as a `group.id`.
pub(super) fn kafka_group(name: &[u8]) -> String {
    link("/ui/consumer-groups/kafka", &[("group", &escaped(name))])
}
