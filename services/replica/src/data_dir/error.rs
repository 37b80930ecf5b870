//! Reasons why a replica node does not start on its data directory.

use std::path::PathBuf;

use storage::data_dir::DataDirError;

/// The data directory contradicts the configuration, or is incomplete. Each message has the remedy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryError {
    #[error(transparent)]
    Manifest(#[from] DataDirError),
    #[error(
        "data directory {} contains `wal`, so it belongs to a coordinator or a broker; set \
         data_dir to this node's own directory",
        dir.display()
    )]
    OtherService { dir: PathBuf },
    #[error(
        "data directory {} belongs to replication group `{recorded}`, but replication.group is \
         `{configured}`; start the node with its own configuration (--config), or set data_dir to \
         a new directory",
        dir.display()
    )]
    OtherGroup { dir: PathBuf, recorded: String, configured: String },
    #[error(
        "data directory {} was not written by replication group `{configured}`; start the node \
         with its own configuration (--config), or set data_dir to a new directory",
        dir.display()
    )]
    UnknownGroup { dir: PathBuf, configured: String },
    #[error(
        "data directory {} belongs to a node of a group with the members {members}, but no \
         replication.members are configured; start the node with its configuration file \
         (--config). If the other members are permanently lost, add --force-new-cluster",
        dir.display()
    )]
    NoMembers { dir: PathBuf, members: String },
    #[error(
        "data directory {} was last used by a replica in a group, but no replication.members are \
         configured; start the node with its configuration file (--config). If the other members \
         are permanently lost, add --force-new-cluster",
        dir.display()
    )]
    FormerReplica { dir: PathBuf },
    #[error(
        "data directory {} holds only some hash slots of a sharded store, but no \
         replication.groups are configured; start the node with its configuration file (--config)",
        dir.display()
    )]
    Sharded { dir: PathBuf },
    #[error(
        "data directory {} records the members {recorded}, but replication.members lists \
         {configured}. Such a change could lose acknowledged writes: restore the recorded list, \
         then add or remove one member at a time. If a majority is permanently lost, start one \
         survivor with --force-new-cluster",
        dir.display()
    )]
    UnsafeChange { dir: PathBuf, recorded: String, configured: String },
    #[error(
        "data directory {} records a change of the members from {previous} to {recorded} that \
         the group has not confirmed yet. Start the node with one of these two lists, and wait for \
         the log message `membership change confirmed` before the next change",
        dir.display()
    )]
    UnconfirmedChange { dir: PathBuf, previous: String, recorded: String },
    #[error(
        "data directory {} belongs to a node that was not the primary of {members}, so it cannot \
         become the only member. Restore the member list and make this node the primary first. If \
         the other members are permanently lost, add --force-new-cluster",
        dir.display()
    )]
    NotLastPrimary { dir: PathBuf, members: String },
    #[error(
        "data directory {} is inconsistent: manifest.json records cluster {recorded}, but `log` \
         and `state` hold {found}. Put the original files back. If they are lost, move the \
         directory aside and resync the node from its group, or restore a backup into a new \
         directory",
        dir.display()
    )]
    OtherHistory { dir: PathBuf, recorded: String, found: String },
    #[error(
        "this node is fenced: member `{member}` belongs to a group that replaced this node's group \
         with --force-new-cluster. Move data directory {} aside, because it may hold writes that \
         the new group lacks, and add this node to the new group with a new directory",
        dir.display()
    )]
    Fenced { dir: PathBuf, member: String },
    #[error(
        "this node started alone and without data, but `{member}` lists it as a member of an \
         existing group. Move data directory {} aside, and start the node with the group's \
         replication.members and with replication.role = \"replica\"",
        dir.display()
    )]
    LostMembers { dir: PathBuf, member: String },
    #[error(
        "--force-new-cluster rejected: {members} responded, so a majority of the group is still \
         available. Start this node without the flag. To continue with this node alone, stop the \
         other members permanently first"
    )]
    MajorityAvailable { members: String },
    #[error(
        "--force-new-cluster rejected: data directory {} holds no data to continue from; set \
         data_dir to the survivor's directory, or start without the flag",
        dir.display()
    )]
    NothingToForce { dir: PathBuf },
}

impl From<DirectoryError> for chassis::StartError {
    fn from(error: DirectoryError) -> Self {
        Self::from_error(error)
    }
}
