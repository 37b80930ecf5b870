//! The member lists that other groups have reported, which replace those of `replication.groups`.
//!
//! The file `group-members.json` keeps them across restarts, because a group may have none of its
//! configured members left.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::blocking;
use crate::config::Member;
use crate::forward::NodeList;

const FILE_NAME: &str = "group-members.json";
const FILE_VERSION: u32 = 1;
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The voting members of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberList {
    /// It starts again at 0 after a restore or `--force-new-cluster`.
    pub(crate) version: u64,
    pub(crate) members: Vec<Member>,
}

/// The members that a node reports together with its slot table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) own: MemberList,
    /// `own` is that of the node's settings. Other groups may be configured with other addresses for it.
    pub(crate) is_configured: bool,
    /// The lists of other groups, for a node of the same group that has missed their changes.
    pub(crate) others: BTreeMap<String, MemberList>,
}

#[derive(Serialize, Deserialize)]
struct ListFile {
    version: u32,
    groups: BTreeMap<String, MemberList>,
}

/// The reported lists, by group. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct MemberLists(watch::Sender<BTreeMap<String, MemberList>>);

impl MemberLists {
    /// Reads the stored lists. Without a usable file, there are none.
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE_NAME);
        let Ok(content) = fs::read(&path) else { return Self::default() };
        match serde_json::from_slice::<ListFile>(&content) {
            Ok(file) if file.version == FILE_VERSION => Self(watch::Sender::new(file.groups)),
            Ok(_) | Err(_) => {
                tracing::warn!(?path, "cannot read the stored members; using replication.groups");
                Self::default()
            }
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<String, MemberList> {
        self.0.borrow().clone()
    }

    /// Takes the list of a group's primary, whatever its version.
    pub(super) fn accept_from_primary(&self, group: &str, report: &MemberReport) {
        self.replace_if(group, &report.own, |known| known.is_some() || !report.is_configured);
    }

    /// Takes a list from a node that may lag.
    pub(super) fn accept_if_newer(&self, group: &str, list: &MemberList) {
        self.replace_if(group, list, |known| list.version > known.map_or(0, |known| known.version));
    }

    fn replace_if(
        &self,
        group: &str,
        list: &MemberList,
        supersedes: impl FnOnce(Option<&MemberList>) -> bool,
    ) {
        self.0.send_if_modified(|lists| {
            let known = lists.get(group);
            let is_replaced = known != Some(list) && supersedes(known);
            if is_replaced {
                lists.insert(group.to_owned(), list.clone());
            }
            is_replaced
        });
    }

    /// Returns the task that saves each later change.
    pub(crate) fn record(&self, data_dir: PathBuf) -> impl Future<Output = ()> + use<> {
        let mut lists = self.0.subscribe();
        async move {
            while lists.changed().await.is_ok() {
                let groups = lists.borrow_and_update().clone();
                let dir = data_dir.clone();
                let saved = blocking::run("save_group_members", move || save(&dir, groups)).await;
                if let Err(error) = saved {
                    tracing::warn!(%error, "cannot store the members of the other groups; retrying");
                    tokio::time::sleep(SAVE_RETRY_DELAY).await;
                    lists.mark_changed();
                }
            }
        }
    }
}

fn save(data_dir: &Path, groups: BTreeMap<String, MemberList>) -> io::Result<()> {
    let path = data_dir.join(FILE_NAME);
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(&ListFile { version: FILE_VERSION, groups })?)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(data_dir)?.sync_all()
}

/// The nodes of another group.
pub(super) struct OtherGroup {
    pub(super) configured: crate::config::Group,
    pub(super) lists: MemberLists,
}

impl OtherGroup {
    fn with_members<T>(&self, read: impl FnOnce(&[Member]) -> T) -> T {
        let lists = self.lists.0.borrow();
        match lists.get(&self.configured.name) {
            Some(list) => read(&list.members),
            None => read(&self.configured.members),
        }
    }
}

impl NodeList for OtherGroup {
    fn voters(&self) -> Vec<Member> {
        self.with_members(<[Member]>::to_vec)
    }

    fn client_url(&self, name: &str) -> Option<String> {
        self.with_members(|members| {
            members.iter().find(|member| member.name == name).map(|member| member.url.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(version: u64, name: &str) -> MemberList {
        let url = format!("http://{name}:6300");
        let peer_url = format!("http://{name}:6301");
        MemberList { version, members: vec![Member { name: name.to_owned(), url, peer_url }] }
    }

    #[test]
    fn file_of_version_1_is_read_and_written() {
        let fixture = include_str!("../../tests/fixtures/group-members-1.json");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        fs::write(&path, fixture).unwrap();
        let lists = MemberLists::load(dir.path()).all();
        assert_eq!(lists["b"], list(3, "b2"));
        save(dir.path(), lists).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), fixture.trim_end());
        fs::write(&path, "{").unwrap();
        assert!(MemberLists::load(dir.path()).all().is_empty());
    }

    #[test]
    fn configured_list_applies_until_change_and_only_primary_lowers_version() {
        let lists = MemberLists::default();
        let configured =
            MemberReport { own: list(0, "b1"), is_configured: true, others: BTreeMap::new() };
        lists.accept_from_primary("b", &configured);
        lists.accept_if_newer("b", &configured.own);
        assert!(lists.all().is_empty());
        lists.accept_if_newer("b", &list(3, "b3"));
        lists.accept_if_newer("b", &list(2, "b2"));
        assert_eq!(lists.all()["b"], list(3, "b3"));
        lists.accept_from_primary("b", &configured);
        assert_eq!(lists.all()["b"], configured.own);
    }
}
