//! The resource: the attributes that identify this process in every export.

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use percent_encoding::percent_decode_str;

use super::Settings;
use super::env::Env;

const ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// Merges the defaults, `OTEL_RESOURCE_ATTRIBUTES` and `OTEL_SERVICE_NAME`; later ones take precedence.
///
/// By default all nodes of a service share one `service.name`, because a name per node would split the
/// service map. The SDK's own detector is not used, because it does not percent-decode.
pub(super) fn read(env: &mut Env<'_>, settings: &Settings) -> Resource {
    let defaults = [
        KeyValue::new("service.name", format!("quartet-{}", settings.service)),
        KeyValue::new("service.instance.id", settings.node.clone()),
        KeyValue::new("service.namespace", "quartet"),
        KeyValue::new("service.version", settings.version.clone()),
    ];
    Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_attributes(defaults)
        .with_attributes(attributes(env))
        .with_attributes(
            env.text("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)),
        )
        .build()
}

/// The specification discards the whole variable if any entry is invalid.
fn attributes(env: &mut Env<'_>) -> Vec<KeyValue> {
    let list = env.text(ATTRIBUTES).unwrap_or_default();
    let mut attributes = Vec::new();
    for (entry, position) in list.split(',').zip(1_usize..) {
        if let Some(attribute) = attribute(entry) {
            attributes.push(attribute);
        } else if !entry.trim().is_empty() {
            let message = format!(
                "ignoring the variable, because entry {position} is not a percent-encoded key=value"
            );
            env.warn(ATTRIBUTES, message);
            return Vec::new();
        }
    }
    attributes.retain(|attribute| {
        attribute.key.as_str() != "service.name" || !attribute.value.as_str().is_empty()
    });
    attributes
}

fn attribute(entry: &str) -> Option<KeyValue> {
    let (key, value) = entry.split_once('=')?;
    Some(KeyValue::new(decode(key).filter(|key| !key.is_empty())?, decode(value)?))
}

fn decode(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let decoded = percent_decode_str(text.trim()).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}
