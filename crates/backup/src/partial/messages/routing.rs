//! Restores the bindings of a topic or queue, and selects the options that a restored queue gets.
//!
//! A copy under another name is not connected to any exchange. It would otherwise receive live
//! messages, and pass its archived ones to live consumers.

use anyhow::Result;
use client::http::{Client, Method, Path};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::MessageRestore;
use crate::commands::count;
use crate::partial::live::is_rejection;
use crate::partial::report::Report;

const BINDINGS_ROUTE: &str = "/v1/exchanges/{name}/bindings";
/// The options with which a queue could remove the restored messages, or delete itself.
const DESTRUCTIVE_OPTIONS: [&str; 3] = ["auto_delete", "expires_after_seconds", "length_limit"];

/// A binding that ends at the archived topic or queue.
#[derive(Deserialize)]
struct Binding {
    source: String,
    settings: Value,
}

pub(super) struct Bindings(Vec<Binding>);

impl Bindings {
    /// Removes the bindings from the settings in an extract.
    pub(super) fn take(settings: &mut Value) -> Result<Self> {
        let bindings = settings.as_object_mut().and_then(|fields| fields.remove("bindings"));
        Ok(Self(bindings.map(serde_json::from_value).transpose()?.unwrap_or_default()))
    }

    /// Omits the bindings unless the restore creates the target under its archived name.
    pub(super) fn plan(&mut self, is_recreated: bool, report: &mut Report) {
        if !is_recreated && !self.0.is_empty() {
            let omitted = count(self.0.len() as u64, "archived binding");
            report
                .warnings
                .push(format!("the target is a copy or exists, so it does not get {omitted}"));
            self.0.clear();
        }
    }

    /// Creates the bindings. They follow the messages, so that no live message precedes those.
    pub(super) async fn restore(
        &self,
        restore: &MessageRestore<'_>,
        report: &mut Report,
    ) -> Result<()> {
        for Binding { source, settings } in &self.0 {
            let path = Path::fill(BINDINGS_ROUTE, &[source])?;
            let bind = |client: &Client| client.call(Method::POST, path.clone()).json(settings);
            match restore.job.live.write(bind).await {
                Ok(_) => (),
                Err(error) if is_rejection(&error) => report.add_shortfall(format!(
                    "the binding {settings} of exchange {source:?} is omitted: {error:#}"
                )),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Removes the options that a new queue must not get from its settings, and reports their values.
pub(super) fn drop_unsafe_options(settings: &mut Value, is_copy: bool, report: &mut Report) {
    let Some(options) = settings.get_mut("options").and_then(Value::as_object_mut) else { return };
    let mut omitted = Map::new();
    for name in DESTRUCTIVE_OPTIONS {
        omitted.extend(options.remove_entry(name));
    }
    if !omitted.is_empty() {
        let patch = json!({ "options": omitted });
        report.warnings.push(format!(
            "the options that could remove the restored messages are omitted; to set them, PATCH the \
             queue with {patch}"
        ));
    }
    if is_copy && options.remove("dead_letter_exchange").is_some() {
        let warning = "the option `dead_letter_exchange` is omitted, because the exchange would \
                       receive the messages of a copy";
        report.warnings.push(warning.to_owned());
        // Without a dead-letter exchange, the limit would discard messages.
        if let Some(fields) = settings.as_object_mut() {
            fields.remove("max_deliveries");
        }
    }
}
