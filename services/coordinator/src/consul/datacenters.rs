//! The other datacenters. As in Consul, no data is replicated to them; requests are forwarded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::TlsConfig;
use client::http::{Config, Forwarder};
use url::Url;

use super::settings::ConsulSettings;

/// Allows for a distant datacenter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// By name in lowercase.
pub(crate) struct Datacenters(BTreeMap<String, Forwarder>);

impl Datacenters {
    /// An entry for the local datacenter is skipped, so that all can share one table.
    pub(super) fn new(settings: &ConsulSettings, trust: &Arc<TlsConfig>) -> Result<Self, String> {
        let trust = Arc::clone(trust);
        let config = Config { trust, connect_timeout: CONNECT_TIMEOUT, ..Config::default() };
        let mut datacenters = BTreeMap::new();
        for (name, addresses) in &settings.datacenters {
            let invalid = |reason: &str| format!("consul.datacenters.{name}: {reason}");
            let urls = addresses.iter().map(|address| parse(address)).collect::<Option<_>>();
            let urls = urls.ok_or_else(|| invalid("use URLs such as http://10.1.0.1:8500"))?;
            let forwarder =
                Forwarder::new(&config, urls).map_err(|error| invalid(&error.detail))?;
            if !name.eq_ignore_ascii_case(&settings.datacenter) {
                datacenters.insert(name.to_ascii_lowercase(), forwarder);
            }
        }
        Ok(Self(datacenters))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Forwarder> {
        self.0.get(&name.to_ascii_lowercase())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

/// Accepts `HOST:PORT` too, as Consul's clients do.
fn parse(address: &str) -> Option<Url> {
    let scheme = if address.contains("://") { "" } else { "http://" };
    format!("{scheme}{}", address.trim()).parse().ok()
}
