//! Sets and deletes captures.

use api::problem::Code;
use chassis::problem::Problem;
use futures_util::future::BoxFuture;
use messaging::capture::{CaptureCommand, CaptureTarget};
use messaging::catalog::{Catalog, Changed};

use super::Captures;
use crate::directory::{INTERNAL_QUEUES, is_coordinator_topic};
use crate::error::{AdminError, LogError, NotFound};
use crate::features::Feature;

/// Returns the effect that a command would have on `catalog`, or the reason for its rejection.
pub fn check_command(catalog: &Catalog, command: &CaptureCommand) -> Result<Changed, Problem> {
    match command.target() {
        CaptureTarget::Topic(name) if is_coordinator_topic(name.as_str()) => {
            return Err(NotFound::Topic(name.clone()).into());
        }
        CaptureTarget::Queue(name) if INTERNAL_QUEUES.contains(&name.as_str()) => {
            let detail = format!("queue `{name}` is internal, and cannot have a capture");
            return Err(Problem::new(Code::InvalidRequest, detail));
        }
        _ => {}
    }
    let changed = catalog.check_capture(command).map_err(AdminError::Catalog)?;
    if changed != Changed::Unchanged {
        Feature::Captures.check(catalog)?;
    }
    Ok(changed)
}

impl Captures {
    /// Applies a command, and returns once every broker that responds captures accordingly. A command
    /// without an effect writes nothing.
    pub fn change(&self, command: CaptureCommand) -> BoxFuture<'_, Result<Changed, Problem>> {
        Box::pin(async move {
            let mut changed = check_command(&self.node.current_catalog().await?, &command)?;
            if changed != Changed::Unchanged {
                changed = self.commit(&command).await?;
            }
            // Without an effect, the command may repeat a change that is still spreading.
            self.spread().await.map_err(|error| AdminError::Incomplete(error.into()))?;
            Ok(changed)
        })
    }

    async fn commit(&self, command: &CaptureCommand) -> Result<Changed, AdminError> {
        let payload = command.payload(self.node.now_ms());
        let applied = match command {
            // A capture may be the reason that the disk is full.
            CaptureCommand::Delete { .. } => self.node.catalog.propose_freeing(payload).await?,
            _ => self.node.catalog.propose(payload).await?,
        };
        Ok(applied.reply?)
    }

    async fn spread(&self) -> Result<(), LogError> {
        let catalog = self.node.local_catalog().await?;
        // A broker of an older release cannot take part, but then no capture exists.
        if !Feature::Captures.is_supported(&catalog) {
            return Ok(());
        }
        self.exchanges.spread(&catalog).await
    }
}
