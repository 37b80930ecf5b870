//! Hot reload of certificate and token files.

use std::time::Duration;

use runtime::Spawn as _;

use crate::config::ServiceInfo;
use crate::context::Context;
use crate::problem::chain;
use crate::start_error::StartError;

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Calls `reload` periodically and on SIGHUP, until the service stops. It returns true if the file has
/// changed, and must keep the previous contents if it fails.
pub(super) fn spawn(
    context: &Context<ServiceInfo>,
    file: &'static str,
    reload: impl Fn() -> Result<bool, StartError> + Clone + Send + 'static,
) {
    let mut requests = context.reload_requests();
    let reloading = async move {
        while !matches!(tokio::time::timeout(RELOAD_INTERVAL, requests.changed()).await, Ok(Err(_)))
        {
            match runtime::spawn_blocking("file_reload_read", reload.clone()).await {
                Ok(Ok(true)) => tracing::info!(file, "reloaded a changed file"),
                Ok(Err(error)) => {
                    let error = chain(&error);
                    tracing::error!(file, error, "reload failed; keeping the previous contents");
                }
                _ => (),
            }
        }
    };
    context.tasks.spawn_until("file_reload", context.stop.clone(), reloading);
}
