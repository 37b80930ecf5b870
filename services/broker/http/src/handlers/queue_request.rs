//! Converts the body of a `PUT`, a `PATCH` or a plan of a queue to its definition.

use api::broker::QueueSpec;
use api::problem::Code;
use broker_core::Broker;
use broker_core::catalog::QueueDefinition;
use broker_core::directory::INTERNAL_QUEUES;
use broker_core::queues::access::may_dead_letter;
use chassis::Caller;
use chassis::extract::{MergePatch, Replacement, decode_json};
use chassis::problem::Problem;
use messaging::catalog::{Catalog, MAX_REPLICAS, QueueEntry};
use messaging::config::QueueConfig;
use messaging::ids::Name;
use messaging::queue::{Declaration, QueueOptions};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::authz::may_send_to;
use super::patch::drop_replaced_retry;
use super::queue_options::{DeclarationView, DeclareSpec, OptionsSpec};
use super::settings::{self, invalid};

const OPTIONS: &str = "options";
const DECLARE: &str = "declare";
/// The fields that are not part of a [`QueueSpec`]: those that `GET` adds, and the extensions.
const OTHER_FIELDS: &[&str] = &[
    "created_at",
    "stats",
    "placement",
    "pinned_bytes",
    "consumers",
    "declaration",
    "owner",
    OPTIONS,
    DECLARE,
];

/// The settings of a queue, with its options.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct QueueRequest {
    #[serde(flatten)]
    spec: QueueSpec,
    #[serde(flatten)]
    #[schema(inline)]
    extensions: Extensions,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
struct Extensions {
    /// Replaces the options. If omitted, the queue keeps its options.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    options: Option<OptionsSpec>,
    /// Alone or with `replicas`, gives the queue the settings of this declaration. With other settings,
    /// it only sets the declaration that AMQP clients must repeat. Not for `PATCH`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    declare: Option<DeclareSpec>,
}

impl QueueRequest {
    pub(super) fn of_put(name: &Name, body: &Replacement) -> Result<Self, Problem> {
        let spec = body.settings(&[("name", name.as_str())], OTHER_FIELDS)?;
        // The response to `GET` has the options beside `config`.
        Ok(Self { spec, extensions: body.settings(&[], &["config"])? })
    }

    pub(super) fn of_plan(json: &[u8]) -> Result<Self, Problem> {
        let mut fields: Map<String, Value> = serde_json::from_slice(json).unwrap_or_default();
        let count = fields.len();
        fields.retain(|field, _| field != OPTIONS && field != DECLARE);
        if fields.len() == count {
            return Ok(Self { spec: decode_json(json)?, extensions: Extensions::default() });
        }
        let spec = decode_json(Value::Object(fields).to_string().as_bytes())?;
        Ok(Self { spec, extensions: decode_json(json)? })
    }

    pub(super) fn of_patch(
        queue: &QueueEntry,
        options: &QueueOptions,
        patch: &MergePatch,
    ) -> Result<Self, Problem> {
        let mut document = patch.document().clone();
        let options_patch = document.as_object_mut().and_then(|fields| fields.remove(OPTIONS));
        let stored = stored_spec(queue);
        let mut spec = MergePatch::new(document).apply(&stored)?;
        drop_replaced_retry(stored.retry.as_ref(), spec.retry.as_mut());
        let mut extensions = Extensions::default();
        if let Some(options_patch) = options_patch {
            let stored = Extensions { options: OptionsSpec::of(options), declare: None };
            let patched = MergePatch::new(json!({ OPTIONS: options_patch })).apply(&stored)?;
            let mut patched = patched.options.unwrap_or_default();
            if options_patch["length_limit"]["overflow"].is_null() {
                patched.drop_empty_length_limit();
            }
            extensions.options = Some(patched);
        }
        Ok(Self { spec, extensions })
    }

    /// Validates and authorizes the request against the queue's current state in `catalog`.
    pub(super) fn definition(
        self,
        broker: &Broker,
        caller: &Caller,
        catalog: &Catalog,
        name: &Name,
    ) -> Result<QueueDefinition, Problem> {
        let Self { spec, extensions: Extensions { options: options_spec, declare } } = self;
        let is_extended = options_spec.is_some() || declare.is_some();
        if is_extended && INTERNAL_QUEUES.contains(&name.as_str()) {
            return Err(invalid(format!("the internal queue `{name}` cannot have options")));
        }
        let mut copies = broker.catalog.replica_request(settings::replicas(spec.replicas)?);
        let stored = catalog.queue_options().get(name).cloned().unwrap_or_default();
        let mut options = QueueOptions::clone(&stored);
        let has_settings = options_spec.is_some()
            || QueueSpec { replicas: None, ..spec.clone() } != QueueSpec::default();
        let complete = |declaration: Declaration| match &stored.declaration {
            Some(current) => declaration
                .replacing(current, name)
                .map_err(|error| Problem::new(Code::Conflict, error)),
            // An export has all settings, and records the defaults if its queue had them.
            None if has_settings => Ok(declaration),
            None => Ok(declaration.with_defaults()),
        };
        let config = match &declare {
            Some(declare) if !has_settings => {
                let effective = complete(declare.effective()?)?;
                options = effective.options(&declare.namespace);
                options.owner = stored.owner;
                copies.default = effective.replicas().unwrap_or(copies.default).min(MAX_REPLICAS);
                effective.config()
            }
            Some(declare) if declare.has_overrides() => {
                return Err(invalid("declare.overrides cannot be combined with other settings"));
            }
            _ => config(spec, catalog.queues().get(name).map(|queue| &queue.config), is_extended)?,
        };
        if let Some(options_spec) = options_spec {
            options_spec.write_to(&mut options)?;
        }
        if let Some(declare) = declare {
            options.declaration = Some(complete(declare.declared()?)?);
        }
        may_send_to(caller, config.dead_letter.as_ref())?;
        may_dead_letter(caller, &options)?;
        let options = is_extended.then_some(options);
        Ok(QueueDefinition { name: name.clone(), config, options, copies })
    }
}

/// Validates the settings. A TTL of 0 needs a request with options, or a queue that already has it.
fn config(
    mut spec: QueueSpec,
    stored: Option<&QueueConfig>,
    is_extended: bool,
) -> Result<QueueConfig, Problem> {
    let allows_zero_ttl = is_extended || stored.is_some_and(|stored| stored.ttl_ms == Some(0));
    if !allows_zero_ttl || spec.message_ttl_seconds != Some(0.0) {
        return settings::replace_queue(spec, stored);
    }
    // The shortest TTL that the validation accepts, which also excludes every delay.
    spec.message_ttl_seconds = Some(0.001);
    Ok(QueueConfig { ttl_ms: Some(0), ..settings::replace_queue(spec, stored)? })
}

/// The settings of a queue, as `GET` returns them under `config`.
pub(super) fn stored_spec(queue: &QueueEntry) -> QueueSpec {
    QueueSpec { replicas: Some(queue.replicas.into()), ..settings::queue_spec(&queue.config) }
}

/// The settings of a queue as a plan compares them, or `None` if it does not exist.
pub(super) fn planned_settings(catalog: &Catalog, name: &Name) -> Option<Value> {
    let mut settings = json!(stored_spec(catalog.queues().get(name)?));
    let Some(options) = catalog.queue_options().get(name) else { return Some(settings) };
    if let Some(spec) = OptionsSpec::of(options) {
        settings[OPTIONS] = json!(spec);
    }
    if let Some(declaration) = &options.declaration {
        settings[DECLARE] = json!(DeclarationView::from(declaration));
    }
    Some(settings)
}
