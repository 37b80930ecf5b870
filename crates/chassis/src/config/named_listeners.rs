//! The `[SECTION.listeners.NAME]` settings of a protocol whose replies name other nodes.
//!
//! A Kafka or Sentinel client connects to the addresses that a reply contains. Clients in different
//! networks, such as containers and their host, need different addresses for the same node. Each
//! network therefore gets a listener of its own, which has the same name on every node, and a reply
//! contains the advertised addresses of the listener that received the request.

use std::collections::{BTreeMap, BTreeSet};

use mutex::Mutex;
use serde::{Deserialize, Serialize};

use super::Listener;

/// Maximum number of named listeners of one protocol. Nodes exchange the addresses of all of them.
const MAX_LISTENERS: usize = 16;
/// Maximum length of the name of a listener.
const MAX_NAME_BYTES: usize = 32;

/// The listeners of a protocol besides its default listener, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NamedListeners(BTreeMap<String, ListenerSettings>);

/// One `[SECTION.listeners.NAME]` table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListenerSettings {
    listen: Vec<String>,
    advertise: String,
}

/// The settings of the default listener of a protocol, or of one of its named listeners.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProtocolListener {
    /// `None` for the default listener.
    pub name: Option<String>,
    /// The table that has its settings, such as `redis` or `redis.listeners.internal`.
    pub table: String,
    /// The key of its `listen` setting, which identifies it in [`Listeners`](crate::Listeners).
    pub key: &'static str,
    /// The addresses to bind. Without one, the listener is off.
    pub listen: Vec<String>,
    /// The `HOST:PORT` that clients get for this node. If empty, the service infers it.
    pub advertise: String,
}

impl ProtocolListener {
    fn new(name: Option<String>, table: String, listen: &[String], advertise: &str) -> Self {
        let key = intern(format!("{table}.listen"));
        Self { name, table, key, listen: listen.to_vec(), advertise: advertise.to_owned() }
    }

    /// Returns its entry for [`ServiceSettings::listeners`](super::ServiceSettings::listeners).
    #[must_use]
    pub fn declaration(&self) -> Listener {
        Listener::raw(self.key, self.listen.clone())
    }
}

impl NamedListeners {
    /// Returns all listeners of the table `section`. The first is the default listener, which has the
    /// settings `listen` and `advertise`, and is included even if it is off.
    #[must_use]
    pub fn with_default(
        &self,
        section: &str,
        listen: &[String],
        advertise: &str,
    ) -> Vec<ProtocolListener> {
        let default = ProtocolListener::new(None, section.to_owned(), listen, advertise);
        let mut listeners = vec![default];
        for (name, settings) in &self.0 {
            listeners.push(ProtocolListener::new(
                Some(name.clone()),
                format!("{section}.listeners.{name}"),
                &settings.listen,
                &settings.advertise,
            ));
        }
        listeners
    }

    /// Checks the number and the names of the listeners, and that each has an address.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator, which names the setting in the table `section`.
    pub fn validate(&self, section: &str) -> Result<(), String> {
        if self.0.len() > MAX_LISTENERS {
            return Err(format!("{section}.listeners can have at most {MAX_LISTENERS} listeners"));
        }
        for (name, settings) in &self.0 {
            if !is_valid_name(name) {
                return Err(format!(
                    "{section}.listeners: invalid name `{}`; use 1 to {MAX_NAME_BYTES} lowercase \
                     letters, digits, `-` and `_`",
                    name.escape_debug()
                ));
            }
            if settings.listen.is_empty() {
                return Err(format!(
                    "{section}.listeners.{name}.listen has no address; add one, or remove the listener"
                ));
            }
        }
        Ok(())
    }
}

/// Names have no capital letters, because an environment variable could not spell them.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Returns `key` with the static lifetime that the name of a [`Listener`] needs. Each distinct key is
/// allocated once per process, and only the node's own settings supply keys.
fn intern(key: String) -> &'static str {
    static KEYS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut keys = KEYS.lock();
    if let Some(known) = keys.get(key.as_str()) {
        return known;
    }
    let key: &'static str = key.leak();
    keys.insert(key);
    key
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(listeners: Value) -> NamedListeners {
        serde_json::from_value(listeners).unwrap()
    }

    #[test]
    fn default_listener_precedes_named_listeners() {
        let named = parse(json!({ "internal": { "listen": [":2"], "advertise": "node-1:2" } }));
        assert_eq!(named.validate("redis"), Ok(()));
        let listeners = named.with_default("redis", &[":1".to_owned()], "");
        let [default, internal] = &listeners[..] else { panic!("{listeners:?}") };
        assert_eq!(default.name, None);
        assert_eq!(default.declaration(), Listener::raw("redis.listen", [":1".to_owned()]));
        assert_eq!(internal.name.as_deref(), Some("internal"));
        assert_eq!(internal.key, "redis.listeners.internal.listen");
        assert_eq!(internal.advertise, "node-1:2");
    }

    #[test]
    fn invalid_listener_is_rejected_by_name() {
        let listener = json!({ "listen": [":1"] });
        let too_many = (0..=MAX_LISTENERS).map(|number| (number.to_string(), listener.clone()));
        for (listeners, expected) in [
            (json!({ "Host": listener }), "invalid name `Host`"),
            (json!({ "": listener }), "invalid name ``"),
            (json!({ "host": { "advertise": "a:1" } }), "kafka.listeners.host.listen has no"),
            (too_many.collect(), "at most 16"),
        ] {
            let error = parse(listeners).validate("kafka").unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
