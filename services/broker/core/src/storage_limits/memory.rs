//! Rejects a send while a broker with a replica of the queue has exhausted its memory budget.
//!
//! Other brokers report that in their responses to probes, so a send sees it up to a second late.

use messaging::ids::Name;

use super::StorageLimiter;
use crate::error::MessageError;
use crate::memory::MemoryUsage;
use crate::route::Router;

impl StorageLimiter {
    pub(super) fn check_memory(&self, queue: &Name) -> Result<(), MessageError> {
        let Router { node, peers, .. } = &*self.router;
        let local = node.memory.exhausted().map(|usage| (node.id(), usage));
        for (id, MemoryUsage { limit, used_bytes }) in
            local.into_iter().chain(peers.out_of_memory())
        {
            if node.directory().queue(queue)?.route.placement().replica(id).is_some() {
                self.memory_rejections.inc();
                let broker = peers.name(id).unwrap_or_else(|| node.name.clone()).to_string();
                return Err(MessageError::MemoryLimit { broker, limit, used_bytes });
            }
        }
        Ok(())
    }
}
