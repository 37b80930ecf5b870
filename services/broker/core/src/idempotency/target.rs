//! Scopes the key of an operation to one incarnation of its queue, topic or subscription.
//!
//! The catalog records the incarnation for which a key was first used. That one keeps the plain key, so
//! brokers of earlier releases recognize its retries. Each later incarnation derives a key of its own.

use futures_util::future::BoxFuture;
use messaging::ids::Name;

use super::{Idempotency, KeyedRequest, ScopedKey, digest, in_catalog};
use crate::directory::Directory;
use crate::error::MessageError;

/// The step of the response's ID under which the catalog stores the first incarnation.
const INCARNATION_STEP: u32 = 1;

/// The object of an operation, which a client can delete and create again under the same name.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    Queue(&'a Name),
    Topic(&'a Name),
    Subscription { topic: &'a Name, name: &'a Name },
}

impl Target<'_> {
    /// Returns an ID that the catalog never assigns again, or `None` if the target does not exist.
    fn incarnation(self, directory: &Directory) -> Option<u64> {
        Some(match self {
            Self::Queue(name) => directory.queues.get(name)?.id().0,
            Self::Topic(name) => directory.topics.get(name)?.partitions.first()?.id().0,
            Self::Subscription { topic, name } => {
                directory.topics.get(topic)?.subscriptions.get(name)?.entry.id.0
            }
        })
    }
}

impl Idempotency {
    /// Returns `request` with a key that no other incarnation of `target` shares.
    pub fn for_target<'a>(
        &'a self,
        target: Target<'a>,
        request: Option<KeyedRequest>,
    ) -> BoxFuture<'a, Result<Option<KeyedRequest>, MessageError>> {
        Box::pin(async move {
            let Some(plain) = request else { return Ok(None) };
            let directory = self.node.current_directory().await.map_err(in_catalog)?;
            let Some(incarnation) = target.incarnation(&directory) else { return Ok(request) };
            let incarnation = incarnation.to_be_bytes();
            let key = ScopedKey(digest(&[&plain.key.0, &incarnation]));
            let derived = KeyedRequest { key, ..plain };
            // The response under the derived key outlives the record of the first incarnation.
            let lookup = self.lookup(derived.response_id()).await?;
            if lookup.stored.is_some() || !lookup.is_supported {
                return Ok(Some(derived));
            }
            let record = plain.response_id().step(INCARNATION_STEP);
            if lookup.is_full && self.lookup(record).await?.stored.is_none() {
                return Err(MessageError::KeyLimit);
            }
            let first = self.store(record, &incarnation).await?;
            Ok(Some(if *first == incarnation { plain } else { derived }))
        })
    }
}
