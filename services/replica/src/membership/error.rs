//! Reasons why a member is not added or removed.

/// Only [`Self::Indeterminate`] may have changed the list.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberError {
    #[error("this node is not the primary; retry shortly")]
    NotPrimary,
    #[error("{0}")]
    Invalid(String),
    #[error("`{0}` is not a member of this replication group; see `quartet replica member list`")]
    Unknown(String),
    #[error("cannot remove `{0}`: it is the primary; make another member the primary first")]
    IsPrimary(String),
    #[error("{0}")]
    Conflict(String),
    #[error(
        "the group would have no majority after this change, because the primary has no connection \
         to {0}; start these members, or remove them first"
    )]
    NoQuorum(String),
    #[error(
        "a change of the members or of the primary is not committed yet; check the members with \
         GET /v1/replication and retry"
    )]
    Busy,
    #[error(
        "a quorum did not confirm the change in time, and it may still take effect; see `quartet \
         replica member list`"
    )]
    Indeterminate,
}
