//! The form that publishes a message.

use api::broker::TopicView;
use api::headers::KEY;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use chassis::extract::Path;
use chassis::problem::Problem;
use http::{HeaderName, HeaderValue, Method};
use maud::{Html, html};
use serde_json::json;

use super::SERVICE;
use crate::ui::context::{PageContext, Payload};
use crate::ui::form::Form;
use crate::ui::messages::KEY_ENCODING;
use crate::ui::page::{FormOutcome, redirect_with_flash};
use crate::ui::paths;

pub(super) fn form(topic: &TopicView) -> Html {
    html! {
        form method="post" action={ (paths::topic(&topic.name)) "/publish" } {
            label { "Message" textarea name="data" rows="3" required {} }
            div.row {
                label { "Type" select name="type" { option { "application/json" } option { "text/plain" } } }
                label { "Key" input name="key" autocomplete="off" required[topic.compact_by_key]; }
                button { "Publish" }
            }
        }
    }
}

pub(in crate::ui) async fn submit(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let path = format!("{}/messages", paths::topic_api(&name));
    context.request(SERVICE, Method::POST, &path, message(&form)).await?;
    Ok(redirect_with_flash(&paths::topic(&name), FormOutcome::Sent, 1))
}

/// Sends the key in a header if a header keeps it intact, and otherwise in a batch of one message.
fn message(form: &Form) -> Payload {
    let mut message = Payload::message(form);
    let key = form.name("key");
    if key.is_empty() {
        return message;
    }
    let text = str::from_utf8(&key).ok().filter(|text| !text.contains(char::is_control));
    if let Some(text) = text
        && text.trim() == text
        && let Ok(value) = HeaderValue::from_bytes(text.as_bytes())
    {
        message.headers.insert(HeaderName::from_static(KEY), value);
        return message;
    }
    let mut line = json!({
        "key": text,
        "content_type": form.content_type(),
        "data_base64": BASE64.encode(form.text("data")),
    });
    // The broker stores a Kafka producer's binary key in the same way.
    if text.is_none() {
        line["key"] = BASE64.encode(&key).into();
        line["attributes"] = json!({ KEY_ENCODING: "base64" });
    }
    Payload::new(api::headers::NDJSON, line.to_string().into())
}
