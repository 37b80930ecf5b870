//! Permitted changes of `replication.members` between two starts, while the log has no member list.
//!
//! The list changes by one member at a time, as in Raft's single-server changes: every majority of
//! the old list then intersects every majority of the new one. The next change waits until the group
//! has committed an entry with the new list. A single node may grow to any size at once, because it
//! has every write and members with an empty log count toward no election majority.

use std::collections::BTreeSet;

use super::{Contents, DataDir, DirectoryError, list};
use crate::config::{Role, Settings};

/// Names of the configured members and of this node.
pub(super) fn configured(config: &Settings) -> BTreeSet<String> {
    let members = config.replication.members.iter().map(|member| member.name.clone());
    members.chain([config.base.node.clone()]).collect()
}

/// Checks the configured members against the recorded ones.
pub(super) fn check(data_dir: &DataDir, config: &Settings) -> Result<(), DirectoryError> {
    let dir = data_dir.path.clone();
    let recorded = &data_dir.manifest.members;
    let configured = configured(config);
    if config.replication.follows() || data_dir.member_list().is_some() {
        return Ok(());
    }
    if config.replication.members.is_empty() && recorded.len() > 1 {
        return Err(DirectoryError::NoMembers { dir, members: list(recorded) });
    }
    let was_follower = data_dir.was_follower();
    if configured == *recorded || (was_follower && configured.len() > 1) {
        return Ok(());
    }
    let is_single_step = configured.symmetric_difference(recorded).count() == 1;
    match data_dir.previous_members() {
        Some(previous) if previous == configured => Ok(()),
        Some(previous) => Err(DirectoryError::UnconfirmedChange {
            dir,
            previous: list(&previous),
            recorded: list(recorded),
        }),
        None if is_single_step || recorded.len() <= 1 => Ok(()),
        None => Err(DirectoryError::UnsafeChange {
            dir,
            recorded: list(recorded),
            configured: list(&configured),
        }),
    }
}

/// Notes a change that [`check`] has accepted in the manifest. Returns whether there is one.
pub(super) fn begin_change(
    data_dir: &mut DataDir,
    config: &Settings,
    contents: &Contents,
) -> Result<bool, DirectoryError> {
    let recorded = data_dir.manifest.members.clone();
    let configured = configured(config);
    let was_follower = data_dir.was_follower();
    if config.replication.follows() {
        data_dir.confirm_members();
        return Ok(!was_follower);
    }
    if data_dir.member_list().is_some() {
        if was_follower {
            data_dir.mark_unverified();
        }
        return Ok(was_follower);
    }
    if configured == recorded && !was_follower {
        return Ok(false);
    }
    // Otherwise both members of a pair could continue alone.
    if configured.len() == 1 && contents.last_role != Some(Role::Primary) {
        let dir = data_dir.path.clone();
        return Err(DirectoryError::NotLastPrimary { dir, members: list(&recorded) });
    }
    // Neither a follower nor a node that ran alone knows what the group has acknowledged.
    if was_follower || (recorded.len() == 1 && config.replication.elects()) {
        data_dir.mark_unverified();
    }
    if was_follower || data_dir.is_changing_members() || configured.len() == 1 {
        data_dir.confirm_members();
    } else {
        data_dir.start_member_change(&recorded);
    }
    tracing::info!(from = list(&recorded), to = list(&configured), "member list changed");
    Ok(true)
}

#[cfg(test)]
mod tests {
    use storage::data_dir::Manifest;

    use super::*;
    use crate::config::Member;
    use crate::features::ElementMarker;

    /// Checks node `a`. Each letter is a member.
    fn check_change(previous: Option<&str>, recorded: &str, configured: &str) -> String {
        let names = |letters: &str| letters.chars().map(String::from).collect::<BTreeSet<_>>();
        let manifest = Manifest::new("replica", "a");
        let marker = ElementMarker::new("data".into(), &manifest);
        let mut dir = DataDir { path: "data".into(), manifest, stored: None, marker };
        dir.manifest.members = names(recorded);
        if let Some(previous) = previous {
            dir.start_member_change(&names(previous));
        }
        let mut config = Settings::default();
        config.base.node = "a".to_owned();
        let member = |name| Member { name, url: String::new(), peer_url: String::new() };
        config.replication.members = names(configured).into_iter().map(member).collect();
        check(&dir, &config).map_or_else(|error| error.to_string(), |()| "accepted".to_owned())
    }

    #[test]
    fn member_list_changes_by_one_confirmed_step() {
        for (previous, recorded, configured, expected) in [
            (None, "a", "", "accepted"),
            (None, "a", "abc", "accepted"),
            (None, "abc", "abcd", "accepted"),
            (None, "abc", "ab", "accepted"),
            (None, "ab", "", "no replication.members"),
            (None, "abc", "a", "one member at a time"),
            (None, "abc", "abd", "one member at a time"),
            (None, "abc", "abcde", "one member at a time"),
            (Some("abc"), "ab", "abc", "accepted"),
            (Some("abc"), "ab", "a", "not confirmed"),
        ] {
            let outcome = check_change(previous, recorded, configured);
            assert!(outcome.contains(expected), "{recorded} to {configured}: {outcome}");
        }
    }
}
