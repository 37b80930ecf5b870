//! Admission control for user routes: the local limits in [`route_limits`], and the division of
//! global rate limits among gateways in [`shared_limits`].

pub(crate) mod route_limits;
pub(crate) mod shared_limits;
