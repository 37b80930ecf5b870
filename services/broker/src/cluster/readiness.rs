//! Whether somebody leads the catalog: who cannot tell is cut off from most brokers, and should be
//! asked for nothing.

use chassis::health::Health;

use crate::broker::Broker;
use crate::route::is_lost;

/// Ready is only who knows a leader. An election is no reason to send clients elsewhere: that takes
/// as long as some of them.
pub(crate) fn watch(broker: Broker, health: &Health) {
    let check = health.check("leader", "starting");
    check.pass();
    let tasks = broker.shared.tasks.clone();
    tasks.spawn(async move {
        let mut leadership = broker.shared.catalog.leadership();
        let watching = async {
            loop {
                is_lost(&broker, leadership.clone()).await;
                check.fail(
                    "the catalog has no leader: this broker cannot reach a majority of the brokers",
                );
                if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                    return;
                }
                check.pass();
            }
        };
        broker.shared.stop.clone().run_until_cancelled(watching).await;
    });
}
