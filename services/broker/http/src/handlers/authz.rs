//! Authorization rules: the role that each route requires on its topic or queue.
//!
//! A client must not reach another client's queue through a resource that it administers: see
//! [`may_send_to`].

use api::auth::Role::{Admin, Consume, Read, Write};
use api::broker::{
    ALL_SUBSCRIPTIONS, CONSUMER_GROUP, CONSUMER_GROUP_RESET, CONSUMER_GROUPS, PEEK, PULL, PURGE,
    PUSH_RESUME, PUSH_ROTATE, PUSH_TEST, QUEUE, QUEUE_ACK, QUEUE_EXTEND, QUEUE_MESSAGES,
    QUEUE_NACK, QUEUE_PULL, QUEUES, RECEIVE, REDRIVE, REDRIVE_TASK, REDRIVES, REPLIES, REQUESTS,
    SEEK, STORAGE_LIMIT, STORAGE_LIMITS, SUBJECTS, SUBSCRIPTION, SUBSCRIPTION_ACK,
    SUBSCRIPTION_EXTEND, SUBSCRIPTION_NACK, SUBSCRIPTION_RECEIVE, SUBSCRIPTIONS, TOPIC,
    TOPIC_MESSAGES, TOPIC_PURGE, TOPICS, TRANSACTION, TRANSACTION_ABORT, TRANSACTIONS,
};
use broker_core::Broker;
use broker_core::directory::INTERNAL_QUEUES;
use broker_core::moves::redrive::RedriveTo;
use broker_core::queues::access::may_use;
use chassis::Caller;
use chassis::auth::Need::{All, Below, Known, Matching, Named};
use chassis::auth::{Rule, rule};
use chassis::problem::Problem;
use messaging::ids::Name;

use super::captures::{CAPTURES, QUEUE_CAPTURE, TOPIC_CAPTURE};
use super::consume::QUEUE_REJECT;
use super::consumers::{QUEUE_CONSUMERS, QUEUE_STREAM};
use super::exchanges::bindings::{ALL_BINDINGS, BINDING, EXCHANGE_BINDINGS, QUEUE_BINDINGS};
use super::exchanges::{EXCHANGE, EXCHANGE_MESSAGES, EXCHANGES};
use super::live::{LIVE_PUBLISH, LIVE_REQUEST, LIVE_SUBSCRIBE, LIVE_SUBSCRIPTIONS};
use super::management::{ALL_QUEUES, HOST_QUEUE, HOST_QUEUES};

/// The rules of the native API.
pub const RULES: &[Rule] = &[
    rule(TOPIC_MESSAGES, Named(Read), Named(Write)),
    rule(QUEUE_MESSAGES, Named(Read), Named(Write)).internal(INTERNAL_QUEUES),
    rule(RECEIVE, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(QUEUE_STREAM, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(QUEUE_CONSUMERS, Named(Read), Named(Read)),
    rule(QUEUE_PULL, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(QUEUE_ACK, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(QUEUE_NACK, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(QUEUE_REJECT, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(QUEUE_EXTEND, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(PULL, Named(Consume), Named(Consume)),
    rule(SUBSCRIPTION_RECEIVE, Named(Consume), Named(Consume)),
    rule(SUBSCRIPTION_ACK, Named(Consume), Named(Consume)),
    rule(SUBSCRIPTION_NACK, Named(Consume), Named(Consume)),
    rule(SUBSCRIPTION_EXTEND, Named(Consume), Named(Consume)),
    rule(SEEK, Named(Consume), Named(Consume)),
    rule(TOPICS, Below(Read, "prefix"), All(Admin)),
    rule(TOPIC, Named(Read), Named(Admin)),
    rule(TOPIC_PURGE, Named(Admin), Named(Admin)),
    rule(SUBJECTS, Matching(Read, "match"), Matching(Read, "match")),
    rule(ALL_SUBSCRIPTIONS, Below(Read, "prefix"), All(Admin)),
    rule(SUBSCRIPTIONS, Named(Read), Named(Admin)),
    rule(SUBSCRIPTION, Named(Read), Named(Admin)),
    rule(PUSH_RESUME, Named(Admin), Named(Admin)),
    rule(PUSH_ROTATE, Named(Admin), Named(Admin)),
    rule(PUSH_TEST, Named(Admin), Named(Admin)),
    rule(CONSUMER_GROUPS, Below(Read, "prefix"), All(Admin)),
    rule(CONSUMER_GROUP, Named(Read), Named(Admin)),
    // The handler also authorizes the topic.
    rule(CONSUMER_GROUP_RESET, Named(Consume), Named(Consume)),
    rule(TRANSACTIONS, Below(Read, "prefix"), All(Admin)),
    rule(TRANSACTION, Named(Read), Named(Admin)),
    rule(TRANSACTION_ABORT, Named(Admin), Named(Admin)),
    rule(QUEUES, Below(Read, "prefix"), All(Admin)),
    rule(QUEUE, Named(Read), Named(Admin)),
    rule(PEEK, Named(Read), Named(Read)).internal(INTERNAL_QUEUES),
    rule(REQUESTS, Named(Write), Named(Write)).internal(INTERNAL_QUEUES),
    rule(REPLIES, Named(Consume), Named(Consume)).internal(INTERNAL_QUEUES),
    rule(PURGE, Named(Admin), Named(Admin)),
    rule(REDRIVE, Named(Admin), Named(Admin)),
    rule(REDRIVES, Named(Read), Named(Admin)),
    rule(REDRIVE_TASK, Named(Read), Named(Admin)),
    rule(CAPTURES, Below(Read, "prefix"), All(Admin)),
    // The handlers also authorize the patterns.
    rule(TOPIC_CAPTURE, Named(Read), Named(Admin)),
    rule(QUEUE_CAPTURE, Named(Read), Named(Admin)),
    rule(EXCHANGES, Below(Read, "prefix"), All(Admin)),
    rule(EXCHANGE, Named(Read), Named(Admin)),
    rule(EXCHANGE_MESSAGES, Named(Write), Named(Write)),
    rule(ALL_BINDINGS, Below(Read, "prefix"), All(Admin)),
    rule(QUEUE_BINDINGS, Named(Read), Named(Admin)),
    // The handlers also authorize the destination.
    rule(EXCHANGE_BINDINGS, Named(Read), Named(Consume)),
    rule(BINDING, Named(Read), Named(Consume)),
    // The hub authorizes the subject, because replies and inboxes have rules of their own.
    rule(LIVE_PUBLISH, Known, Known),
    rule(LIVE_REQUEST, Known, Known),
    rule(LIVE_SUBSCRIBE, Known, Known),
    rule(LIVE_SUBSCRIPTIONS, Below(Read, "prefix"), All(Admin)),
    // The handler authorizes each resource that the body names.
    rule(api::plan::PLAN, Known, Known),
    // The handlers authorize each queue.
    rule(ALL_QUEUES, Known, Known).accept_basic(),
    rule(HOST_QUEUES, Known, Known).accept_basic(),
    rule(HOST_QUEUE, Known, Known).accept_basic(),
    rule(STORAGE_LIMITS, All(Read), All(Admin)),
    // The administrator of a prefix must not be able to raise its limit.
    rule(STORAGE_LIMIT, Named(Read), All(Admin)),
];

/// Fails unless the caller may send to `queue`, such as a dead-letter queue, if there is one.
pub(super) fn may_send_to(caller: &Caller, queue: Option<&Name>) -> Result<(), Problem> {
    queue.map_or(Ok(()), |queue| may_use(caller, Write, queue))
}

/// Fails unless the caller may write to every destination of a redrive of `queue`.
pub(super) async fn may_redrive(
    caller: &Caller,
    broker: &Broker,
    queue: &Name,
    to: Option<&RedriveTo>,
) -> Result<(), Problem> {
    match to {
        Some(RedriveTo::Queue(to)) => return may_use(caller, Write, to),
        Some(RedriveTo::Subscription { topic, .. }) => return caller.may(Write, topic.as_str()),
        None => (),
    }
    let directory = broker.node.directory();
    match directory.queue(queue)?.entry.config.dead_letter {
        // Only the queue's own dead letters move, and they return to it.
        Some(_) => Ok(()),
        None => Ok(broker.queues.may_return_dead_letters(caller, queue).await?),
    }
}
