//! The `[failover]` settings: other datacenters, and the services that may fail over to them.

use std::collections::BTreeMap;

use api::gateway::Name;
use chassis::config::CoordinatorSettings;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::routing::table::{SERVICES, route_of_upstream};
use crate::upstream::address::parse_url;

/// The key of `failover.services` that applies to every service without an entry of its own.
const EVERY_SERVICE: &str = "*";
const MAX_DATACENTER_NAME_LEN: usize = 64;

/// The `[failover]` table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FailoverSettings {
    #[serde(deserialize_with = "tables")]
    datacenters: BTreeMap<String, Datacenter>,
    /// Datacenter names in order of preference, by service.
    services: BTreeMap<String, List>,
}

/// The connection to the coordinators of another datacenter.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Datacenter {
    pub endpoints: List,
    /// Empty: use the credentials of `[coordinator]`.
    pub token_file: String,
}

impl Datacenter {
    /// Returns the settings of `[coordinator]` with the endpoints and the token of this datacenter.
    pub(crate) fn connection(&self, local: &CoordinatorSettings) -> CoordinatorSettings {
        let mut settings = local.clone();
        settings.endpoints.clone_from(&self.endpoints.0);
        if !self.token_file.is_empty() {
            settings.token_file.clone_from(&self.token_file);
            // Without a user, the local password is not sent.
            settings.user.clear();
        }
        settings
    }
}

/// A list of strings. A flag or variable may give it as comma-separated text.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct List(pub Vec<String>);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a list of strings")]
        enum Written {
            Items(Vec<String>),
            Text(String),
        }
        Ok(Self(match Written::deserialize(deserializer)? {
            Written::Items(items) => items,
            Written::Text(text) => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                items.map(str::to_owned).collect()
            }
        }))
    }
}

/// Accepts only tables. Serde would also read a list of URLs as the fields of a [`Datacenter`].
fn tables<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, Datacenter>, D::Error> {
    let decode = |(name, value): (String, Value)| {
        if !value.is_object() {
            return Err(format!(
                "`{name}` must be a table; set failover.datacenters.{name}.endpoints"
            ));
        }
        let datacenter = serde_path_to_error::deserialize(value);
        Ok((name.clone(), datacenter.map_err(|error| format!("{name}.{error}"))?))
    };
    let entries = BTreeMap::deserialize(deserializer)?.into_iter().map(decode);
    entries.collect::<Result<_, _>>().map_err(serde::de::Error::custom)
}

impl FailoverSettings {
    /// Validates the settings and resolves datacenter names. The error names the key and the remedy.
    pub(crate) fn resolved(&self) -> Result<Self, String> {
        let Self { datacenters, mut services } = self.clone();
        for (name, datacenter) in &datacenters {
            check_datacenter(name, datacenter)?;
        }
        for (service, List(names)) in &mut services {
            check_service(service)
                .and_then(|()| resolve_names(names, &datacenters))
                .map_err(|error| format!("failover.services.{service}: {error}"))?;
        }
        Ok(Self { datacenters, services })
    }

    /// Returns the datacenters that `service` fails over to, in order of preference.
    pub(crate) fn datacenters_of(&self, service: &str) -> &[String] {
        if is_builtin(service) || route_of_upstream(service).is_some() {
            return &[];
        }
        let list = self.services.get(service).or_else(|| self.services.get(EVERY_SERVICE));
        list.map_or(&[], |List(names)| names)
    }

    /// Returns the datacenters that at least one service fails over to.
    pub(crate) fn used_datacenters(&self) -> impl Iterator<Item = (&String, &Datacenter)> {
        let is_used = |name| self.services.values().any(|List(names)| names.contains(name));
        self.datacenters.iter().filter(move |(name, _)| is_used(*name))
    }
}

/// Returns true for Quartet's own services, which have different data in each datacenter.
fn is_builtin(service: &str) -> bool {
    SERVICES.contains(&service) || service == "gateway"
}

fn check_datacenter(name: &str, datacenter: &Datacenter) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if !(1..=MAX_DATACENTER_NAME_LEN).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(format!(
            "failover.datacenters: invalid name {name:?}; use 1 to {MAX_DATACENTER_NAME_LEN} \
             letters, digits, `-` or `_`"
        ));
    }
    let key = format!("failover.datacenters.{name}");
    if datacenter.endpoints.0.is_empty() {
        return Err(format!(
            "{key}.endpoints is empty; list the client URLs of that datacenter's coordinators, such \
             as http://10.1.0.1:2379"
        ));
    }
    for url in &datacenter.endpoints.0 {
        // The error for an invalid URL would repeat the password.
        if url.contains('@') {
            return Err(format!(
                "{key}.endpoints: a URL must not contain credentials; set {key}.token_file instead"
            ));
        }
        parse_url(url).map_err(|error| format!("{key}.{error}"))?;
    }
    let token = chassis::bearer(&format!("{key}.token_file"), &datacenter.token_file);
    token.map(drop).map_err(|error| chassis::problem::chain(&error))
}

fn check_service(service: &str) -> Result<(), String> {
    if is_builtin(service) {
        return Err("Quartet's own services cannot fail over, because each datacenter has \
                    different data; remove this entry"
            .to_owned());
    }
    if service == EVERY_SERVICE {
        return Ok(());
    }
    service.parse::<Name>().map(drop).map_err(|error| error.to_string())
}

/// Replaces each name with its spelling in `datacenters`, because case is not significant.
fn resolve_names(
    names: &mut [String],
    datacenters: &BTreeMap<String, Datacenter>,
) -> Result<(), String> {
    for index in 0..names.len() {
        let name = &names[index];
        let exact = datacenters.get_key_value(name).map(|(known, _)| known);
        let similar = || datacenters.keys().find(|known| known.eq_ignore_ascii_case(name));
        let Some(known) = exact.or_else(similar) else {
            return Err(format!(
                "unknown datacenter `{name}`; set failover.datacenters.{name}.endpoints"
            ));
        };
        if names[..index].contains(known) {
            return Err(format!("datacenter `{name}` is listed twice; remove one"));
        }
        names[index].clone_from(known);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATACENTERS: &str = r#"
        datacenters.dc2.endpoints = ["http://10.2.0.1:2379/"]
        datacenters.dc3.endpoints = "http://10.3.0.1:2379, https://10.3.0.2:2379"
    "#;

    fn parse(text: &str) -> Result<FailoverSettings, String> {
        let tree: Value = toml::from_str(&format!("[failover]\n{DATACENTERS}\n{text}")).unwrap();
        let tables: BTreeMap<String, FailoverSettings> =
            serde_path_to_error::deserialize(tree).map_err(|error| error.to_string())?;
        tables["failover"].resolved()
    }

    #[test]
    fn wildcard_covers_only_user_services_without_entry() {
        let services = r#"services = { "*" = ["dc2"], shop = "DC3,dc2", ledger = [] }"#;
        let settings = parse(services).unwrap();
        assert_eq!(settings.datacenters_of("search"), ["dc2"]);
        assert_eq!(settings.datacenters_of("shop"), ["dc3", "dc2"]);
        for service in ["ledger", "broker", "replica", "coordinator", "gateway", "route:shop"] {
            assert!(settings.datacenters_of(service).is_empty(), "{service}");
        }
    }

    #[test]
    fn datacenter_without_services_is_unused() {
        let settings = parse(r#"services.shop = ["dc3"]"#).unwrap();
        let used: Vec<_> = settings.used_datacenters().map(|(name, _)| name).collect();
        assert_eq!(used, ["dc3"]);
        assert!(settings.datacenters_of("search").is_empty());
    }

    #[test]
    fn invalid_setting_error_names_key() {
        for (text, expected) in [
            ("services.shop = ['dc4']", "failover.services.shop: unknown datacenter `dc4`"),
            (
                "services.shop = ['dc2', 'DC2']",
                "failover.services.shop: datacenter `DC2` is listed",
            ),
            ("services.shop = 2", "failover.services.shop: expected a list of strings"),
            ("services.'a b' = ['dc2']", "failover.services.a b: "),
            ("services.broker = ['dc2']", "failover.services.broker: Quartet's own services"),
            ("datacenters.'a.b'.endpoints = ['http://a:1']", "invalid name \"a.b\""),
            ("datacenters.dc4 = {}", "failover.datacenters.dc4.endpoints is empty"),
            ("datacenters.dc4 = ['http://a:1']", "`dc4` must be a table"),
            ("datacenters.dc4.urls = []", "unknown field `urls`"),
            ("datacenters.dc4.endpoints = ['a:1']", "datacenters.dc4.endpoints: invalid URL `a:1`"),
            ("datacenters.dc4.endpoints = ['http://u:p@a:1']", "must not contain credentials"),
            (
                "datacenters.dc2.token_file = '/'",
                "failover.datacenters.dc2.token_file: cannot read",
            ),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
