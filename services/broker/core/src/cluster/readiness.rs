//! Readiness check that fails while the catalog has no known leader. This broker is then
//! partitioned from the majority, and clients should use another.

use std::sync::Arc;

use chassis::health::Health;
use runtime::Spawn as _;

use crate::route::Router;

/// Registers the check. It tolerates several election timeouts without a leader, so that an
/// ordinary election does not send clients elsewhere.
pub(crate) fn watch(router: Arc<Router>, health: &Health) {
    let check = health.check("leader", "starting");
    check.pass();
    let tasks = router.node.tasks.clone();
    tasks.spawn_until("watch_catalog_leader", router.node.stop.clone(), async move {
        let mut leadership = router.node.catalog.leadership();
        loop {
            router.leader_lost(leadership.clone()).await;
            check.fail(
                "the catalog has no leader: this broker cannot reach a majority of the brokers",
            );
            if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                return;
            }
            check.pass();
        }
    });
}
