//! The cluster's [suspension](crate::suspension).

use super::{Catalog, CatalogReply, Changed};
use crate::suspension::{Suspension, SuspensionChange};

impl Catalog {
    /// Returns the activities that are suspended.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn suspension(&self) -> Suspension {
        self.suspension
    }

    /// Sets the suspension of a restored catalog. This is not a command.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_suspension(&mut self, suspension: Suspension) {
        self.suspension = suspension;
    }

    /// Returns `None` if the entry is another command.
    pub(super) fn apply_suspension(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let before = self.suspension;
        self.suspension = before.changed(SuspensionChange::decode(payload)?.command);
        Some(Ok(if self.suspension == before { Changed::Unchanged } else { Changed::Updated }))
    }
}
