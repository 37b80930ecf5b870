//! The part of a service's configuration that the chassis itself uses.

use std::collections::BTreeMap;

use super::{
    AuthSettings, BaseSettings, Endpoint, Extensions, Listener, Purpose, Schema, listeners,
};
use crate::auth::Rule;
use crate::start_error::StartError;

/// A service's settings without their type, so that the server is compiled once, in this crate,
/// instead of once per service.
#[derive(Clone, Debug)]
pub(crate) struct ServiceInfo {
    pub(crate) service: &'static str,
    pub(crate) ready_message: &'static str,
    pub(crate) writes_in_bursts: bool,
    pub(crate) is_proxy: bool,
    pub(crate) is_stateful: bool,
    pub(crate) rules: &'static [Rule],
    pub(crate) moved_modules: &'static [super::MovedModule],
    pub(crate) base: BaseSettings,
    /// Only for the released `Context::extensions`.
    pub(crate) extensions: Extensions,
    /// The configured addresses, starting with `listen` and `peer_listen`.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) auth: AuthSettings,
    pub(crate) browser: crate::browser::Rules,
    pub(crate) meta: BTreeMap<String, String>,
}

impl ServiceInfo {
    /// Returns the first of `endpoints` that serves the service's own API and probes.
    pub(crate) fn api_endpoint(endpoints: &[Endpoint]) -> &Endpoint {
        let admin =
            endpoints.iter().find(|endpoint| endpoint.purpose == Purpose::Named(Listener::ADMIN));
        admin.unwrap_or(&endpoints[0])
    }

    pub(crate) fn of<C: Schema>(config: &C) -> Result<Self, StartError> {
        let auth = config.auth();
        let own = config.listeners();
        let endpoints = listeners::endpoints(config.base(), auth.is_on(), &own);
        Ok(Self {
            service: C::SERVICE,
            ready_message: C::READY,
            writes_in_bursts: C::WRITES_IN_BURSTS,
            is_proxy: C::PROXY,
            is_stateful: C::STATEFUL,
            rules: C::RULES,
            moved_modules: C::MOVED_MODULES,
            base: config.base().clone(),
            extensions: config.extensions(),
            endpoints: endpoints.map_err(StartError::new)?,
            auth,
            browser: config.browser_rules(),
            meta: config.meta(),
        })
    }
}
