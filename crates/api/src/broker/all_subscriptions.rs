//! The list of the subscriptions of all topics.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::latest::SubscriptionView;

/// One page of the subscriptions of all topics.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SubscriptionPage {
    /// The subscriptions, ordered by `TOPIC/NAME`.
    pub subscriptions: Vec<SubscriptionView>,
    /// The subscriptions of this page whose statistics cannot be read, for example because a
    /// partition is down. Each is written as `TOPIC/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<String>,
    /// Present if more subscriptions follow. Pass it as the query parameter `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}
