//! Deprecated names, kept for source compatibility. Each is re-exported at its released path.

use crate::catalog::{BrokerRegistration, ReplicationFactor};
use crate::dedup::IdempotentResult;
use crate::dispatch::{ActiveLease, LeasedMessage, PendingDeadLetter};
use crate::ids::SubscriptionId;
use crate::offset_index::keyed::RetainedRecord;
use crate::partition::SubscriptionLeader;
use crate::placement::PlannerClock;
use crate::queue::{QueuedMessage, Source};
use crate::subscription::ScannedMessage;

#[deprecated(note = "use `ReplicationFactor`")]
#[doc(hidden)]
pub type Copies = ReplicationFactor;

#[deprecated(note = "use `BrokerRegistration`")]
#[doc(hidden)]
pub type Announced = BrokerRegistration;

#[deprecated(note = "use `ChangedItem`")]
#[doc(hidden)]
pub use crate::catalog::ChangedItem as Touched;

#[deprecated(note = "use `ReplicaStart`")]
#[doc(hidden)]
pub use crate::catalog::ReplicaStart as Duty;

#[deprecated(note = "use `CatalogRejection`")]
#[doc(hidden)]
pub use crate::catalog::CatalogRejection as CatalogRefused;

#[deprecated(note = "use `IdempotentResult`")]
#[doc(hidden)]
pub type Answered<R> = IdempotentResult<R>;

#[deprecated(note = "use `PendingDeadLetter`")]
#[doc(hidden)]
pub type Doomed = PendingDeadLetter;

#[deprecated(note = "use `ActiveLease`")]
#[doc(hidden)]
pub type Held = ActiveLease;

#[deprecated(note = "use `LeasedMessage`")]
#[doc(hidden)]
pub type Taken = LeasedMessage;

#[deprecated(note = "use `RetainedRecord`")]
#[doc(hidden)]
pub type Kept = RetainedRecord;

#[deprecated(note = "use `SubscriptionLeader`")]
#[doc(hidden)]
pub type Leading<'a> = SubscriptionLeader<'a>;

#[deprecated(note = "use `PlannerClock`")]
#[doc(hidden)]
pub type Seen = PlannerClock;

#[deprecated(note = "use `SettleReason`")]
#[doc(hidden)]
pub use crate::queue::SettleReason as QueueWhy;

#[deprecated(note = "use `SendRejection`")]
#[doc(hidden)]
pub use crate::queue::SendRejection as Refused;

#[deprecated(note = "use `QueuedMessage`")]
#[doc(hidden)]
pub type Stored = QueuedMessage;

#[deprecated(note = "use `StreamRejection`")]
#[doc(hidden)]
pub use crate::stream::StreamRejection as StreamRefused;

#[deprecated(note = "use `ScannedMessage`")]
#[doc(hidden)]
pub type Fed = ScannedMessage;

#[deprecated(note = "use `SettleReason`")]
#[doc(hidden)]
pub use crate::subscription::SettleReason as SubscriptionWhy;

impl Source {
    /// Former signature of [`Source::from_subscription`].
    #[deprecated(note = "use `from_subscription`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn of_subscription(group: u64, of: (SubscriptionId, u32), message: u64) -> Self {
        let (subscription, generation) = of;
        Self::from_subscription(group, subscription, generation, message)
    }
}
