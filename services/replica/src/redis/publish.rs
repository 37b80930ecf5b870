//! Sends the messages of commands that did not run in the driver.

use std::time::Instant;

use redis::{Error, EventFlags, MessageKind, Output};

use super::Server;
use crate::pubsub::frames::Broadcast;
use crate::replica::broadcast::BusError;

pub(super) fn bus_error(error: BusError) -> Error {
    let code = match error {
        BusError::Disconnected => "MASTERDOWN",
        BusError::Unsupported => "ERR",
        BusError::Congested => "TRYAGAIN",
        BusError::Indeterminate => "INDETERMINATE",
    };
    Error::new(format_args!("{code} {error}"))
}

impl Server {
    /// Sends the messages that `output` still has, and returns the rest of it.
    pub(super) async fn publish(
        &self,
        mut output: Output,
        deadline: Instant,
    ) -> Result<Output, Error> {
        if output.messages.is_empty() {
            return Ok(output);
        }
        let messages = std::mem::take(&mut output.messages);
        // The only event of a read is `keymiss`, for which a read on a replica must not wait or fail.
        let are_events = messages.iter().all(|message| message.kind == MessageKind::Notification);
        if are_events && !self.is_primary(&self.replica.view()) {
            self.replica.shared.bus.deliver_locally(&messages);
            return Ok(output);
        }
        let broadcast = Broadcast::Messages(messages);
        self.replica.broadcast(&broadcast, deadline).await.map_err(bus_error)?;
        broadcast.yield_if_large().await;
        Ok(output)
    }

    /// Sets `notify-keyspace-events` on all nodes of the group.
    pub(super) async fn set_event_flags(&self, flags: EventFlags) -> Result<(), Error> {
        let replica = &self.replica;
        let flags_override = replica.shared.bus.next_override(flags, replica.now_ms());
        let broadcast = Broadcast::EventFlags(flags_override);
        replica
            .broadcast(&broadcast, replica.deadline_or_default(None))
            .await
            .map_err(bus_error)?;
        tracing::info!(%flags, "a Redis client has set notify-keyspace-events");
        Ok(())
    }
}
