//! Runs Raft groups: connects the I/O-free [`consensus`] core to the write-ahead log, the network and
//! a service's state machines.
//!
//! A service starts each group with a [`StateMachine`] and gets a [`Group`] handle:
//!
//! - [`Group::propose`] replicates a command and returns its reply once it is committed and applied.
//! - [`Group::query`] runs a linearizable read.
//! - [`Group::read`] reads entries, for state machines that leave their payloads in the log.
//!
//! [`Groups`] hosts all groups of a process on one WAL, so one fsync serves every group.
//! [`LocalMember`] runs the startup sequence, and [`Members`] changes the membership.
//!
//! ```text
//! propose ─▶ driver (consensus) ─▶ storage::Wal, transport ─▶ peers
//!               │ committed
//!               ▼
//! query ─▶ driver (ReadIndex) ─▶ apply ─▶ reply
//! ```
//!
//! # Modules
//!
//! Each module imports only those below it.
//!
//! - `compat`: deprecated names.
//! - `startup`: bootstrap, join, rebuild of a corrupt replica, and `--force-new-cluster`.
//! - `data_dir`: checks that the data directory is complete, current and this node's own.
//! - `groups`: the public handles; starts and removes groups.
//! - `driver`: the event loop that steps all Raft groups and executes their effects.
//! - `apply`: the task that applies committed entries and takes snapshots.
//! - `inbox`: the messages that the driver receives.
//! - `proposal_steps`: the timed events of a traced proposal.
//! - `from_backup`: initializes a data directory from a backup.
//! - `snapshots`: the snapshot file format, loading at startup, and backfill.
//! - `transport`: peer streams, snapshot transfer and peer requests.
//! - `config`: settings and command versions.
//! - `identity`: the node ID.
//! - `error`: one error type per operation.
//! - `membership`: membership requests and their validation.
//! - `state_machine`: the trait that services implement.
//! - `metrics`, `panic_guard`, `mutants`: Raft metrics, panic reporting, and injected bugs.
//!
//! # Contract
//!
//! Single-member and replicated groups run the same code. A follower forwards a proposal to the
//! leader, which returns only its log position; the follower's own state machine produces the reply.
//! The leader therefore rejects the proposals of a follower that may need a snapshot ([`Group::lag`]).
//!
//! A lagging, new or rejoining member receives the leader's snapshot, and backfills the entries that
//! the state machine still reads ([`StateMachine::retained`]). Only then does it count for a quorum.
//!
//! A corrupt replica is never served. [`Startup::start`] rebuilds the group that all nodes share from
//! the other members; for any other group, the error is returned to the service.
//!
//! **Invariant:** a command is applied only after it is durable on a majority and on this node, in
//! index order, and exactly once per process. A restart rebuilds the state from the snapshot and log.
//! **Invariant:** only the apply task applies entries. Other access happens between entries.
//! **Invariant:** the driver waits only for its next input, so neither the disk, the network nor a
//! state machine can delay heartbeats.

mod apply;
mod compat;
mod config;
mod data_dir;
mod driver;
mod error;
mod from_backup;
mod groups;
mod identity;
mod inbox;
mod membership;
mod metrics;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
mod panic_guard;
mod proposal_steps;
mod snapshots;
mod startup;
mod state_machine;
mod transport;

pub use config::cluster::{Cluster, InitialState};
pub use config::versions::Commands;
pub use config::{Adopt, Config};
pub use data_dir::offline::OfflineNode;
pub use data_dir::{ClusterIdSource, DataDir, DataDirGuard, DirectoryError, Owner};
pub use error::{
    ControlError, Failure, OpenError, ProposeError, QueryError, RemoveError, StartError,
};
/// This item is internal to Quartet.
#[doc(hidden)]
pub use from_backup::{CompleteShares, ShareCompletion};
pub use from_backup::{
    ImportError, Importer, PrepareSnapshot, StagedRestore, assign_timed_id, read_restored,
    restore_standalone, stage_restore, time_of_id,
};
pub use groups::{
    Applied, BootstrapError, Group, GroupCopy, Groups, Host, InitialMembership, Members, ReadBack,
    Removed, ReplicaMonitor, ReplicaState, StopBlocker,
};
pub use inbox::Leadership;
pub use membership::{Changed, MemberEntry, MemberError, MemberInfo, MemberList, MemberRequest};
pub use snapshots::log_pins::LogPin;
pub use startup::force::{Fenced, ForceError, ForceRequest, PendingRecovery};
pub use startup::join::{JoinConfig, JoinError, join};
pub use startup::{LocalMember, LocalMemberError, Startup, StartupError};
pub use state_machine::{Encode, RestoreError, SnapshotData, StateMachine};
pub use storage::{Entry, ReadError, WriteError};
pub use transport::{BodyError, PeerBody, PeerService};

#[allow(deprecated, reason = "the old names stay available")]
pub use compat::{
    Beginning, Entrance, EntranceError, FoundingError, Joining, Seed, SeedError, plant, seed,
};
