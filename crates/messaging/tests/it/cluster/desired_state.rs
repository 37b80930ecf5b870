//! The queues, topic and subscriptions that every run creates.

use messaging::catalog::{CatalogCommand, ReplicationFactor};
use messaging::config::{Backoff, Policy, QueueConfig, Retention, Start, SubscriptionConfig};

use super::clients::{ACK_TIMEOUT_MS, CAPACITY, MAX_DELIVERIES};

fn policy() -> Policy {
    let backoff = Backoff::Doubling { initial_ms: 50, max_ms: 200 };
    Policy { ack_timeout_ms: ACK_TIMEOUT_MS, max_deliveries: Some(MAX_DELIVERIES), backoff }
}

fn put_queue(name: &str, config: QueueConfig) -> CatalogCommand {
    let name = name.parse().unwrap();
    CatalogCommand::PutQueue {
        name,
        config,
        copies: ReplicationFactor { asked: Some(3), default: 3 },
    }
}

/// Returns the catalog commands that create them.
pub(super) fn setup_commands() -> Vec<CatalogCommand> {
    let dead_letter = Some("dead".parse().unwrap());
    let queue = QueueConfig { policy: policy(), ..QueueConfig::default() };
    let dead_policy = Policy { max_deliveries: None, ..policy() };
    let subscription = SubscriptionConfig {
        policy: policy(),
        dead_letter: dead_letter.clone(),
        ..SubscriptionConfig::default()
    };
    let ordered = SubscriptionConfig { ordered_by_key: true, ..subscription.clone() };
    let topic: messaging::ids::Name = "t".parse().unwrap();
    let put = |name: &str, config| CatalogCommand::PutSubscription {
        topic: topic.clone(),
        name: name.parse().unwrap(),
        config,
        start: Start::Earliest,
        push: None,
    };
    vec![
        put_queue("dead", QueueConfig { policy: dead_policy, ..queue.clone() }),
        put_queue(
            "small",
            QueueConfig {
                max_messages: CAPACITY,
                dead_letter: dead_letter.clone(),
                ..queue.clone()
            },
        ),
        put_queue("fifo", QueueConfig { fifo: true, dead_letter, ..queue }),
        CatalogCommand::PutTopic {
            name: topic.clone(),
            partitions: Some(2),
            retention: Retention::default(),
            copies: ReplicationFactor { asked: Some(3), default: 3 },
        },
        put("plain", subscription),
        put("ordered", ordered),
    ]
}
