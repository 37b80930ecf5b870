//! The hosts whose certificates the peer listener accepts.

use std::sync::{Arc, OnceLock};

use chassis::Context;

use crate::config::Settings;
use crate::groups::Groups;
use crate::membership::Membership;

/// Admits the configured nodes and, once the log is open, the current members of all groups.
pub(crate) struct PeerHosts(Arc<OnceLock<CurrentMembers>>);

struct CurrentMembers {
    membership: Membership,
    groups: Option<Groups>,
}

impl PeerHosts {
    /// Installs the check. A configured node stays admitted after its removal, so that it can learn
    /// of it.
    pub(crate) fn install(context: &Context<Settings>) -> Self {
        let replication = &context.config.replication;
        let of_groups = replication.groups.iter().flat_map(|group| &group.members);
        let configured = replication.members.iter().chain(of_groups);
        let configured: Vec<_> = configured.map(|member| member.peer_url.clone()).collect();
        let current = Arc::new(OnceLock::new());
        let hosts = Self(Arc::clone(&current));
        context.members.set(move |matches| {
            let urls = current.get().map(CurrentMembers::peer_urls).unwrap_or_default();
            let urls = configured.iter().chain(&urls);
            let mut parsed = urls.filter_map(|url| url.parse::<http::Uri>().ok());
            parsed.any(|url| url.host().is_some_and(matches))
        });
        hosts
    }

    pub(crate) fn follow(self, membership: Membership, groups: Option<Groups>) {
        self.0.get_or_init(|| CurrentMembers { membership, groups });
    }
}

impl CurrentMembers {
    fn peer_urls(&self) -> Vec<String> {
        let roster = self.membership.roster();
        let own_group = roster.members().iter().chain(roster.contacts());
        let mut urls: Vec<_> = own_group.map(|member| member.peer_url.clone()).collect();
        for group in self.groups.iter().flat_map(Groups::all) {
            urls.extend(group.members().into_iter().map(|member| member.peer_url));
        }
        urls
    }
}
