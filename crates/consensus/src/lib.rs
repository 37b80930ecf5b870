//! Raft without I/O, for one group ([`Raft`]) or all groups of a process ([`Multi`]).
//!
//! A *group* is one replicated log with its state machine. Section numbers (§) refer to the
//! extended Raft paper (Ongaro and Ousterhout, 2014), and "dissertation" to Ongaro's.
//!
//! # Example
//!
//! A group with one voter elects itself and commits a command:
//!
//! ```
//! use bytes::Bytes;
//! use consensus::{Config, Effect, Index, Membership, NodeId, Raft, Restored};
//!
//! /// Executes effects until there are none left, and returns the last index to apply.
//! fn drive(raft: &mut Raft) -> Option<Index> {
//!     let mut committed = None;
//!     loop {
//!         let mut effects = Vec::new();
//!         raft.flush(&mut effects);
//!         if effects.is_empty() {
//!             return committed;
//!         }
//!         for effect in effects {
//!             match effect {
//!                 // A real host writes and fsyncs before it reports the ticket.
//!                 Effect::Persist(write) => raft.handle_persisted(write.ticket),
//!                 Effect::Commit { through } => committed = Some(through),
//!                 _ => {} // With peers, it also delivers every `Effect::Send`.
//!             }
//!         }
//!     }
//! }
//!
//! let node = NodeId(1);
//! let state = Restored::bootstrapped(Membership::of([(node, Bytes::new())]));
//! let now_ms = 0;
//! let seed = 42;
//! let mut raft = Raft::new(Config::new(node), state, now_ms, seed);
//! raft.tick(now_ms);
//! drive(&mut raft);
//! assert!(raft.is_leader());
//!
//! let proposed = raft.propose(vec![Bytes::from("x = 1")])?;
//! assert_eq!(drive(&mut raft), Some(proposed.first));
//! # Ok::<(), consensus::ProposeRefused>(())
//! ```
//!
//! # Modules
//!
//! | Module | Contents |
//! | --- | --- |
//! | `multi` | Multi-Raft: timers and a shared failure detector for many groups |
//! | `raft` | The protocol: elections, replication, ReadIndex, snapshots, membership changes |
//! | `log`, `progress` | The in-memory view of the log; the leader's per-follower flow control |
//! | `effect`, `message` | I/O requested from the host; messages between members |
//! | `membership`, `quorum` | Voters, learners and joint consensus; majority arithmetic |
//! | `entry`, `ids`, `node_set` | Log entries; identifiers and the hard state; compact node sets |
//! | `mutants`, `compat` | Injected bugs for mutation testing; deprecated names |
//!
//! # The host's contract
//!
//! 1. Feed inputs: [`Raft::tick`], [`Raft::receive`], [`Raft::propose`], [`Raft::change`],
//!    [`Raft::read`], [`Raft::transfer`], and the `handle_*` methods for completed I/O.
//! 2. Call [`Raft::flush`] after one or more inputs to collect the resulting [`Effect`]s.
//! 3. Execute the effects in order. Writes are asynchronous: keep feeding inputs, and call
//!    [`Raft::handle_persisted`] once a write is durable.
//!
//! Pre-vote and check-quorum are always on. The leader replicates in parallel with its own disk
//! write, and counts itself towards the quorum only once that write is durable. The core delays
//! votes and acknowledgements until the state behind them is durable, so the host cannot send
//! them too early.
//!
//! Idle groups are quiescent: a follower has no timer while its leader's node is alive, and a
//! leader sends nothing once its followers have caught up. [`Multi`] detects failures per pair
//! of nodes. Safety never depends on that detection.
//!
//! A [`NodeId`] identifies one incarnation of a data directory, and is generated randomly when
//! the directory is created. A node that lost its disk rejoins as a learner with a new ID, so
//! messages to or from its previous incarnation do not affect it.
//!
//! **Invariant:** this crate reads no clock, has no source of randomness and does no I/O. Time
//! and seeds are inputs, and the same inputs produce the same effects.
//!
//! **Invariant:** a term has at most one leader, and a committed entry never changes. The commit
//! index, the term and a follower's acknowledged index never decrease.
//!
//! **Not implemented:** proposal forwarding (a rejection names the leader), lease reads, witnesses.

mod ids;
mod node_set;

mod entry;
mod membership;
mod message;
mod quorum;

mod effect;

mod log;
mod progress;
mod raft;
mod send_budget;

mod multi;

mod compat;

#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;

pub use effect::{Effect, Persist, ReadId, Ticket};
pub use entry::{Entry, EntryKind};
pub use ids::{GroupId, HardState, Index, NodeId, Term};
pub use log::TermRun;
pub use membership::{Change, ChangeError, Membership};
pub use message::{
    Append, AppendOutcome, AppendReply, Confirm, Message, ReadIndex, ReadIndexReply, SnapshotMeta,
    SnapshotOffer, StepDown, TimeoutNow, Vote, VoteReply,
};
pub use multi::{GroupEffect, Heartbeat, Multi, MultiConfig, Output, PeerState};
pub use node_set::{NodeMap, NodeSet};
pub use quorum::{VoteResult, majority, reached_by_majority, tally};
pub use raft::{
    ChangeRefused, Config, PeerStatus, ProposeRefused, Proposed, Raft, Restored, RoleName, Status,
    TransferRefused,
};
