//! The OpenAPI descriptions of parameters that several routes share.
#![expect(dead_code, reason = "utoipa reads only the declarations")]

use utoipa::IntoParams;

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct TopicParam {
    /// Topic name.
    #[param(example = "orders")]
    topic: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct SubscriptionParam {
    /// Subscription name.
    #[param(example = "billing")]
    name: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct QueueParam {
    /// Queue name.
    #[param(example = "jobs")]
    queue: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct StreamParam {
    /// Stream path. It may contain slashes.
    #[param(example = "chat")]
    path: String,
}
