//! Translates RabbitMQ's exported definitions into queues, exchanges and bindings.
//!
//! - `format`: the entries of such a file.
//! - `policies`: turns policies into the settings of the queues and exchanges that they match.
//! - `policy_pattern`: finds the patterns that cannot match a later resource.
//! - `unsupported`: names the users, permissions and parameters, which are not imported.
//!
//! **Invariant:** an entry that affects clients is either imported or named as an omission. An
//! omission has only names, because users and shovels have credentials in their other fields.

mod format;
mod policies;
mod policy_pattern;
#[cfg(test)]
mod tests;
mod unsupported;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

pub(super) use self::format::is_definitions;
use self::format::{BindingEntry, Entry, ExchangeEntry, Export, QueueEntry, Sections};
use self::policies::{ALTERNATE_EXCHANGE, Policies};
use super::file::{Document, FileError};
use super::omissions::Omissions;
use super::{Definition, Kind};

/// The matching rules that the broker has.
const EXCHANGE_TYPES: [&str; 5] = ["direct", "fanout", "topic", "headers", "x-jms-topic"];
/// The exchanges that every virtual host has. The empty name is the default exchange.
const BUILT_IN_EXCHANGES: [&str; 6] =
    ["", "amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];
const RESERVED_PREFIX: &str = "amq.";
/// The argument with which the broker keeps other virtual hosts from declaring the same name.
const OWNER_ARGUMENT: &str = "x-quartet-virtual-host";
/// The argument with which the broker accepts declarations that omit the alternate exchange.
const POLICY_ALTERNATE_ARGUMENT: &str = "x-quartet-alternate-from-policy";
const QUEUE_TYPE_ARGUMENT: &str = "x-queue-type";

/// The result of a translation.
pub(super) struct Import {
    /// Ordered by kind.
    pub(super) definitions: Vec<Definition>,
    pub(super) omissions: Omissions,
}

/// Translates a file. `virtual_host` applies to the entries that name none, as in the export of a
/// single virtual host.
pub(super) fn import(document: Document, virtual_host: Option<&str>) -> Result<Import, FileError> {
    let mut sections = Sections::new(document, virtual_host);
    let export = Export::take(&mut sections)?;
    let mut importer = Importer {
        export: &export,
        policies: Policies::new(&export)?,
        omissions: Omissions::default(),
        definitions: Vec::new(),
        origins: BTreeMap::new(),
        skipped: BTreeSet::new(),
    };
    for queue in &export.queues {
        importer.add_queue(queue)?;
    }
    for exchange in &export.exchanges {
        importer.add_exchange(exchange)?;
    }
    for binding in &export.bindings {
        importer.add_binding(binding)?;
    }
    importer.check_exchange_references();

    let Importer { policies, mut omissions, definitions, .. } = importer;
    policies.report(&mut omissions)?;
    unsupported::report_access_control(&export, &mut omissions);
    unsupported::report_parameters(&export, &mut omissions);
    for section in sections.remaining() {
        omissions.add("section", section, "the broker has no equivalent");
    }
    Ok(Import { definitions, omissions })
}

/// Returns the name prefix of a virtual host, as the AMQP listener forms it.
fn namespace(virtual_host: &str) -> String {
    if virtual_host == "/" { String::new() } else { format!("{virtual_host}.") }
}

/// A queue or an exchange of the file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    kind: &'static str,
    virtual_host: String,
    name: String,
}

impl Resource {
    fn new(kind: &Kind, virtual_host: &str, name: &str) -> Self {
        Self { kind: kind.name, virtual_host: virtual_host.to_owned(), name: name.to_owned() }
    }

    /// Returns the name in the broker.
    fn full_name(&self) -> String {
        namespace(&self.virtual_host) + &self.name
    }

    /// Adds the virtual host to the arguments, if another one could form the same full name.
    fn claim(&self, mut arguments: Map<String, Value>) -> Map<String, Value> {
        if self.full_name().contains('.') {
            arguments.insert(OWNER_ARGUMENT.to_owned(), self.virtual_host.as_str().into());
        }
        arguments
    }

    fn is_built_in(&self) -> bool {
        self.kind == Kind::EXCHANGE.name && BUILT_IN_EXCHANGES.contains(&self.name.as_str())
    }
}

struct Importer<'a> {
    export: &'a Export,
    policies: Policies<'a>,
    omissions: Omissions,
    definitions: Vec<Definition>,
    /// The virtual host of each imported resource, by its kind and its name in the broker.
    origins: BTreeMap<(&'static str, String), String>,
    skipped: BTreeSet<Resource>,
}

impl Importer<'_> {
    fn add_queue(&mut self, entry: &Entry<QueueEntry>) -> Result<(), FileError> {
        let queue = &entry.fields;
        let resource = Resource::new(&Kind::QUEUE, &entry.virtual_host, &queue.name);
        let queue_type = self.export.queue_type(entry);
        if queue_type == "stream" {
            self.skip(resource, "streams are not supported; use a topic");
            return Ok(());
        }
        if queue.name.starts_with(RESERVED_PREFIX) {
            self.skip(resource, "the server has named it for one client");
            return Ok(());
        }
        let mut declaration = json!({ "durable": queue.durable, "auto_delete": queue.auto_delete });
        let arguments = resource.claim(queue.arguments.clone());
        if !arguments.is_empty() {
            declaration["arguments"] = arguments.into();
        }
        if entry.virtual_host != "/" {
            declaration["namespace"] = namespace(&entry.virtual_host).into();
        }
        let mut overrides = self.policies.queue_arguments(entry, queue_type)?;
        // The type can come from another field, or from the virtual host.
        let declared_type = queue.arguments.get(QUEUE_TYPE_ARGUMENT).and_then(Value::as_str);
        if queue_type == "quorum" && declared_type != Some(queue_type) {
            overrides.insert(QUEUE_TYPE_ARGUMENT.to_owned(), queue_type.into());
        }
        if !overrides.is_empty() {
            declaration["overrides"] = overrides.into();
        }
        self.define(&Kind::QUEUE, &resource, json!({ "declare": declaration }), entry.line)
    }

    fn add_exchange(&mut self, entry: &Entry<ExchangeEntry>) -> Result<(), FileError> {
        let exchange = &entry.fields;
        let resource = Resource::new(&Kind::EXCHANGE, &entry.virtual_host, &exchange.name);
        if resource.is_built_in() {
            return Ok(());
        }
        // Every export has `amq.rabbitmq.log`, so only the bindings of such an exchange are named.
        if exchange.name.starts_with(RESERVED_PREFIX) {
            self.skipped.insert(resource);
            return Ok(());
        }
        let delayed_type = exchange.arguments.get("x-delayed-type").and_then(Value::as_str);
        let rule = match exchange.kind.as_str() {
            // The broker reports a missing argument.
            "x-delayed-message" => delayed_type,
            kind => Some(kind),
        };
        if let Some(rule) = rule.filter(|rule| !EXCHANGE_TYPES.contains(rule)) {
            let reason = format!("the type {rule} comes from a plugin");
            self.skip(resource, &reason);
            return Ok(());
        }
        let mut settings = json!({ "type": exchange.kind });
        if !exchange.durable {
            settings["durable"] = false.into();
        }
        if exchange.auto_delete {
            settings["auto_delete"] = true.into();
        }
        if exchange.internal {
            settings["internal"] = true.into();
        }
        let mut arguments = resource.claim(exchange.arguments.clone());
        let from_policy = self.policies.alternate_exchange(entry)?;
        let declared = arguments.remove(ALTERNATE_EXCHANGE);
        if declared.is_none() && from_policy.is_some() {
            arguments.insert(POLICY_ALTERNATE_ARGUMENT.to_owned(), true.into());
        }
        if let Some(alternate) = declared.or(from_policy).filter(|name| name != "") {
            // The broker rejects a value of another type, and names the setting.
            settings["alternate_exchange"] = match alternate.as_str() {
                Some(name) => (namespace(&entry.virtual_host) + name).into(),
                None => alternate,
            };
        }
        if !arguments.is_empty() {
            settings["arguments"] = arguments.into();
        }
        self.define(&Kind::EXCHANGE, &resource, settings, entry.line)
    }

    fn add_binding(&mut self, entry: &Entry<BindingEntry>) -> Result<(), FileError> {
        let binding = &entry.fields;
        let kind = match binding.destination_type.as_str() {
            "queue" => &Kind::QUEUE,
            "exchange" => &Kind::EXCHANGE,
            other => {
                let message =
                    format!("bindings: destination_type must be queue or exchange, not `{other}`");
                return Err(FileError { line: entry.line, message });
            }
        };
        // The default exchange routes to every queue without a binding.
        if binding.source.is_empty() {
            return Ok(());
        }
        let source = Resource::new(&Kind::EXCHANGE, &entry.virtual_host, &binding.source);
        let destination = Resource::new(kind, &entry.virtual_host, &binding.destination);
        if let Some(reason) = self.absence(&source).or_else(|| self.absence(&destination)) {
            let name = format!("{} -> {}", source.full_name(), destination.full_name());
            self.omissions.add("binding", name, &reason);
            return Ok(());
        }
        let mut settings =
            json!({ "destination_type": kind.name, "destination": destination.full_name() });
        if !binding.routing_key.is_empty() {
            settings["routing_key"] = binding.routing_key.as_str().into();
        }
        if !binding.arguments.is_empty() {
            settings["arguments"] = binding.arguments.clone().into();
        }
        let definition = Definition::new(&Kind::BINDING, source.full_name(), settings, entry.line);
        self.definitions.push(definition);
        Ok(())
    }

    /// Returns the reason why a binding cannot refer to the resource, if there is one. A handwritten
    /// file may refer to a resource that the broker already has.
    fn absence(&self, resource: &Resource) -> Option<String> {
        let kind = resource.kind;
        let name = resource.full_name();
        if self.skipped.contains(resource) {
            return Some(format!("{kind} {name} is not imported"));
        }
        let origin = self.origins.get(&(kind, name.clone()));
        let is_imported = origin == Some(&resource.virtual_host) || resource.is_built_in();
        if is_imported || !self.export.is_from_server {
            return None;
        }
        Some(format!(
            "the file lacks {kind} {name}; `rabbitmqctl` omits internal exchanges, which the \
             management UI exports, and both omit exclusive queues"
        ))
    }

    /// Names the queues and exchanges that would pass messages to an exchange that is not imported.
    fn check_exchange_references(&mut self) {
        let exchanges = self.skipped.iter().filter(|skipped| skipped.kind == Kind::EXCHANGE.name);
        let skipped: BTreeSet<String> = exchanges.map(Resource::full_name).collect();
        for definition in &self.definitions {
            let Some(target) = next_exchange(&definition.settings) else { continue };
            if skipped.contains(&target) {
                let reason =
                    format!("exchange {target} is not imported, so messages to it are lost");
                self.omissions.add("route from", definition.to_string(), &reason);
            }
        }
    }

    fn skip(&mut self, resource: Resource, reason: &str) {
        self.omissions.add(resource.kind, resource.full_name(), reason);
        self.skipped.insert(resource);
    }

    fn define(
        &mut self,
        kind: &'static Kind,
        resource: &Resource,
        settings: Value,
        line: usize,
    ) -> Result<(), FileError> {
        let name = resource.full_name();
        let virtual_host = &resource.virtual_host;
        let message = match self.origins.insert((kind.name, name.clone()), virtual_host.clone()) {
            None => {
                self.definitions.push(Definition::new(kind, name, settings, line));
                return Ok(());
            }
            Some(other) if other == *virtual_host => {
                format!("{} {name} is defined twice", kind.name)
            }
            Some(other) => format!(
                "the virtual hosts `{other}` and `{virtual_host}` each have a {} that would get \
                 the name `{name}`; rename one of them",
                kind.name
            ),
        };
        Err(FileError { line, message })
    }
}

/// Returns the full name of the alternate exchange or the dead-letter exchange in `settings`.
fn next_exchange(settings: &Value) -> Option<String> {
    const ARGUMENT: &str = "x-dead-letter-exchange";
    if let Some(alternate) = settings["alternate_exchange"].as_str() {
        return Some(alternate.to_owned());
    }
    let declaration = &settings["declare"];
    let from_policy = declaration["overrides"][ARGUMENT].as_str();
    let name = from_policy.or(declaration["arguments"][ARGUMENT].as_str())?;
    Some(format!("{}{name}", declaration["namespace"].as_str().unwrap_or_default()))
}
