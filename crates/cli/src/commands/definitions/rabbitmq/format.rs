//! The entries of a definitions file, as `rabbitmqctl`, `rabbitmqadmin` and the management UI of
//! RabbitMQ 3 and 4 write them. Fields that have no effect on clients are ignored.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::commands::definitions::file::{Document, FileError, Node};

const VERSION_FIELDS: [&str; 2] = ["rabbit_version", "rabbitmq_version"];

/// Returns true for RabbitMQ's format. Its sections are arrays, whereas ours are tables.
pub(in crate::commands::definitions) fn is_definitions(document: &Document) -> bool {
    let sections = &document.sections;
    let has_version = VERSION_FIELDS.iter().any(|field| sections.contains_key(*field));
    document.is_json && (has_version || sections.values().any(Node::is_array))
}

/// The top level of the file, from which the known sections are removed.
pub(super) struct Sections {
    nodes: BTreeMap<String, Node>,
    /// The virtual host of the entries that name none.
    virtual_host: String,
    /// True if the user has chosen `virtual_host`.
    is_explicit: bool,
}

/// One element of a section.
pub(super) struct Entry<T> {
    pub(super) line: usize,
    pub(super) virtual_host: String,
    pub(super) fields: T,
}

impl Sections {
    pub(super) fn new(document: Document, virtual_host: Option<&str>) -> Self {
        let mut nodes = document.sections;
        let original = nodes.remove("original_vhost_name").map(Node::into_json);
        let original = original.as_ref().and_then(Value::as_str);
        Self {
            nodes,
            virtual_host: virtual_host.or(original).unwrap_or("/").to_owned(),
            is_explicit: virtual_host.is_some(),
        }
    }

    fn take<T: DeserializeOwned>(&mut self, section: &str) -> Result<Vec<Entry<T>>, FileError> {
        let Some(node) = self.nodes.remove(section) else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        for (index, element) in node.into_array(section)?.into_iter().enumerate() {
            let line = element.line;
            let json = element.into_json();
            let label = match json["name"].as_str() {
                Some(name) => format!("`{name}` in {section}"),
                None => format!("entry {} of {section}", index + 1),
            };
            let invalid = |cause: String| FileError { line, message: format!("{label}: {cause}") };
            if !json.is_object() {
                return Err(invalid("expected an object".to_owned()));
            }
            let virtual_host = self.virtual_host_of(&json).map_err(invalid)?;
            let fields = T::deserialize(&json).map_err(|error| invalid(error.to_string()))?;
            entries.push(Entry { line, virtual_host, fields });
        }
        Ok(entries)
    }

    fn virtual_host_of(&self, entry: &Value) -> Result<String, String> {
        match &entry["vhost"] {
            Value::Null => Ok(self.virtual_host.clone()),
            Value::String(name) if self.is_explicit && *name != self.virtual_host => Err(format!(
                "it belongs to the virtual host `{name}`; use --vhost only for a file whose \
                 entries name none"
            )),
            Value::String(name) => Ok(name.clone()),
            _ => Err("vhost must be a string".to_owned()),
        }
    }

    /// Returns the names of the unknown sections that have entries.
    pub(super) fn remaining(self) -> Vec<String> {
        let has_entries =
            |node: Node| node.into_json().as_array().is_some_and(|list| !list.is_empty());
        self.nodes
            .into_iter()
            .filter_map(|(name, node)| has_entries(node).then_some(name))
            .collect()
    }
}

/// The known sections of a file.
pub(super) struct Export {
    /// True if RabbitMQ has written the file.
    pub(super) is_from_server: bool,
    pub(super) queues: Vec<Entry<QueueEntry>>,
    pub(super) exchanges: Vec<Entry<ExchangeEntry>>,
    pub(super) bindings: Vec<Entry<BindingEntry>>,
    pub(super) policies: Vec<Entry<PolicyEntry>>,
    pub(super) parameters: Vec<Entry<ParameterEntry>>,
    pub(super) global_parameters: Vec<Entry<NamedEntry>>,
    pub(super) users: Vec<Entry<NamedEntry>>,
    pub(super) permissions: Vec<Entry<PermissionEntry>>,
    pub(super) topic_permissions: Vec<Entry<PermissionEntry>>,
    virtual_hosts: Vec<Entry<VirtualHostEntry>>,
}

impl Export {
    pub(super) fn take(sections: &mut Sections) -> Result<Self, FileError> {
        Ok(Self {
            is_from_server: VERSION_FIELDS.iter().any(|field| sections.nodes.contains_key(*field)),
            queues: sections.take("queues")?,
            exchanges: sections.take("exchanges")?,
            bindings: sections.take("bindings")?,
            policies: sections.take("policies")?,
            parameters: sections.take("parameters")?,
            global_parameters: sections.take("global_parameters")?,
            users: sections.take("users")?,
            permissions: sections.take("permissions")?,
            topic_permissions: sections.take("topic_permissions")?,
            virtual_hosts: sections.take("vhosts")?,
        })
    }

    /// Returns `classic`, `quorum` or `stream`.
    pub(super) fn queue_type<'a>(&'a self, queue: &'a Entry<QueueEntry>) -> &'a str {
        let declared = queue.fields.arguments.get("x-queue-type").and_then(Value::as_str);
        let default = || {
            let mut hosts = self.virtual_hosts.iter().map(|host| &host.fields);
            let host = hosts.find(|host| host.name == queue.virtual_host)?;
            host.metadata["default_queue_type"].as_str().or(host.default_queue_type.as_deref())
        };
        // Some versions write the name of a module, such as `rabbit_quorum_queue`.
        let name = declared.or(queue.fields.kind.as_deref()).or_else(default).unwrap_or_default();
        ["quorum", "stream"].into_iter().find(|kind| name.contains(kind)).unwrap_or("classic")
    }
}

#[derive(Deserialize)]
pub(super) struct QueueEntry {
    pub(super) name: String,
    #[serde(default = "yes")]
    pub(super) durable: bool,
    #[serde(default)]
    pub(super) auto_delete: bool,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Map<String, Value>,
    #[serde(rename = "type")]
    kind: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct ExchangeEntry {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(default = "yes")]
    pub(super) durable: bool,
    #[serde(default)]
    pub(super) auto_delete: bool,
    #[serde(default)]
    pub(super) internal: bool,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Map<String, Value>,
}

#[derive(Deserialize)]
pub(super) struct BindingEntry {
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) destination_type: String,
    #[serde(default)]
    pub(super) routing_key: String,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Map<String, Value>,
}

/// A policy, or the value of the parameter that holds an operator policy.
#[derive(Clone, Deserialize)]
pub(super) struct PolicyEntry {
    #[serde(default)]
    pub(super) name: String,
    pub(super) pattern: String,
    #[serde(rename = "apply-to", alias = "apply_to")]
    pub(super) apply_to: Option<String>,
    pub(super) priority: Option<i64>,
    #[serde(deserialize_with = "table")]
    pub(super) definition: Map<String, Value>,
}

#[derive(Deserialize)]
pub(super) struct ParameterEntry {
    pub(super) component: String,
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: Value,
}

#[derive(Deserialize)]
pub(super) struct NamedEntry {
    pub(super) name: String,
}

#[derive(Deserialize)]
pub(super) struct PermissionEntry {
    pub(super) user: String,
}

#[derive(Deserialize)]
struct VirtualHostEntry {
    name: String,
    default_queue_type: Option<String>,
    #[serde(default)]
    metadata: Value,
}

const fn yes() -> bool {
    true
}

/// Deserializes an object. Erlang's encoder can write one as a list of pairs, and so an empty one
/// as `[]`.
fn table<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Map<String, Value>, D::Error> {
    let invalid = || D::Error::custom("arguments and policy definitions must be objects");
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(Map::new()),
        Value::Object(table) => Ok(table),
        pairs @ Value::Array(_) => {
            let pairs = Vec::<(String, Value)>::deserialize(pairs).map_err(|_| invalid())?;
            Ok(pairs.into_iter().collect())
        }
        _ => Err(invalid()),
    }
}
