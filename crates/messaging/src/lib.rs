//! Topics, subscriptions, queues and streams as deterministic replicated state machines.
//!
//! Each state machine applies the entries of one Raft group's log, in order. The same entries
//! always produce the same state and replies: the crate has no clock, randomness or I/O, and time
//! arrives with the commands. Between entries, the group's leader also delivers messages to
//! consumers. The state that it needs for that is local and is not replicated.
//!
//! # Example
//!
//! ```
//! use consensus::Index;
//! use messaging::config::QueueConfig;
//! use messaging::frame::{self, Envelope, Records};
//! use messaging::ids::Epoch;
//! use messaging::queue::{Outgoing, Queue, QueueCommand, SettleReason};
//!
//! let now = 1_000;
//! let no_records = Records::default();
//! let mut queue = Queue::new();
//! let configure = QueueCommand::Configure { version: 1, config: QueueConfig::default() };
//! queue.apply(Index(1), &frame::encode(now, &configure, &no_records));
//!
//! // Every replica applies the send. The body stays in the log entry.
//! let mut records = Records::default();
//! records.push(&Envelope::default(), b"hello");
//! let messages = vec![Outgoing { size: records.sizes[0], ..Outgoing::default() }];
//! let send = QueueCommand::Send { idempotency_key: None, messages };
//! let entry = frame::encode(now, &send, &records);
//! queue.apply(Index(2), &entry);
//!
//! // Only the leader delivers, and it writes no log entry to do so.
//! queue.lead(Epoch(1));
//! let receipt = queue.receive(now, 1, None)?.receipts.remove(0);
//! let record = frame::record(&entry, receipt.stored.at as usize, receipt.stored.size);
//! assert_eq!(record.unwrap().body, "hello");
//!
//! // The ack is a log entry again.
//! let items = vec![(receipt.taken.id, receipt.taken.delivery)];
//! let ack = QueueCommand::Settle { why: SettleReason::Acked, items };
//! queue.apply(Index(3), &frame::encode(now, &ack, &no_records));
//! assert!(queue.is_empty());
//! # Ok::<(), messaging::dispatch::NotLeading>(())
//! ```
//!
//! # Modules
//!
//! State machines:
//!
//! - [`catalog`]: cluster metadata (brokers, topics, queues, replica assignments); one per cluster.
//! - [`partition`]: the offsets, retention and subscriptions of one topic partition.
//! - [`queue`]: the messages, priorities and deduplication window of one queue.
//! - [`stream`]: Durable Streams, sharded by path over a fixed number of groups.
//!
//! Mechanisms:
//!
//! - [`routing`]: exchanges and bindings, which are part of the catalog.
//! - [`placement`]: replica reassignment and leader balancing.
//! - [`subscription`]: a subscription's position and acks in one partition.
//! - [`dispatch`]: leases, redelivery, priorities and FIFO message groups.
//! - [`consumers`]: the registered consumers of a queue, with their credit and rotation.
//! - `offset_index`: maps the offsets of a partition to log entries.
//! - `redrive_task`: the replicated record of a dead-letter redrive.
//! - [`relocation`]: appends the live messages of sparse log entries again.
//! - [`cleaner`]: removes the superseded records from the spans of a compacted partition.
//! - `sparse`: the relocation entry, and the accounting of dead bytes.
//! - [`dedup`]: time-limited deduplication windows.
//! - `source_window`: the messages that other groups have moved into a queue or partition.
//! - [`request_results`]: the stored results of commands that must be applied at most once.
//! - [`filter`]: subscription filters on message attributes.
//! - [`subject`]: wildcard patterns over topic names.
//! - [`live`]: live subjects, and the index of their subscriptions.
//!
//! Formats and value types:
//!
//! - [`frame`]: the encoding of log entries.
//! - `entry_tag`: the framing of commands that were added to a released state machine.
//! - [`extension`]: the commands of entry version 7.
//! - [`skip`]: the command that skips ids after a restore.
//! - `suspension`: the command that suspends retention and webhooks.
//! - [`snapshot`]: snapshot versions.
//! - [`export`]: the state of a group in a backup.
//! - [`salvage`]: the state of a group whose log is damaged.
//! - [`ack`]: ack ids (receipt handles).
//! - `changed`: the effect of a catalog command.
//! - [`config`]: topic, subscription and queue settings.
//! - [`ids`]: names, offsets and ids.
//! - [`bits`], [`ranges`]: integer sets, as a bitset and as ranges.
//! - `mutants`: injected bugs for mutation testing.
//!
//! # Guarantees
//!
//! | Event | Guarantee | Mechanism |
//! | --- | --- | --- |
//! | A publish or send succeeds | it survives any crash | `apply` replies after the entry is durable |
//! | A message is delivered | at least once, until it is acked, expires or runs out of deliveries | only a log entry removes it |
//! | An ack succeeds | the message is not redelivered | `apply` produces the reply |
//! | An ack is late | it is reported, never accepted | see below |
//! | Messages share a key or group | each is delivered after its predecessor is settled, or in the same batch | [`dispatch`] |
//! | A topic is compacted | the latest message of each key is kept, and every reader reaches it | [`cleaner`], [`partition::keyed`] |
//! | A queue is full | the whole send is rejected, unless the queue is configured to drop the oldest | checked in `apply` |
//! | A message is removed unsettled | its queue or subscription counts it | replicated counters |
//! | A message is dead-lettered | it is always in at least one of the two places | stored in the target, deduplicated by source, before it is removed |
//!
//! # Deliveries and failover
//!
//! A delivery costs no write. The leader keeps leases in memory and replicates them in batches
//! ([`dispatch::Progress`]) that no consumer waits for. A message that is settled before the next
//! batch is never reported. After a leader fails or restarts:
//!
//! * A reported lease lasts until its deadline, and its consumer can still ack.
//! * Messages delivered since the last batch (about 50 ms at most) are redelivered immediately.
//!   Their delivery count can miss those deliveries, but never falls below the reported count.
//! * A leader change is not a failed delivery: `max_deliveries` counts only nacks and ack timeouts.
//!   The timeout of a lease from a previous leader does not count either, because the consumer may
//!   have released the message to that leader.
//! * An ack for a previous leader's delivery is accepted only if that delivery was reported and is
//!   the message's latest. [`ack::AckId`] contains the leader's [`ids::Epoch`], so it cannot match
//!   a newer delivery with the same number.
//! * A message group stays in order: a later message is never reported before an earlier one, so
//!   the next leader starts at the first unsettled message and waits while it is leased.
//!
//! **Invariant:** `apply` depends only on the preceding entries, never on leases.
//!
//! **Invariant:** payloads are opaque. A state machine stores a body's location and never decodes
//! or copies the body.
//!
//! **Invariant:** memory is bounded per message and per group, and every limit is a named constant.

pub mod ids;

pub mod config;
pub mod filter;
pub mod frame;

pub mod capture;
pub mod catalog;
pub mod placement;

pub mod live;
pub mod partition;
pub mod queue;
pub mod routing;
pub mod stream;
pub mod subject;
pub mod subscription;

pub mod ack;
pub mod consumers;
pub mod dispatch;

pub mod bits;
mod changed;
pub mod cleaner;
mod compat;
pub mod dedup;
mod deleted_names;
mod entry_tag;
pub mod export;
pub mod extension;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
mod offset_index;
pub mod ranges;
mod redrive_task;
pub mod relocation;
pub mod request_results;
pub mod salvage;
pub mod skip;
pub mod snapshot;
mod source_window;
mod sparse;
#[doc(hidden)]
pub mod suspension;
