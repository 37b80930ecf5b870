//! Changes and reports the cluster's [suspension](messaging::suspension).

use std::sync::Arc;

use chassis::Context;
use erased::boxed;
use messaging::suspension::{Suspension, SuspensionChange};
use runtime::Spawn as _;

use super::ClusterAdmin;
use crate::config::Settings;
use crate::error::AdminError;
use crate::features::Feature;
use crate::node::Node;

impl ClusterAdmin {
    /// Commits the change to the catalog, and returns the new state. The leaders follow asynchronously.
    #[boxed]
    pub async fn change_suspension(
        &self,
        change: SuspensionChange,
    ) -> Result<Suspension, AdminError> {
        let node = &self.node;
        let before = node.current_catalog().await?.suspension();
        let after = before.changed(change);
        // A request that changes nothing also succeeds during a rolling upgrade.
        if after != before {
            node.require(Feature::Suspension).await?;
            node.catalog.propose_freeing(change.payload(node.now_ms())).await?.reply?;
        }
        Ok(after)
    }
}

/// Describes a suspension for the operator. Returns `None` if nothing is suspended.
pub fn suspension_notice(suspension: Suspension) -> Option<String> {
    let subject = match (suspension.retention, suspension.webhooks) {
        (true, true) => "retention and webhooks are",
        (true, false) => "retention is",
        (false, true) => "webhooks are",
        (false, false) => return None,
    };
    Some(format!("{subject} suspended until `quartet broker resume`"))
}

/// Reports the suspension in `/readyz`, the metrics and the log.
pub(crate) fn observe(context: &Context<Settings>, node: Arc<Node>) {
    let retention_gauge = context.metrics.gauge(
        "broker_retention_suspended",
        "1 while retention and expiry are suspended, and otherwise 0.",
    );
    let webhooks_gauge = context
        .metrics
        .gauge("broker_webhooks_suspended", "1 while all webhooks are suspended, and otherwise 0.");
    let mut directory = node.directory.subscribe();
    context.health.transient_notice("suspension", move || {
        suspension_notice(node.directory().suspension).map_or(Ok(()), Err)
    });
    let observing = async move {
        let mut reported = Suspension::default();
        loop {
            let current = directory.borrow_and_update().suspension;
            let Suspension { retention, webhooks, .. } = current;
            retention_gauge.set_count(retention.into());
            webhooks_gauge.set_count(webhooks.into());
            if current != reported {
                tracing::warn!(retention, webhooks, "suspension changed");
                reported = current;
            }
            if directory.changed().await.is_err() {
                return;
            }
        }
    };
    context.tasks.spawn_until("observe_suspension", context.stop.clone(), observing);
}
