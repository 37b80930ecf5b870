//! Moves: the transfer of stored messages to another queue or topic.
//!
//! The leader of the *source* executes each move. This page is the contract for all of them.
//!
//! | Move | Source | Destinations |
//! | --- | --- | --- |
//! | Dead letter | a queue or a subscription | a queue, or those of an exchange |
//! | Forward | a subscription | those of an exchange |
//! | Redrive | a queue | a queue or a subscription |
//!
//! A capture has no source, because a live message is not stored. It follows the rules of a publish: the
//! broker acknowledges it only after the destination has stored it, and otherwise counts it as lost.
//!
//! # Guarantees
//!
//! 1. The source keeps a message until every destination has stored it. A message leaves in another way
//!    only as the tables below state.
//! 2. A retry adds no copy. A destination deduplicates by the group and the ID in the source, which a
//!    re-created source never reuses. A queue does so for 1 hour, and a topic for 5 minutes. Only a leader
//!    change after a longer wait can duplicate a copy, and not one of a queue's blocked dead letter.
//! 3. A destination receives the waiting messages of one source in the source's order.
//! 4. A full, slow or unavailable destination delays only its own messages. A message that a destination
//!    can never accept delays no other, except the later ones of its ordering key. A forward stops
//!    reading a partition in which 100,000 messages wait.
//! 5. A cycle of bounded queues drains once its consumers acknowledge; see
//!    [`CyclicSend`](messaging::queue::CyclicSend).
//! 6. A queue logs a rejection before it confirms it. No later leader delivers that message again.
//!
//! # Events at the source
//!
//! | Event | Effect on a waiting message |
//! | --- | --- |
//! | A queue is deleted: by a request, with its connection, by `auto_delete` or by its expiry | Its dead letters still move. The name is free immediately, and the queue is *retired* as `NAME@deleted-N` until it is empty. |
//! | A retired queue is deleted, or REST or SQS deletes a queue that has lost its quorum | The message is deleted. |
//! | AMQP purges a queue | None |
//! | REST or SQS purges a queue | The purge waits for the move. It then counts the message in `purged`. |
//! | A topic is purged, or a subscription seeks | The request waits for the move. It then counts the message as dropped. |
//! | A topic or subscription is deleted | The request waits for the move. It then stores the dead letters beyond the limits of their queue, or fails. It deletes the forwards, and the dead letters of a partition that has lost its quorum. |
//! | Retention or compaction removes it from the topic | The subscription counts it as dropped. |
//! | Its TTL ends | None |
//! | The length limit is reached | None. A dead letter does not count as ready. While the blocked dead letters alone exceed the limit, the queue rejects sends. |
//! | The capacity is reached | The message counts toward it. With `drop-oldest`, it can be evicted like any other, and counts in `dropped`. |
//! | The setting that names the destination changes | The message follows the new setting. Without one, a dead letter is discarded and counted, and a forward becomes deliverable. |
//!
//! A request waits for moves for at most 3 seconds. A seek does not wait for forwards. A message that a
//! redrive has not moved yet is an ordinary message of its queue.
//!
//! # Events at the destination
//!
//! A waiting message is routed again at each attempt, so it follows the current bindings.
//!
//! | Event | Dead letter | Forward | Redrive |
//! | --- | --- | --- | --- |
//! | It is full, or has no leader | waits | waits | A task waits. A synchronous redrive leaves the message. |
//! | A storage limit that covers it is reached | waits, unless the limit also covers the source | waits | as a dead letter |
//! | It can never accept the message or its `x-delay` | waits for a change of the settings | counts a failed delivery | |
//! | The exchange is missing | is unroutable | waits | |
//! | No binding matches, or the destination was deleted | is unroutable | is counted as unroutable | stays in its queue |
//! | The message would circle forever | is discarded and counted | skips that topic | |
//!
//! An unroutable dead letter is discarded and counted. With `x-dead-letter-strategy=at-least-once`, it
//! waits for a route instead.
//!
//! Guarantees 5 and 6, retired queues and the rules for the length limit need entry version 14 on every
//! broker, and the dead letters of a deleted subscription need version 15.

mod cycle;
mod dead_letter;
mod forwards;
mod lanes;
mod mover;
mod queue_dead_letters;
pub mod redrive;
mod sink;
mod source;
mod subscription;
mod subscription_dead_letters;

pub(crate) use forwards::Forwarders;
pub(crate) use mover::MoverHandle;
pub(crate) use queue_dead_letters::QueueDeadLetters;
pub(crate) use subscription_dead_letters::SubscriptionDeadLetters;
