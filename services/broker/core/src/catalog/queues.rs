//! Creates and changes queues that have [options](QueueOptions).

use std::sync::Arc;

use api::problem::Code;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use messaging::catalog::{Catalog, CatalogCommand, Changed, QueueChange, ReplicationFactor};
use messaging::config::QueueConfig;
use messaging::frame::{self, Records};
use messaging::ids::{Millis, Name};
use messaging::queue::QueueOptions;

use super::{CatalogAdmin, check_name, check_queue_type};
use crate::error::{AdminError, Rejection};
use crate::features::Feature;

/// The complete settings of a queue, apart from those that only the SQS API can set.
#[derive(Clone, Debug)]
pub struct QueueDefinition {
    pub name: Name,
    pub config: QueueConfig,
    /// `None` keeps the options. A new queue with an extended name needs `Some`.
    pub options: Option<QueueOptions>,
    pub copies: ReplicationFactor,
}

impl QueueDefinition {
    /// Validates the definition, and encodes an entry that applies it unless the queue has changed
    /// since `catalog`. The entry has version 12 only if it needs that.
    pub fn payload(&self, catalog: &Catalog, now: Millis) -> Result<Bytes, AdminError> {
        let Self { name, copies, .. } = self.clone();
        let current = catalog.queues().get(&name);
        let seen = current.map(|queue| (queue.group, queue.version));
        let notes = current.map_or_else(String::new, |queue| queue.notes.to_string());
        let drop_expired = current.is_some_and(|queue| queue.config.drop_expired);
        let config = QueueConfig { drop_expired, ..self.config.clone() };
        if let Some(current) = current {
            check_queue_type(&name, &current.config, &config)?;
        }
        let stored = catalog.queue_options().get(&name).cloned().unwrap_or_default();
        let options = self.options.as_ref().unwrap_or(&stored);
        if options.dead_letter_exchange.is_some() && config.dead_letter.is_some() {
            let detail = format!(
                "queue `{name}` cannot have both a dead-letter queue and a dead-letter exchange; \
                 remove one of them"
            );
            return Err(AdminError::Rejected(Rejection { code: Code::InvalidRequest, detail }));
        }
        let is_new_extended = self.options.is_some() && current.is_none() && name.is_extended();
        if *options == *stored && !is_new_extended {
            let command = CatalogCommand::PutQueueAs { name, seen, config, notes, copies };
            check_name(catalog, &command)?;
            return Ok(frame::encode(now, &command, &Records::default()));
        }
        Feature::QueueOptions.check(catalog)?;
        let config = Box::new(config);
        let options = Arc::new(options.clone());
        Ok(QueueChange::Put { name, seen, config, options, notes, copies }.payload(now))
    }
}

impl CatalogAdmin {
    /// Applies a definition unless its queue has changed since `catalog`, and waits until the queue has
    /// the new settings.
    pub(crate) fn commit_queue<'a>(
        &'a self,
        catalog: &'a Catalog,
        definition: &'a QueueDefinition,
    ) -> BoxFuture<'a, Result<Changed, AdminError>> {
        Box::pin(async move {
            let _permit = self.permits.try_acquire().map_err(|_| AdminError::Overloaded)?;
            let payload = definition.payload(catalog, self.node.now_ms())?;
            let changed = self.node.catalog.propose(payload).await?.reply?;
            self.settle_queue(&definition.name).await?;
            Ok(changed)
        })
    }
}
