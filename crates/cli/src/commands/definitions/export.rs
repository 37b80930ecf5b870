//! `quartet export`: prints the definitions of all resources.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use api::broker::{REPLY_QUEUE, StorageLimitList};
use client::broker::{Binding, BrokerRequests, DestinationType};
use client::request::Request;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{JSON_SETTINGS, Kind, diff};
use crate::cluster::Service;
use crate::commands::queue::has_extended_name;
use crate::commands::settings::{except, only};
use crate::commands::{IncompleteArgs, Session};
use crate::http;
use crate::output::{self, Output, note};

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Export only the resources of this service. Default: both.
    #[arg(long, value_name = "SERVICE", value_parser = ["broker", "gateway"])]
    only: Option<String>,
    #[command(flatten)]
    incomplete: IncompleteArgs,
}

/// The exported document.
#[derive(Default)]
struct Document(Map<String, Value>);

pub(crate) async fn run(session: &Session, args: ExportArgs) -> anyhow::Result<()> {
    let is_wanted = |service: Service| args.only.as_ref().is_none_or(|only| only == service.name());
    let mut document = Document::default();
    if is_wanted(Service::Broker) {
        document.add_broker(session).await.context(failure("broker", "gateway"))?;
    }
    if args.only.is_none() && !session.endpoints.may_serve(Service::Gateway) {
        args.incomplete.accept(
            "cannot export the routes, sites and methods, because no endpoint is a gateway (skip \
             them with --only broker)",
        )?;
    } else if is_wanted(Service::Gateway) {
        let rejected = document.add_gateway(session).await.context(failure("gateway", "broker"))?;
        if !rejected.is_empty() {
            let rejected = rejected.join("; ");
            args.incomplete
                .accept(format!("cannot export what the gateway rejects: {rejected}"))?;
        }
    }
    match session.output {
        Output::Json => session.output.json(&document.0),
        Output::Table => document.into_toml().map(|text| output::bytes(text.as_bytes())),
    }
}

fn failure(service: &str, other: &str) -> String {
    format!("cannot export from the {service} (skip it with --only {other})")
}

/// A list of resources.
#[derive(Default)]
struct ResourceList {
    /// Untyped JSON, which keeps the settings of a newer server.
    items: Vec<Value>,
    /// Describes each stored definition that the gateway ignores, and therefore does not list.
    rejected: Vec<String>,
}

async fn list<T>(request: Request<T>, kind: &Kind) -> anyhow::Result<ResourceList> {
    let mut list = match http::send(request).await {
        // A gateway of an older release has no sites.
        Err(error) if error.status == Some(404) && *kind == Kind::SITE => {
            return Ok(ResourceList::default());
        }
        response => http::json_value(&response?)?,
    };
    let refused: BTreeMap<String, String> =
        Deserialize::deserialize(&list["refused"]).unwrap_or_default();
    let rejected =
        refused.iter().map(|(name, reason)| format!("{} {name}: {reason}", kind.name)).collect();
    let items = list.get_mut(kind.section).and_then(Value::as_array_mut);
    let items = items.map(std::mem::take).context(http::UNEXPECTED_RESPONSE)?;
    Ok(ResourceList { items, rejected })
}

async fn storage_limits(broker: &BrokerRequests) -> anyhow::Result<StorageLimitList> {
    match http::send(broker.storage_limits()).await {
        // A broker of an older release has no storage limits and no default retention.
        Err(error) if error.status == Some(404) => Ok(StorageLimitList::default()),
        response => http::parse(&response?),
    }
}

fn name_of(view: &Value) -> &str {
    view["name"].as_str().unwrap_or_default()
}

/// Returns the body of a `PUT` that creates a queue like this one.
fn queue_settings(queue: &Value) -> Value {
    let mut settings = queue["config"].clone();
    if queue["options"].is_object() {
        settings["options"] = queue["options"].clone();
    } else if has_extended_name(name_of(queue)) {
        settings["options"] = json!({});
    }
    if queue["declaration"].is_object() {
        settings["declare"] = queue["declaration"].clone();
    }
    settings
}

/// Writes the settings that may contain `null` as JSON text, because TOML has no `null`.
fn quote_nulls(resource: &mut Value) {
    if let Some(bindings) = resource.as_array_mut() {
        bindings.iter_mut().for_each(quote_nulls);
        return;
    }
    for name in JSON_SETTINGS {
        if let Some(setting) = resource.get_mut(name)
            && setting.to_string().contains("null")
        {
            *setting = setting.to_string().into();
        }
    }
}

impl Document {
    async fn add_broker(&mut self, session: &Session) -> anyhow::Result<()> {
        let broker = session.broker()?;
        let brokers = http::fetch(broker.cluster()).await?.cluster.brokers.len() as u64;
        // The default number of replicas may exceed the number of brokers, but an explicit one not.
        let portable = |settings: Value| {
            if settings["replicas"].as_u64() > Some(brokers) {
                except(settings, &["replicas"])
            } else {
                settings
            }
        };
        let mut queue_names = BTreeSet::new();
        for queue in list(broker.queues(), &Kind::QUEUE).await?.items {
            let name = name_of(&queue);
            // The services create their internal queues themselves, and an exclusive queue exists
            // only as long as its connection.
            let is_internal = name == REPLY_QUEUE || name.starts_with("quartet.rpc");
            if !is_internal && queue["owner"].is_null() {
                self.add(&Kind::QUEUE, &[name], portable(queue_settings(&queue)));
                queue_names.insert(name.to_owned());
            }
        }
        self.add_routing(&broker, &queue_names).await?;
        self.add_captures(&broker, &queue_names).await?;
        let limits = storage_limits(&broker).await?;
        for limit in &limits.storage_limits {
            self.add(&Kind::STORAGE_LIMIT, &[&limit.prefix], json!({ "bytes": limit.bytes }));
        }
        for topic in list(broker.topics(), &Kind::TOPIC).await?.items {
            let name = name_of(&topic);
            let mut settings = portable(only(topic.clone(), crate::commands::topic::PUT_FIELDS));
            // A broker of 0.4.0 omits this value, which is not the default of a new topic.
            if settings["key_hash"].is_null() {
                settings["key_hash"] = "fnv".into();
            }
            // With a default retention, an omitted `retention` would not mean unlimited.
            if settings["retention"] == json!({}) && limits.default_retention.is_unlimited() {
                settings = except(settings, &["retention"]);
            }
            self.add(&Kind::TOPIC, &[name], settings);
            if topic["subscriptions"] == json!([]) {
                continue;
            }
            for view in list(broker.subscriptions(name), &Kind::SUBSCRIPTION).await?.items {
                let mut settings = view["config"].clone();
                if view["forward"].is_object() {
                    settings["forward"] = view["forward"].clone();
                }
                self.add(&Kind::SUBSCRIPTION, &[name, name_of(&view)], settings);
            }
        }
        Ok(())
    }

    /// Adds the exchanges, and the bindings except those to queues that are not in `queue_names`.
    async fn add_routing(
        &mut self,
        broker: &BrokerRequests,
        queue_names: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let exchanges = match http::send(broker.exchanges(None)).await {
            // A broker of an older release has no exchanges.
            Err(error) if error.status == Some(404) => return Ok(()),
            response => http::parse(&response?)?.exchanges,
        };
        for exchange in exchanges.iter().filter(|exchange| !exchange.built_in) {
            self.add(&Kind::EXCHANGE, &[&exchange.name], json!(exchange.spec));
        }
        let mut by_source: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for Binding { source, spec, .. } in http::fetch(broker.bindings(None)).await?.bindings {
            let is_queue = spec.destination_type == DestinationType::Queue;
            if !is_queue || queue_names.contains(&spec.destination) {
                by_source.entry(source).or_default().push(json!(spec));
            }
        }
        for (source, bindings) in by_source {
            self.add(&Kind::BINDING, &[&source], bindings.into());
        }
        Ok(())
    }

    /// Adds the captures, except those of queues that are not in `queue_names`.
    async fn add_captures(
        &mut self,
        broker: &BrokerRequests,
        queue_names: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let captures = match http::send(broker.captures(None)).await {
            // A broker of an older release has no captures.
            Err(error) if error.status == Some(404) => return Ok(()),
            response => http::parse(&response?)?.captures,
        };
        for capture in captures {
            let name = &capture.destination;
            if capture.destination_type == DestinationType::Topic {
                self.add(&Kind::TOPIC_CAPTURE, &[name], json!(capture.spec));
            } else if queue_names.contains(name) {
                self.add(&Kind::QUEUE_CAPTURE, &[name], json!(capture.spec));
            }
        }
        Ok(())
    }

    /// Omits built-in methods and the routes of the gateway's routes file, which no client can write.
    /// Returns the stored definitions that the gateway rejects.
    async fn add_gateway(&mut self, session: &Session) -> anyhow::Result<Vec<String>> {
        let gateway = session.gateway()?;
        let routes = list(gateway.route_definitions(), &Kind::ROUTE).await?;
        for route in routes.items.iter().filter(|route| route["source"] != "file") {
            if route["auth"]["basic"].is_object() {
                let name = name_of(route);
                note!(
                    "note: the password hashes of route {name} are hidden; another cluster needs the real ones"
                );
            }
            self.add(&Kind::ROUTE, &[name_of(route)], except(route.clone(), &["name", "source"]));
        }
        let sites = list(gateway.sites(), &Kind::SITE).await?;
        for site in sites.items.iter().filter(|site| site["source"] != "file") {
            let settings = except(site.clone(), &["host", "source", "certificate_status"]);
            self.add(&Kind::SITE, &[site["host"].as_str().unwrap_or_default()], settings);
        }
        let methods = list(gateway.methods(), &Kind::METHOD).await?;
        for method in methods.items.iter().filter(|method| method["built_in"] != true) {
            let settings = except(method.clone(), &["name", "built_in"]);
            self.add(&Kind::METHOD, &[name_of(method)], settings);
        }
        Ok([routes.rejected, sites.rejected, methods.rejected].concat())
    }

    fn add(&mut self, kind: &Kind, names: &[&str], mut settings: Value) {
        for (path, value) in diff::flatten(&settings) {
            if diff::is_secret(&path, value) {
                let kind = kind.name;
                let name = names.join("/");
                note!("warning: {path} of {kind} {name} may be a credential; protect the export");
            }
        }
        if settings["policy"] == json!({}) {
            settings = except(settings, &["policy"]);
        }
        // Indexing creates the tables on the way, such as that of a subscription's topic.
        let mut table = self.0.entry(kind.section).or_insert(Value::Null);
        for name in names {
            table = &mut table[*name];
        }
        *table = settings;
    }

    /// Formats the sections in dependency order.
    fn into_toml(mut self) -> anyhow::Result<String> {
        for kind in [Kind::QUEUE, Kind::EXCHANGE, Kind::BINDING, Kind::METHOD] {
            let resources = self.0.get_mut(kind.section).and_then(Value::as_object_mut);
            resources.into_iter().flat_map(Map::values_mut).for_each(quote_nulls);
        }
        let sections = Kind::ALL.into_iter().filter_map(|kind| self.0.remove_entry(kind.section));
        let sections = sections.map(|section| toml::to_string(&Map::from_iter([section])));
        Ok(sections.collect::<Result<Vec<_>, _>>()?.join("\n"))
    }
}
