//! Writes one topic or queue to an [extract](archive::extract), with its settings in the form of this API.

use archive::extract::{ExtractWriter, Item, Part};
use archive::partial::{Detail, SqsMetadata};
use broker_core::Broker;
use broker_core::directory::{Directory, QueueHandle, TopicHandle};
use broker_core::encoding::arguments;
use broker_core::partial_restore::extract::{self, ExtractResult, Extraction};
use broker_core::partial_restore::state;
use chassis::problem::Problem;
use client::webhook::sign;
use messaging::capture::CaptureTarget;
use messaging::catalog::TopicSettings;
use messaging::ids::Name;
use messaging::routing::{Arguments, Destination};
use serde_json::{Value, json};

use super::captures::CaptureSettings;
use super::exchanges::ExchangeSettings;
use super::exchanges::bindings::BindingSettings;
use super::exchanges::forwarding::{FORWARD, ForwardSettings};
use super::queue_options::DeclarationView;
use super::{queues, settings, topics};

/// The field beside the settings that has the bindings.
const BINDINGS: &str = "bindings";
/// The field beside the settings that has the capture of live subjects.
const CAPTURE: &str = "capture";
/// The field beside the settings that tells a queue from earlier and later ones of the same name.
const INCARNATION: &str = "incarnation";
/// The field beside the settings that has the size of a queue's messages, as its capacity counts it.
const STORED_BYTES: &str = "stored_bytes";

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
            write_topic(broker, &topic, &mut writer).await?;
            write_subscriptions(broker, &topic, &mut writer)?;
            extract::topic(broker, &topic, &mut writer).await?;
        }
        Part::Queue(name) => {
            let name = Name::extended(name)?;
            let queue = directory.queue(&name).map_err(|_| absent("queue", &name))?;
            write_queue(broker, &queue, &mut writer).await?;
            extract::queue(broker, &queue, extraction, &mut writer).await?;
        }
        _ => return Err("the broker has only topics and queues".into()),
    }
    Ok(writer.finish(extraction.time_ms)?)
}

async fn write_topic(
    broker: &Broker,
    topic: &TopicHandle,
    writer: &mut ExtractWriter,
) -> ExtractResult {
    let view = topics::view(broker, &topic.name).await.map_err(detail)?;
    let directory = broker.node.directory();
    let mut document = serde_json::to_value(view)?;
    // A `PUT` ignores the statistics, but rejects another name.
    if let Some(fields) = document.as_object_mut() {
        fields.remove("name");
    }
    document[BINDINGS] = bindings(&directory, &Destination::Topic(topic.name.clone()), writer)?;
    document[CAPTURE] = capture(&directory, &CaptureTarget::Topic(topic.name.clone()));
    writer.write(&Item::Settings(document.to_string()))?;
    let retention_after_put =
        settings::retention(settings::retention_spec(topic.entry.retention)).unwrap_or_default();
    if topic.settings != TopicSettings::implied(topic.entry.compacted, retention_after_put) {
        writer.write(&Item::Detail(Detail::Topic(state::exact_topic(topic))))?;
    }
    Ok(())
}

fn write_subscriptions(
    broker: &Broker,
    topic: &TopicHandle,
    writer: &mut ExtractWriter,
) -> ExtractResult {
    let directory = broker.node.directory();
    for (name, subscription) in &topic.subscriptions {
        let mut spec = settings::subscription_spec(&subscription.entry);
        if let (Some(push), Some(stored)) = (&mut spec.push, &subscription.entry.push) {
            push.secret = Some(sign::encode(&stored.secret.0));
            if stored.paused.is_some() {
                writer.write(&Item::Omission(format!(
                    "the webhook of subscription `{name}` was paused, but a restored webhook runs"
                )))?;
            }
            if stored.secrets(broker.node.now_ms()).count() > 1 {
                writer.write(&Item::Omission(format!(
                    "the previous webhook secret of subscription `{name}` is not restored"
                )))?;
            }
        }
        let mut settings = serde_json::to_value(spec)?;
        if let Some(forward) = directory.routing.forward(subscription.entry.id) {
            settings[FORWARD] = json!(ForwardSettings::of(forward));
        }
        let settings = settings.to_string();
        writer.write(&Item::Subscription { name: name.to_string(), settings })?;
    }
    Ok(())
}

async fn write_queue(
    broker: &Broker,
    queue: &QueueHandle,
    writer: &mut ExtractWriter,
) -> ExtractResult {
    let view = queues::view(broker, &queue.name).await.map_err(detail)?;
    let directory = broker.node.directory();
    let mut document = serde_json::to_value(&view.response.queue.config)?;
    document[STORED_BYTES] = json!(view.response.queue.stats.bytes);
    // A `PUT` accepts such a name or TTL only with this field.
    let needs_options = queue.name.is_extended() || queue.entry.config.ttl_ms == Some(0);
    if needs_options || view.options.is_some() {
        document["options"] = json!(view.options.unwrap_or_default());
    }
    if let Some(declaration) = &queue.options.declaration {
        document["declare"] = json!(DeclarationView::from(declaration));
        check_types(declaration.arguments(), "the queue", writer)?;
    }
    document[INCARNATION] = json!(queue.entry.created_ms);
    document[BINDINGS] = bindings(&directory, &Destination::Queue(queue.name.clone()), writer)?;
    document[CAPTURE] = capture(&directory, &CaptureTarget::Queue(queue.name.clone()));
    writer.write(&Item::Settings(document.to_string()))?;
    let metadata = state::sqs_metadata(queue);
    if metadata != SqsMetadata::default() {
        writer.write(&Item::Detail(Detail::Sqs(metadata)))?;
    }
    if queue.options.owner.is_some() {
        let warning = "the queue was exclusive to one connection, but a restored queue is not";
        writer.write(&Item::Warning(warning.to_owned()))?;
    }
    Ok(())
}

fn capture(directory: &Directory, target: &CaptureTarget) -> Value {
    match directory.captures.table().get(target) {
        Some(capture) => json!(CaptureSettings::of(capture)),
        None => Value::Null,
    }
}

/// Returns the bindings that end at a queue or topic, each as the body of its `POST` with its source.
fn bindings(
    directory: &Directory,
    destination: &Destination,
    writer: &mut ExtractWriter,
) -> ExtractResult<Value> {
    let routing = &directory.routing;
    let mut documents = Vec::new();
    for binding in routing.bindings_to(destination) {
        let source = &binding.source;
        check_types(&binding.arguments, &format!("a binding of exchange `{source}`"), writer)?;
        let settings = BindingSettings::of(binding);
        let mut document =
            json!({ "id": binding.id(), "source": source.as_str(), "settings": settings });
        if let Some(exchange) =
            routing.exchange(source).filter(|exchange| exchange.spec.auto_delete)
        {
            let inputs = routing.bindings_to(&Destination::Exchange(source.clone())).count();
            document["exchange"] =
                json!({ "settings": ExchangeSettings::of(&exchange.spec), "inputs": inputs });
        }
        documents.push(document);
    }
    Ok(Value::Array(documents))
}

/// Reports the AMQP arguments whose types JSON lacks.
fn check_types(typed: &Arguments, owner: &str, writer: &mut ExtractWriter) -> ExtractResult {
    if arguments::from_json(&arguments::to_json(typed)) != *typed {
        writer.write(&Item::Omission(format!(
            "the decimals, timestamps and byte arrays among the arguments of {owner} are restored as \
             numbers and text"
        )))?;
    }
    Ok(())
}

fn detail(problem: Problem) -> String {
    problem.details().detail.clone()
}
