//! The reasons why the store rejects a Consul command. Clients match on some of Consul's texts.

use bytes::Bytes;

use crate::store::auth::Denied;
use crate::store::ids::Revision;
use crate::store::quota::NoSpace;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConsulError {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    /// The failed operations of a transaction, each with its index.
    #[error("the transaction was rolled back")]
    RolledBack(Vec<(usize, KvError)>),
    #[error("Session id '{0}' not found")]
    UnknownSession(String),
    #[error("Missing node registration")]
    UnknownNode,
    #[error("Unknown service ID {0:?}; register the service first")]
    UnknownService(String),
    #[error("Unknown check ID {0:?}; register the check first")]
    UnknownCheck(String),
    #[error("Missing check '{0}' registration")]
    MissingSessionCheck(String),
    #[error("Check '{0}' is in critical state")]
    CriticalSessionCheck(String),
    #[error("CheckID {0:?} does not have associated TTL")]
    NoTtl(String),
    #[error("instance {0:?} was registered through the native API; change it under /v1/services")]
    NativeInstance(String),
    #[error(
        "check ID {0:?} belongs to an instance on another host, and both would share its \
         heartbeats; use an ID that is unique in the cluster, or set consul.host_nodes"
    )]
    CheckOfOtherHost(String),
    #[error("a service or a node can have at most {0} checks; deregister unused ones")]
    TooManyChecks(usize),
    #[error("the transaction would return more than {0} keys; read them with ?recurse")]
    TooManyResults(usize),
}

/// The reason why one operation of a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KvError {
    #[error("Must provide key")]
    MissingKey,
    #[error("missing session")]
    MissingSession,
    #[error("invalid session {0:?}")]
    InvalidSession(String),
    #[error("failed to set key {}, index is stale", quote(.0))]
    StaleSet(Bytes),
    #[error("failed to delete key {}, index is stale", quote(.0))]
    StaleDelete(Bytes),
    #[error("failed to lock key {}, lock is already held", quote(.0))]
    LockHeld(Bytes),
    #[error("failed to lock key {} due to lock delay", quote(.0))]
    LockDelay(Bytes),
    #[error("failed to unlock key {}, lock isn't held, or is held by another session", quote(.0))]
    NotHolder(Bytes),
    #[error("key {} doesn't exist", quote(.0))]
    Absent(Bytes),
    #[error("key {} exists", quote(.0))]
    Exists(Bytes),
    #[error("failed to check {subject}, key {} doesn't exist", quote(.key))]
    AbsentInCheck { key: Bytes, subject: &'static str },
    #[error("failed index check for key {}, current modify index {found} != {expected}", quote(.key))]
    OtherIndex { key: Bytes, found: Revision, expected: Revision },
    #[error("failed session check for key {}, current session {found:?} != {expected:?}", quote(.key))]
    OtherSession { key: Bytes, found: String, expected: String },
}

fn quote(key: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(key))
}
