//! Admission control for user routes: the local limits in [`route_limits`], the division of
//! global rate limits among gateways in [`shared_limits`], and the limits on calls to an
//! authentication service in [`auth_checks`] and [`denials`].

pub(crate) mod auth_checks;
mod credentials;
mod denials;
pub(crate) mod route_limits;
pub(crate) mod shared_limits;
