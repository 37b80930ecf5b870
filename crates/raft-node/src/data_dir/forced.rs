//! The records of a directory whose node continues alone after `--force-new-cluster`.

use consensus::Membership;

use super::{DataDirGuard, DirectoryError};
use crate::groups::Groups;
use crate::identity;

impl DataDirGuard {
    pub(crate) fn groups(&self) -> &Groups {
        &self.shared.groups
    }

    /// Makes `membership` the recorded one and gives the cluster a new identity, so that the former
    /// members count as another cluster. The configuration may continue to list them.
    ///
    /// A rollback or a loss of writes is void, because this directory defines the new history.
    pub(crate) async fn begin_new_history(
        &self,
        membership: &Membership,
    ) -> Result<(), DirectoryError> {
        self.clear_damage().await?;
        let configured = self.shared.dir.configured_peers();
        self.update(|state| {
            state.record.set_members(membership);
            state.record.known_names.extend(configured);
            state.record.is_rolled_back = false;
            state.record.contested_by = None;
        });
        self.set_cluster_id(&identity::random_node_id().0.to_string());
        self.store_record().await
    }
}
