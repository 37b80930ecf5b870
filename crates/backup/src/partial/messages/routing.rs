//! Restores the bindings and the capture of a topic or queue, and selects the options of a new queue.
//!
//! A copy under another name is not connected to any exchange. It would otherwise receive live
//! messages, and pass its archived ones to live consumers.

use anyhow::Result;
use client::http::{Client, Method, Path};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::MessageRestore;
use crate::commands::count;
use crate::partial::live::{LiveCluster, is_rejection};
use crate::partial::report::Report;

const EXCHANGE_ROUTE: &str = "/v1/exchanges/{name}";
const BINDINGS_ROUTE: &str = "/v1/exchanges/{name}/bindings";
const BINDING_ROUTE: &str = "/v1/exchanges/{name}/bindings/{id}";
const TOPIC_CAPTURE_ROUTE: &str = "/v1/topics/{topic}/capture";
const QUEUE_CAPTURE_ROUTE: &str = "/v1/queues/{queue}/capture";
/// The options with which a queue could delete itself, and the restored messages with it.
const LIFETIME_OPTIONS: [&str; 2] = ["auto_delete", "expires_after_seconds"];
const LENGTH_LIMIT: &str = "length_limit";

/// A binding that ends at the archived topic or queue.
#[derive(Deserialize)]
struct Binding {
    /// The extract of release 0.3.0 lacks it.
    id: Option<String>,
    source: String,
    settings: Value,
    exchange: Option<AutoDeleteExchange>,
}

/// An exchange that is deleted with its last binding, and therefore with the target.
#[derive(Deserialize)]
struct AutoDeleteExchange {
    settings: Value,
    /// The number of bindings that end at the exchange.
    inputs: u64,
}

impl Binding {
    async fn exists(&self, live: &LiveCluster) -> Result<bool> {
        let Some(id) = &self.id else { return Ok(false) };
        let path = Path::fill(BINDING_ROUTE, &[self.source.as_str(), id.as_str()])?;
        Ok(live.find::<Value>(&path).await?.is_some())
    }

    /// Reports what the live cluster lacks for this binding. Returns true if it can be created.
    async fn plan(&self, live: &LiveCluster, report: &mut Report) -> Result<bool> {
        let Self { source, settings, .. } = self;
        if live.find::<Value>(&Path::fill(EXCHANGE_ROUTE, &[source.as_str()])?).await?.is_some() {
            return Ok(true);
        }
        let Some(exchange) = &self.exchange else {
            report.add_omission(format!(
                "the binding {settings} is omitted, because exchange {source:?} does not exist"
            ));
            return Ok(false);
        };
        if exchange.inputs > 0 {
            let omitted = count(exchange.inputs, "binding");
            report.add_omission(format!(
                "exchange {source:?} is restored without {omitted} from other exchanges"
            ));
        }
        Ok(true)
    }

    async fn create(&self, live: &LiveCluster) -> Result<()> {
        let source = self.source.as_str();
        let exchange = Path::fill(EXCHANGE_ROUTE, &[source])?;
        if let Some(AutoDeleteExchange { settings, .. }) = &self.exchange
            && live.find::<Value>(&exchange).await?.is_none()
        {
            live.write(|client| client.call(Method::PUT, exchange.clone()).json(settings)).await?;
        }
        let path = Path::fill(BINDINGS_ROUTE, &[source])?;
        let bind = |client: &Client| client.call(Method::POST, path.clone()).json(&self.settings);
        live.write(bind).await.map(drop)
    }
}

/// The ways in which live messages reach the target.
#[derive(Default)]
pub(super) struct Routing {
    bindings: Vec<Binding>,
    capture: Option<Value>,
}

impl Routing {
    /// Removes the bindings and the capture from the settings in an extract.
    pub(super) fn take(settings: &mut Value) -> Result<Self> {
        let mut remove = |name: &str| settings.as_object_mut()?.remove(name);
        let capture = remove("capture").filter(Value::is_object);
        let bindings =
            remove("bindings").map(serde_json::from_value::<Vec<Binding>>).transpose()?;
        Ok(Self { bindings: bindings.unwrap_or_default(), capture })
    }

    /// Keeps the bindings that a new target can get, and names the others.
    pub(super) async fn plan(&mut self, live: &LiveCluster, report: &mut Report) -> Result<()> {
        for binding in std::mem::take(&mut self.bindings) {
            if binding.plan(live, report).await? {
                self.bindings.push(binding);
            }
        }
        Ok(())
    }

    /// Leaves a copy or an existing target as it is, and names what it lacks.
    pub(super) async fn omit(
        &mut self,
        restore: &MessageRestore<'_>,
        report: &mut Report,
    ) -> Result<()> {
        let Self { bindings, capture } = std::mem::take(self);
        let live = restore.job.live;
        let is_copy = restore.source != restore.target;
        let target = if is_copy { "a copy" } else { "an existing target" };
        for binding in bindings {
            if is_copy || !binding.exists(live).await? {
                let Binding { source, settings, .. } = binding;
                report.add_omission(format!(
                    "{target} does not get the archived binding {settings} of exchange {source:?}"
                ));
            }
        }
        let Some(capture) = capture else { return Ok(()) };
        let path = restore.path(TOPIC_CAPTURE_ROUTE, QUEUE_CAPTURE_ROUTE)?;
        let current = live.find::<Value>(&path).await?.unwrap_or_default();
        if ["subjects", "acknowledge"].into_iter().any(|name| current[name] != capture[name]) {
            report.add_omission(format!("{target} does not get the archived capture {capture}"));
        }
        Ok(())
    }

    /// Connects the target. This follows the messages, so that no live message precedes those.
    pub(super) async fn restore(
        &self,
        restore: &MessageRestore<'_>,
        report: &mut Report,
    ) -> Result<()> {
        let live = restore.job.live;
        for binding in &self.bindings {
            let Binding { source, settings, .. } = binding;
            let created = binding.create(live).await;
            check(created, &format!("the binding {settings} of exchange {source:?}"), report)?;
        }
        let Some(capture) = &self.capture else { return Ok(()) };
        let path = restore.path(TOPIC_CAPTURE_ROUTE, QUEUE_CAPTURE_ROUTE)?;
        let reply = live.write(|client| client.call(Method::PUT, path.clone()).json(capture)).await;
        check(reply.map(drop), &format!("the capture {capture}"), report)
    }
}

/// Turns the rejection of a write into a shortfall.
fn check(outcome: Result<()>, subject: &str, report: &mut Report) -> Result<()> {
    match outcome {
        Err(error) if is_rejection(&error) => {
            report.add_shortfall(format!("{subject} is omitted: {error:#}"));
            Ok(())
        }
        outcome => outcome,
    }
}

fn exceeds(limit: &Value, report: &Report) -> bool {
    let sizes = [("messages", report.archived), ("bytes", report.bytes)];
    sizes.into_iter().any(|(unit, needed)| limit[unit].as_u64().is_some_and(|max| needed > max))
}

/// Removes the options that a new queue must not get from its settings, and reports their values.
pub(super) fn drop_unsafe_options(settings: &mut Value, is_copy: bool, report: &mut Report) {
    let Some(options) = settings.get_mut("options").and_then(Value::as_object_mut) else { return };
    let mut omitted = Map::new();
    for name in LIFETIME_OPTIONS {
        omitted.extend(options.remove_entry(name));
    }
    // The limit did not count the messages that were in flight.
    if options.get(LENGTH_LIMIT).is_some_and(|limit| is_copy || exceeds(limit, report)) {
        omitted.extend(options.remove_entry(LENGTH_LIMIT));
    }
    if !omitted.is_empty() {
        let patch = json!({ "options": omitted });
        report.add_omission(format!(
            "the options that could remove the restored messages are omitted; to set them, PATCH the \
             queue with {patch}"
        ));
    }
    if is_copy && options.remove("dead_letter_exchange").is_some() {
        let omission = "the option `dead_letter_exchange` is omitted, because the exchange would \
                       receive the messages of a copy";
        report.add_omission(omission.to_owned());
        // Without a dead-letter exchange, the limit would discard messages.
        if let Some(fields) = settings.as_object_mut() {
            fields.remove("max_deliveries");
        }
    }
}
