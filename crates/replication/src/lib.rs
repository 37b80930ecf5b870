//! Primary-replica log shipping without I/O.
//!
//! One member of a replication group is the [`Primary`], and the others are [`Replica`]s. Both are
//! deterministic state machines that own no socket, file, clock or thread.
//!
//! # Example
//!
//! A primary with two replicas acknowledges a write at the `quorum` level:
//!
//! ```
//! use replication::ack::Confirmed;
//! use replication::{AckLevel, Effect, Epoch, Epochs, Head, Index, MemberId, Primary, Recovered, Ticket};
//!
//! let empty = Recovered {
//!     epoch: Epoch(0),
//!     head: Head::genesis("orders"),
//!     commit: Index::ZERO,
//!     epochs: Epochs::default(),
//!     is_filling: false,
//! };
//! let replicas = 2;
//! let nonce = 42;
//! let mut primary = Primary::start(replicas, empty, nonce);
//! let index = primary.append("an encoded command".into())?.index;
//! primary.wait(Ticket(1), index, AckLevel::Quorum);
//!
//! for effect in primary.take_effects() {
//!     // A real caller writes and fsyncs before it reports the token.
//!     if let Effect::KeepEpoch { token, .. } | Effect::Append { token, .. } = effect {
//!         primary.persisted(token);
//!     }
//! }
//! assert_eq!(primary.take_effects(), [], "the primary alone is not a quorum");
//!
//! // One replica connects and reports that the write is on its disk.
//! let session = primary.connected(MemberId(0));
//! let progress = Confirmed { received: index, durable: index };
//! assert!(primary.report(MemberId(0), session, progress, Index::ZERO));
//! let acked = Effect::Acked { ticket: Ticket(1), acked_by: 2 };
//! assert_eq!(primary.take_effects(), [Effect::Commit { through: index }, acked]);
//! # Ok::<(), replication::Refused>(())
//! ```
//!
//! # Modules
//!
//! | Module | Contents |
//! | --- | --- |
//! | `primary`, `replica`, `effect` | The two roles, and the I/O that they request |
//! | [`ack`], `leadership_check` | Acknowledgement levels; ReadIndex-style leadership confirmation |
//! | [`promotion`], `catch_up` | Primary election; catching up after data loss |
//! | `members` | The member list in the log |
//! | [`handshake`], [`wire`] | Finding the last common entry; the wire protocol |
//! | [`history`], `ids`, `counters` | The hash chain; epochs and positions; I/O tokens |
//! | [`command`], `record` | Entry payloads; stored values |
//! | [`consistency`] | Session tokens and bounded staleness |
//! | [`digest`], [`divergence`] | The incremental state digest; comparing digests between members |
//! | [`discarded`] | Writes dropped by a failover |
//! | [`slots`] | Sharding and slot migration |
//! | `mutants`, `compat` | Injected bugs for mutation testing; deprecated names |
//!
//! # The caller's contract
//!
//! 1. Feed inputs in any order: writes and progress reports to the primary, the primary's messages
//!    to the replica, and `persisted` to either once a log write is durable.
//! 2. After each input, take the [`Effect`]s and execute them in order.
//! 3. Stream entries to each replica directly from the log, at the replica's pace. The core sends
//!    no entries, so a slow replica costs the primary neither memory nor time.
//!
//! | Level | Acknowledged when | Lost only if |
//! | --- | --- | --- |
//! | `async` | durable on the primary | the primary's disk is lost, or another node takes over |
//! | `semi` | also received by one replica | two nodes fail |
//! | `quorum` | durable on a majority, including the primary | a majority of the disks is lost |
//! | `all` | durable on every member | every disk is lost |
//!
//! A write that cannot reach its level is never acknowledged: the caller reports it as
//! indeterminate. In a group of one, every level means the primary's disk.
//!
//! A single node starts its epoch with [`Primary::start`]. In a group, every node starts as a
//! [`Replica`], and needs the promises of a majority ([`promotion`]) to become the primary: with
//! [`Replica::appoint`] if the operator has chosen it, or with [`Replica::promote`] after an
//! election. [`Replica::from_primary`] ends the role.
//!
//! **Invariant:** time and randomness are inputs.
//!
//! **Invariant:** an epoch and an index identify one entry forever. A primary starts every run in
//! a new epoch, so it never reuses the position of an entry that it sent but did not persist.
//!
//! **Invariant:** a replica never drops an entry that it knows to be committed. It halts with a
//! [`Fault`] instead.
//!
//! **Invariant:** the commit index never decreases, and its quorum includes the primary's disk.
//!
//! **Invariant:** a member that has promised an epoch acknowledges nothing from an older one.
//! After a disk loss, the caller ensures this with [`promotion::recover_epoch`].
//!
//! The design is described in `docs/design/`: `replica-log.md` (why only committed entries reach the
//! engine, the hash and its uses, and slot moves) and `promotion.md` (how a primary is elected).

mod ids;
mod record;

#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;

pub mod history;

pub mod command;
pub mod digest;
pub mod divergence;
pub mod growth;

pub mod ack;
pub mod consistency;

pub mod handshake;

mod catch_up;
mod counters;
mod effect;
mod leadership_check;
mod primary;
mod replica;

pub mod discarded;
#[doc(hidden)]
pub mod members;
pub mod promotion;

pub mod slots;

pub mod wire;

mod compat;

pub use ack::{AckLevel, Ticket};
#[allow(deprecated, reason = "keeps the old path")]
pub use compat::comparison;
pub use effect::{Effect, Fault, IoToken};
pub use history::{Entry, Epochs, Hash, Head};
pub use ids::{Epoch, Index, MemberId, Position};
pub use primary::{Primary, Progress, Recovered, Refused};
pub use replica::Replica;
