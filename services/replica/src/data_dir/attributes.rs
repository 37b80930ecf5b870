//! The replica service's additions to the manifest, as typed accessors.
//!
//! The shared manifest keeps them as text in `Manifest::attributes`. Only this module knows their keys
//! and encodings, which are a stored format. An attribute that this release does not know stays as it
//! is, and one that it cannot decode counts as absent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::UNIX_EPOCH;

use erased::InsertEach as _;
use replication::members::MemberList;
use storage::data_dir::Manifest;

use super::{DataDir, DirectoryError};
use crate::config::{MEMBER_LIST_ATTRIBUTE, Replication};
use crate::features::MemberLevels;
use crate::membership::Addresses;

/// The name of the replication group.
const GROUP: &str = "group";
/// Present if the node is a non-member follower; names its source.
const FOLLOW: &str = "follow";
/// Peer URLs of the members, as a JSON object.
const PEER_URLS: &str = "peer_urls";
/// The member list before a change that the group has not confirmed yet, as a JSON array.
const PREVIOUS_MEMBERS: &str = "previous_members";
/// Creation time of `log/LOCK` when the log was last known to be complete. A copy of the directory
/// has a different one.
const LOG_CREATED: &str = "log_created";
/// The configured members when `--force-new-cluster` took effect, as a JSON array. A start without the
/// flag removes it.
const FORCED: &str = "forced";
/// Histories that `--force-new-cluster` has replaced with the current one, as a JSON array.
const REPLACES: &str = "replaces";
/// The member that reported that this directory's history has been replaced.
const FENCED_BY: &str = "fenced_by";
/// The member whose group has this node as a voter, although this directory has started another history.
const LISTED_BY: &str = "listed_by";
/// The last known feature level of the other members, as a JSON object.
const MEMBER_LEVELS: &str = "member_levels";
/// The [`Addresses`] of the members, as a JSON object.
const ADDRESSES: &str = "addresses";

/// Value of [`LOG_CREATED`] for a log that must catch up before it counts in an election.
const UNVERIFIED: &str = "unverified";

/// Returns the name of the replication group that `manifest` belongs to.
pub(crate) fn recorded_group(manifest: &Manifest) -> Option<&str> {
    manifest.attributes.get(GROUP).map(String::as_str)
}

impl DataDir {
    /// Records the group, the source of a follower, and the addresses of the members.
    pub(super) fn record_replication(&mut self, replication: &Replication) {
        // They default to the peer URLs of the previous start.
        self.record_addresses(&self.addresses());
        self.set(GROUP, replication.group.clone());
        if replication.follows() {
            self.set(FOLLOW, replication.follow.clone());
        } else {
            self.remove(FOLLOW);
        }
        let members = replication.members.iter();
        let urls: BTreeMap<_, _> =
            members.map(|member| (&member.name, &member.peer_url)).insert_each();
        self.set(PEER_URLS, serde_json::json!(urls).to_string());
    }

    /// Returns whether the node was a non-member follower at its last start.
    pub(super) fn was_follower(&self) -> bool {
        self.get(FOLLOW).is_some()
    }

    /// Returns the peer URL of each member at the last start.
    pub(super) fn recorded_peer_urls(&self) -> Option<BTreeMap<String, String>> {
        serde_json::from_str(self.get(PEER_URLS)?).ok()
    }

    /// Returns the newest committed list that the node has recorded. Its log may have a newer one.
    pub(crate) fn member_list(&self) -> Option<MemberList> {
        serde_json::from_str(self.get(MEMBER_LIST_ATTRIBUTE)?).ok()
    }

    pub(crate) fn record_member_list(&mut self, list: &MemberList) {
        self.set(MEMBER_LIST_ATTRIBUTE, serde_json::json!(list).to_string());
        self.confirm_members();
    }

    /// Makes `replication.members` apply again.
    pub(super) fn forget_members(&mut self) {
        self.remove(MEMBER_LIST_ATTRIBUTE);
        self.record_addresses(&Addresses::default());
        self.confirm_members();
    }

    /// Releases before 0.4.0 record only the configured addresses.
    pub(crate) fn addresses(&self) -> Addresses {
        let recorded = self.get(ADDRESSES).and_then(|json| serde_json::from_str(json).ok());
        recorded.unwrap_or_else(|| Addresses {
            announced: self.recorded_peer_urls().unwrap_or_default(),
            moves: BTreeMap::new(),
        })
    }

    pub(crate) fn record_addresses(&mut self, addresses: &Addresses) {
        self.set(ADDRESSES, serde_json::json!(addresses).to_string());
    }

    /// Returns `None` if only releases before 0.3.0 have used the directory, or none has.
    pub(super) fn member_levels(&self) -> Option<MemberLevels> {
        serde_json::from_str(self.get(MEMBER_LEVELS)?).ok()
    }

    pub(crate) fn record_member_levels(&mut self, levels: &MemberLevels) {
        self.set(MEMBER_LEVELS, serde_json::json!(levels).to_string());
    }

    /// Returns whether the log may lack writes that this member has acknowledged.
    pub(super) fn is_unverified(&self) -> bool {
        match self.get(LOG_CREATED) {
            None => false,
            Some(UNVERIFIED) => true,
            Some(recorded) => log_created(&self.path).is_some_and(|actual| actual != recorded),
        }
    }

    /// Records that the log may lack writes that this member acknowledged.
    pub(crate) fn mark_unverified(&mut self) {
        self.set(LOG_CREATED, UNVERIFIED.to_owned());
    }

    /// Records that the log has every write that this member acknowledged.
    pub(crate) fn mark_verified(&mut self) {
        match log_created(&self.path) {
            Some(created) => self.set(LOG_CREATED, created),
            None => self.remove(LOG_CREATED),
        }
    }

    /// Returns whether a membership change is waiting for the group's confirmation.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.get(PREVIOUS_MEMBERS).is_some()
    }

    /// Returns the members before the change that is waiting for the group's confirmation.
    pub(super) fn previous_members(&self) -> Option<BTreeSet<String>> {
        self.get_names(PREVIOUS_MEMBERS)
    }

    /// Records a change from the members `previous`, which the group must confirm.
    pub(super) fn start_member_change(&mut self, previous: &BTreeSet<String>) {
        self.set_names(PREVIOUS_MEMBERS, previous);
    }

    /// Records that no membership change needs a confirmation, which permits the next change.
    pub(crate) fn confirm_members(&mut self) {
        self.remove(PREVIOUS_MEMBERS);
    }

    /// Returns the members that were configured when `--force-new-cluster` took effect, if every start
    /// since then has had the flag.
    pub(super) fn members_when_forced(&self) -> Option<BTreeSet<String>> {
        self.get_names(FORCED)
    }

    /// Records that `--force-new-cluster` has taken effect, so that a restart does not apply it again.
    pub(super) fn mark_forced(&mut self, configured_members: &BTreeSet<String>) {
        self.set_names(FORCED, configured_members);
    }

    /// Lets the next `--force-new-cluster` take effect.
    pub(super) fn clear_forced(&mut self) {
        self.remove(FORCED);
    }

    /// Histories that `--force-new-cluster` has replaced with this directory's history.
    pub(crate) fn replaced_histories(&self) -> BTreeSet<String> {
        self.get_names(REPLACES).unwrap_or_default()
    }

    pub(crate) fn add_replaced(&mut self, histories: impl IntoIterator<Item = String>) {
        let mut all = self.replaced_histories();
        all.extend(histories);
        if !all.is_empty() {
            self.set_names(REPLACES, &all);
        }
    }

    /// Returns the member that has reported that this directory's history is replaced.
    pub(super) fn fenced_by(&self) -> Option<&str> {
        self.get(FENCED_BY)
    }

    /// Records that `member` has replaced this directory's history. Returns the reason to stop.
    pub(crate) fn fence(&mut self, member: &str) -> String {
        self.set(FENCED_BY, member.to_owned());
        self.fenced(member).to_string()
    }

    /// Records that the node belongs to the group of `member`. Returns the reason to stop.
    pub(crate) fn mark_listed_by(&mut self, member: String) -> String {
        self.set(LISTED_BY, member.clone());
        DirectoryError::LostMembers { dir: self.path.clone(), member }.to_string()
    }

    pub(super) fn listed_by(&self) -> Option<String> {
        self.get(LISTED_BY).map(str::to_owned)
    }

    pub(super) fn clear_fence(&mut self) {
        self.remove(FENCED_BY);
        self.remove(LISTED_BY);
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.manifest.attributes.get(key).map(String::as_str)
    }

    fn get_names(&self, key: &str) -> Option<BTreeSet<String>> {
        serde_json::from_str(self.get(key)?).ok()
    }

    fn set(&mut self, key: &str, value: String) {
        self.manifest.attributes.insert(key.to_owned(), value);
    }

    fn set_names(&mut self, key: &str, names: &BTreeSet<String>) {
        self.set(key, serde_json::json!(names).to_string());
    }

    fn remove(&mut self, key: &str) {
        self.manifest.attributes.remove(key);
    }
}

/// Creation time of the WAL's lock file, if the file system records one. No copy tool preserves it,
/// whereas inode numbers are reused and `chown` changes the status time.
fn log_created(dir: &Path) -> Option<String> {
    let created = dir.join("log/LOCK").metadata().and_then(|file| file.created()).ok()?;
    Some(created.duration_since(UNIX_EPOCH).ok()?.as_nanos().to_string())
}
