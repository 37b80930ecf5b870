//! Writes one topic or queue to an [extract](archive::extract), with its settings in the form of this API.

use std::sync::Arc;

use archive::extract::{ExtractWriter, Item, Part};
use broker_core::Broker;
use broker_core::directory::Directory;
use broker_core::partial_restore::extract::{self, ExtractResult, Extraction};
use chassis::problem::Problem;
use client::webhook::sign;
use messaging::capture::CaptureTarget;
use messaging::ids::Name;
use messaging::routing::{Binding, Destination};
use serde_json::{Value, json};

use super::exchanges::bindings::BindingSettings;
use super::exchanges::forwarding::{FORWARD, ForwardSettings};
use super::queue_options::DeclarationView;
use super::{queues, settings, topics};

/// The field beside the settings that has the bindings.
const BINDINGS: &str = "bindings";
/// The field beside the settings that tells a queue from earlier and later ones of the same name.
const INCARNATION: &str = "incarnation";

/// Fills the extract from a broker that was started passively.
pub async fn write_extract(broker: &Broker, extraction: &Extraction) -> ExtractResult {
    let (mut writer, part) = ExtractWriter::open(&extraction.file)?;
    let directory = broker.node.current_directory().await?;
    let time = archive::format_time(extraction.time_ms);
    let absent = |kind: &str, name: &Name| {
        format!(
            "the archive has no {kind} `{name}` at {time}; `quartet backup operations` shows the \
             time before a deletion, for --until"
        )
    };
    match part {
        Part::Topic(name) => {
            let name: Name = name.parse()?;
            let topic = directory.topic(&name).map_err(|_| absent("topic", &name))?;
            let view = topics::view(broker, &name).await.map_err(detail)?;
            let mut document = serde_json::to_value(view)?;
            // A `PUT` ignores the statistics, but rejects another name.
            if let Some(fields) = document.as_object_mut() {
                fields.remove("name");
            }
            document[BINDINGS] = bindings(&directory, &Destination::Topic(name.clone()));
            writer.write(&Item::Settings(document.to_string()))?;
            if topic.settings.follows_kafka_rules() {
                writer.write(&Item::Warning(KAFKA_RULES.to_owned()))?;
            }
            for (name, subscription) in &topic.subscriptions {
                let mut spec = settings::subscription_spec(&subscription.entry);
                if let (Some(push), Some(stored)) = (&mut spec.push, &subscription.entry.push) {
                    push.secret = Some(sign::encode(&stored.secret.0));
                }
                let mut settings = serde_json::to_value(spec)?;
                if let Some(forward) = directory.routing.forward(subscription.entry.id) {
                    settings[FORWARD] = json!(ForwardSettings::of(forward));
                }
                let settings = settings.to_string();
                writer.write(&Item::Subscription { name: name.to_string(), settings })?;
            }
            if directory.captures.table().contains_key(&CaptureTarget::Topic(name)) {
                writer.write(&Item::Warning(CAPTURE.to_owned()))?;
            }
            extract::topic(broker, &topic, &mut writer).await?;
        }
        Part::Queue(name) => {
            let name = Name::extended(name)?;
            let queue = directory.queue(&name).map_err(|_| absent("queue", &name))?;
            let view = queues::view(broker, &name).await.map_err(detail)?;
            let mut document = serde_json::to_value(&view.response.queue.config)?;
            // A `PUT` accepts such a name or TTL only with this field.
            let needs_options = queue.name.is_extended() || queue.entry.config.ttl_ms == Some(0);
            if needs_options || view.options.is_some() {
                document["options"] = json!(view.options.unwrap_or_default());
            }
            if let Some(declaration) = &queue.options.declaration {
                document["declare"] = json!(DeclarationView::from(declaration));
            }
            document[INCARNATION] = json!(queue.entry.created_ms);
            document[BINDINGS] = bindings(&directory, &Destination::Queue(name.clone()));
            writer.write(&Item::Settings(document.to_string()))?;
            if !queue.entry.notes.is_empty() {
                writer.write(&Item::Warning(SQS_METADATA.to_owned()))?;
            }
            if directory.captures.table().contains_key(&CaptureTarget::Queue(name)) {
                writer.write(&Item::Warning(CAPTURE.to_owned()))?;
            }
            extract::queue(broker, &queue, extraction, &mut writer).await?;
        }
        _ => return Err("the broker has only topics and queues".into()),
    }
    Ok(writer.finish(extraction.time_ms)?)
}

const KAFKA_RULES: &str = "a Kafka client created the archived topic, but a topic that this command \
    creates follows the broker's retention rules; to keep Kafka's, create it with a Kafka client first";

const SQS_METADATA: &str = "the queue's SQS tags, and the attributes that only the SQS API has, are \
    not restored";

const CAPTURE: &str = "the capture of live subjects is not restored; set it again";

/// Returns the bindings that end at a queue or topic, each as the body of its `POST` with its source.
fn bindings(directory: &Directory, destination: &Destination) -> Value {
    let describe = |binding: &Arc<Binding>| json!({ "source": binding.source.as_str(), "settings": BindingSettings::of(binding) });
    directory.routing.bindings_to(destination).map(describe).collect()
}

fn detail(problem: Problem) -> String {
    problem.details().detail.clone()
}
