//! The core of the broker: topics, subscriptions, queues and streams, and the operations on them.
//!
//! The messaging rules are the I/O-free state machines of `messaging`, and `raft-node` replicates
//! them over one WAL. Each partition, queue and stream group is a Raft group. One more group, the
//! catalog, records what exists and where its replicas are. Any broker accepts any request.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! # The interface for protocols
//!
//! [`start()`] returns a [`Broker`], whose fields have the operations. A protocol looks up a topic or
//! queue in the [`directory`], passes its handle to an operation, and maps the [`error`] types to its
//! own codes. Routing, Raft groups, state machines and storage are private to this crate.
//!
//! The future of an `async fn` is compiled again in each crate that awaits it. An operation that
//! several crates use therefore returns a boxed future, unless it is on the path of every message.
//!
//! # Modules
//!
//! From the top down. A module imports only modules that are listed after it.
//!
//! - `start`: opens the data directory, builds the features and spawns the background tasks.
//! - `handlers`: the peer listener, and the parts of handlers that all HTTP APIs share.
//! - `partial_restore`: reads one topic or queue of a restored directory, and imports its messages.
//! - `broker`: one instance of each feature, as the state of the handlers.
//! - `peer_ops`: the dispatch table for the requests of other brokers.
//! - `cluster`: membership, reconciliation, replica placement and recovery.
//! - `backup`: online backup, and its file format.
//! - `backlog`: the backlog gauges.
//! - `maintenance`: the leader tasks of queues and partitions.
//! - `moves`: dead letters, forwards and redrives, and their contract.
//! - `webhooks`: push delivery of subscriptions.
//! - `transactions`: the coordinators of Kafka's transactions.
//! - `consumer_groups`: the coordinators of Kafka's consumer groups.
//! - `coordinator`: runs a Kafka coordinator on the partitions of a hidden topic.
//! - `streams`: Durable Streams.
//! - `live`: live subjects, whose messages are not stored.
//! - `exchanges`: exchanges and bindings, and the publish path through them.
//! - `sessions`: connections that declare queues and own the exclusive ones.
//! - `request_reply`: request-reply over queues.
//! - `direct_replies`: replies that go to the requester's connection without being stored.
//! - `subscriptions`: pull, settle and seek.
//! - `consumers`: consumers with identity, which receive messages as they arrive.
//! - `queues`: send, receive, settle, peek and purge.
//! - `topics`: publish, read and SSE fan-out.
//! - `storage_limits`: measures and enforces the storage limits of name prefixes.
//! - `catalog`: creates, changes and deletes topics, subscriptions and queues.
//! - `delivery`: long polls and settlement, shared by queues and subscriptions.
//! - `idempotency`: recognizes the retry of a request with an `Idempotency-Key`.
//! - `replicas`: the lifecycle of a local replica and its leader task.
//! - `route`: executes an operation on the local replica or on a peer.
//! - `node`: the local Raft groups, directory, clocks and task tracker.
//! - `directory`: an immutable view of the catalog, with a handle per group.
//! - `admission`: backpressure for large publishes and sends.
//! - `storage`: the state machines, and reads of messages from the WAL.
//! - `memory`: the budget for backlogs, and the window that paces the copies of a fan-out.
//! - `trace`: messaging spans.
//! - `encoding`: incoming messages, CloudEvents, Kafka and AMQP messages, JSON payloads and timestamps.
//! - `retry`: the delays, the limit and the final error of every retry.
//! - `features`: the features that wait until every broker supports them.
//! - `error`: the shared error types and their problem codes.
//! - `config`: the settings.
//! - `losses`: the notices about messages that were lost without an error to their publisher.
//! - `metrics`: the messaging counters and histograms.
//! - `time`: cluster time.
//! - `cpu_bound`: runs a long computation without delaying other tasks.
//!
//! **Invariant:** a publish, send or ack succeeds only after a majority has it on disk.
//! **Invariant:** a [move](moves) removes a message only after its destinations have stored it.
//! **Invariant:** a delivery needs no write of its own; see the delivery rules in `messaging`.
//! **Invariant:** if a consumer disconnects before its response, its messages go to the next
//! consumer.

mod admission;
mod backlog;
pub mod backup;
mod broker;
pub mod catalog;
pub mod cluster;
pub mod config;
mod consumer_groups;
pub mod consumers;
mod coordinator;
mod cpu_bound;
pub mod delivery;
pub mod direct_replies;
pub mod directory;
pub mod encoding;
pub mod error;
pub mod exchanges;
pub mod features;
pub mod handlers;
pub mod idempotency;
pub mod live;
pub mod losses;
mod maintenance;
mod memory;
mod metrics;
pub mod moves;
pub mod node;
pub mod partial_restore;
mod peer_ops;
pub mod queues;
mod replicas;
pub mod request_reply;
pub mod retry;
mod route;
pub mod sessions;
mod start;
mod storage;
pub mod storage_limits;
pub mod streams;
pub mod subscriptions;
pub mod time;
pub mod topics;
pub mod trace;
pub mod transactions;
pub mod webhooks;

pub use broker::Broker;
pub use route::served_by;
pub use start::{Started, start, start_passive};
