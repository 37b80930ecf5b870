//! Writes one topic or queue to an [extract](archive::extract), with its settings in the form of this API.

use archive::extract::{ExtractWriter, Item, Part};
use broker_core::Broker;
use broker_core::partial_restore::extract::{self, ExtractResult, Extraction};
use chassis::problem::Problem;
use client::webhook::sign;
use messaging::capture::CaptureTarget;
use messaging::ids::Name;
use messaging::routing::Destination;

use super::{queues, settings, topics};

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
            writer.write(&Item::Settings(document.to_string()))?;
            if topic.settings.follows_kafka_rules() {
                writer.write(&Item::Warning(KAFKA_RULES.to_owned()))?;
            }
            for (name, subscription) in &topic.subscriptions {
                let mut spec = settings::subscription_spec(&subscription.entry);
                if let (Some(push), Some(stored)) = (&mut spec.push, &subscription.entry.push) {
                    push.secret = Some(sign::encode(&stored.secret.0));
                }
                let settings = serde_json::to_string(&spec)?;
                writer.write(&Item::Subscription { name: name.to_string(), settings })?;
                if let Some(forward) = directory.routing.forward(subscription.entry.id) {
                    writer.write(&Item::Warning(format!(
                        "subscription `{name}` forwarded to exchange `{}`, which is not restored; \
                         set its `forward` again",
                        forward.exchange
                    )))?;
                }
            }
            if directory.captures.table().contains_key(&CaptureTarget::Topic(name.clone())) {
                writer.write(&Item::Warning(CAPTURE.to_owned()))?;
            }
            if directory.routing.bindings_to(&Destination::Topic(name)).next().is_some() {
                writer.write(&Item::Warning(BINDINGS.to_owned()))?;
            }
            extract::topic(broker, &topic, &mut writer).await?;
        }
        Part::Queue(name) => {
            let name = Name::extended(name)?;
            let queue = directory.queue(&name).map_err(|_| absent("queue", &name))?;
            let view = queues::view(broker, &name).await.map_err(detail)?;
            let mut document = serde_json::to_value(&view.response.queue.config)?;
            // A `PUT` accepts such a queue only with this field.
            if queue.name.is_extended() || queue.entry.config.ttl_ms == Some(0) {
                document["options"] = serde_json::json!({});
            }
            writer.write(&Item::Settings(document.to_string()))?;
            if view.options.is_some() {
                writer.write(&Item::Warning(QUEUE_OPTIONS.to_owned()))?;
            }
            if !queue.entry.notes.is_empty() {
                writer.write(&Item::Warning(SQS_METADATA.to_owned()))?;
            }
            if directory.captures.table().contains_key(&CaptureTarget::Queue(name.clone())) {
                writer.write(&Item::Warning(CAPTURE.to_owned()))?;
            }
            if directory.routing.bindings_to(&Destination::Queue(name)).next().is_some() {
                writer.write(&Item::Warning(BINDINGS.to_owned()))?;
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

const BINDINGS: &str = "the bindings from exchanges are not restored; create them again";

const CAPTURE: &str = "the capture of live subjects is not restored; set it again";

const QUEUE_OPTIONS: &str = "the queue's `options` are not restored, because a lifetime or a length \
    limit could remove the restored messages; set them with PATCH afterwards";

fn detail(problem: Problem) -> String {
    problem.details().detail.clone()
}
