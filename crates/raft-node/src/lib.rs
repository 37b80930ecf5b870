//! Drives groups: owns the log, the apply loop and the snapshots.
//!
//! A service gives each of its replicated logs a [`StateMachine`] and gets a [`Group`] handle:
//!
//! 1. [`Group::propose`] hands in a command and answers with the machine's reply once the command
//!    is durable on a quorum and applied;
//! 2. [`Group::query`] reads the applied state: whatever was answered before is seen;
//! 3. [`Group::read`] reads entries back, for machines whose payloads stay in the log.
//!
//! [`Groups`] hosts all groups of a process on one write-ahead log: one fsync serves every group.
//! A group of one member and a group of five run the same code; [`consensus`] decides, the driver
//! carries out.
//!
//! ```text
//! propose ─▶ driver (consensus) ─▶ storage::Wal, transport ─▶ peers
//!               │ committed
//!               ▼
//! query ─▶ driver (read index) ─▶ apply ─▶ reply, answer
//! ```
//!
//! A command proposed on a follower travels to the leader, which only says where it stands in the
//! log; the follower's own machine gives the reply when it applies it.
//!
//! A member that lags, is added or comes back gets the leader's snapshot, and with it the entries
//! that the machine still reads from the log ([`StateMachine::retained`]): its own where it has
//! them, else another member's. Only then does it count.
//!
//! Groups that a catalog places ([`Beginning::Founders`]) need not meet: their nodes know each other
//! by [`Groups::know`]. A node that leaves one ([`Groups::leave`]) may come back to it.
//!
//! A node comes to the cluster that its settings ([`Cluster`]) name through its [`Entrance`]. Who
//! belongs to a group changes while it runs: see [`Members`]. A new node gets its id before it has a
//! log, one that was removed is told.
//!
//! [`DataDir`] checks that the data directory is complete, current and this node's own.
//!
//! What is damaged on the disk of a node is not served there. The group that all nodes have is rebuilt
//! from the others when the node starts ([`Entrance::start`]); of another one its service is told.
//!
//! **Invariant:** a command is applied only after it is durable on a majority and here, in index
//! order, exactly once per life of the process; after a restart the machine is rebuilt from its
//! snapshot and the log.
//! **Invariant:** entries are applied by the apply task alone; others visit a machine between them.
//! **Invariant:** the driver waits for nothing but its next input: neither disk nor network nor
//! machines hold heartbeats up.

mod config;
mod error;
mod groups;
mod metrics;
mod panic_guard;
mod state_machine;

mod data_dir;
mod membership;
mod startup;

mod driver;

mod apply;

mod from_backup;

mod identity;
mod inbox;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
mod snapshots;
mod transport;

pub use config::cluster::{Cluster, InitialState};
pub use config::versions::Commands;
pub use config::{Adopt, Config};
pub use data_dir::{ClusterIdSource, DataDir, DataDirGuard, DirectoryError, Owner};
pub use error::{
    ControlError, Failure, OpenError, ProposeError, QueryError, RemoveError, StartError,
};
pub use from_backup::import::Importer;
pub use from_backup::timed_id::{assign_timed_id, time_of_id};
pub use from_backup::{PrepareSnapshot, Seed, SeedError, plant, seed};
pub use groups::bootstrap::FoundingError;
pub use groups::group::{Applied, Group, Leadership, ReadBack};
pub use groups::initial_membership::Beginning;
pub use groups::{Groups, Host};
pub use membership::info::MemberInfo;
pub use membership::{
    Changed, MemberEntry, MemberError, MemberList, MemberRequest, Members, Removed,
};
pub use startup::force::{Fenced, ForceError, ForceRequest, PendingRecovery};
pub use startup::join::{JoinError, Joining, join};
pub use startup::{Entrance, EntranceError};
pub use state_machine::snapshot_data::SnapshotData;
pub use state_machine::{Encode, RestoreError, StateMachine};
pub use storage::{Entry, ReadError, WriteError};
pub use transport::{BodyError, PeerBody, PeerService};
