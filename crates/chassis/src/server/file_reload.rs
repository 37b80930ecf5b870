//! Files that are taken over whenever somebody writes them anew: certificates, tokens.

use std::time::Duration;

use crate::config::ServiceInfo;
use crate::context::{Context, StartError};
use crate::problem::chain;

/// How often they are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(5);

impl Context<ServiceInfo> {
    /// Looks again and again, until the service stops. `look` says whether there was something new; while
    /// that cannot be used, the old stays.
    pub(crate) fn follow(
        &self,
        what: &'static str,
        look: impl Fn() -> Result<bool, StartError> + Clone + Send + 'static,
    ) {
        let following = async move {
            loop {
                tokio::time::sleep(LOOK_EVERY).await;
                match tokio::task::spawn_blocking(look.clone()).await {
                    Ok(Ok(true)) => tracing::info!(file = what, "reloaded a changed file"),
                    Ok(Err(error)) => {
                        let error = chain(&error);
                        tracing::error!(
                            file = what,
                            error,
                            "reload failed; keeping the previous contents"
                        );
                    }
                    _ => (),
                }
            }
        };
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(following).await;
        });
    }
}
