//! The bandwidth limit for replica copies: each broker's setting, or the catalog's override of it.

use std::sync::Arc;

use api::broker::CopyLimitResponse;
use chassis::Context;
use erased::boxed;
use messaging::catalog::Catalog;
use runtime::Spawn as _;

use super::ClusterAdmin;
use crate::config::Settings;
use crate::error::AdminError;
use crate::features::Feature;
use crate::node::Node;

impl ClusterAdmin {
    /// Returns the limit of this broker under `catalog`.
    pub fn copy_limit(&self, catalog: &Catalog) -> CopyLimitResponse {
        CopyLimitResponse::new(self.move_mib_per_second, catalog.copy_limit())
    }

    /// Sets the limit of all brokers, or returns them to their settings if it is `None`.
    #[boxed]
    pub async fn set_copy_limit(
        &self,
        mib_per_second: Option<u64>,
    ) -> Result<CopyLimitResponse, AdminError> {
        let node = &self.node;
        // A request that changes nothing also succeeds during a rolling upgrade.
        if node.current_catalog().await?.copy_limit() != mib_per_second {
            node.require(Feature::CopyLimit).await?;
            let payload = Catalog::copy_limit_payload(node.now_ms(), mib_per_second);
            node.catalog.propose_freeing(payload).await?.reply?;
        }
        Ok(CopyLimitResponse::new(self.move_mib_per_second, mib_per_second))
    }
}

/// Keeps this broker's throttles and its gauge at the current limit.
pub(crate) fn follow(context: &Context<Settings>, node: Arc<Node>) {
    let configured = context.config.cluster.move_mib_per_second;
    let gauge = context.metrics.gauge(
        "broker_copy_limit_bytes_per_second",
        "Bandwidth limit for replica copies that is in effect on this broker.",
    );
    let following = async move {
        let mut applied = node.catalog.applied();
        let mut current = configured;
        while let Ok(limit) = node.catalog.local(|machine| machine.state.copy_limit()).await {
            let mib_per_second = limit.unwrap_or(configured);
            node.groups.set_copy_limit(mib_per_second << 20);
            gauge.set_count(mib_per_second << 20);
            if mib_per_second != current {
                tracing::info!(mib_per_second, "copy limit changed");
                current = mib_per_second;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    };
    context.tasks.spawn_until("follow_copy_limit", context.stop.clone(), following);
}
