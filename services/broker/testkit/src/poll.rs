//! Polling that wastes no CPU time in a simulation.

use std::time::Duration;

use testkit::Outcome;

/// The additional pause between two checks. Simulated time costs less than the requests of a check.
const SIMULATED_PAUSE: Duration = Duration::from_millis(90);

/// Like [`testkit::eventually`], but checks less often in a simulation.
pub async fn eventually<O: Outcome>(
    condition: &str,
    mut check: impl AsyncFnMut() -> O,
) -> O::Value {
    testkit::eventually(condition, async || {
        let result = check().await.into_result();
        if result.is_err() && runtime::simulation::is_active() {
            tokio::time::sleep(SIMULATED_PAUSE).await;
        }
        result
    })
    .await
}
