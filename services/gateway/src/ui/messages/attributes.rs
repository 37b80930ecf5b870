//! Decodes the attributes in which the broker stores the metadata of AMQP, Kafka and SQS messages.
//!
//! The broker's `encoding` module defines the formats.
//!
//! **Invariant:** a client can set any attribute, so one that is malformed appears as it is stored.

use std::collections::{BTreeMap, BTreeSet};

use ::amqp::{FieldTable, Properties};
use api::headers::{TRACEPARENT, TRACESTATE};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use maud::{Html, html};

use super::{KEY_ENCODING, NULL_VALUE, PRODUCER_TIMESTAMP, amqp};
use crate::ui::format;
use crate::ui::notation::escaped;

/// The AMQP properties that other attributes cannot reproduce, in their wire format and base64.
const AMQP_PROPERTIES: &str = "quartet.amqp";
/// All headers of a Kafka record: a JSON array of pairs of a name and a value that is null or base64.
const KAFKA_HEADERS: &str = "quartet.headers";
/// The attributes that have a column of their own or are part of one.
const HIDDEN: [&str; 5] = [TRACEPARENT, TRACESTATE, KEY_ENCODING, PRODUCER_TIMESTAMP, NULL_VALUE];
/// Number of fields that a list shows before it is expanded.
const COLLAPSED_FIELDS: usize = 12;
/// Number of fields that an expanded list shows.
const EXPANDED_FIELDS: usize = 200;

/// A header or a property. Both parts are in the [notation](crate::ui::notation).
#[derive(Debug)]
pub(super) struct Field {
    name: String,
    value: String,
}

/// The attributes of a message, as the client of its protocol has set them.
#[derive(Debug, Default)]
pub(super) struct DecodedAttributes {
    /// The application's own headers and attributes.
    headers: Vec<Field>,
    /// The properties that the protocol defines.
    properties: Vec<Field>,
    /// The entries of AMQP's header `x-death`, newest first.
    pub(super) deaths: Vec<FieldTable>,
    /// The other headers that a move to a dead-letter exchange adds.
    pub(super) death_headers: Vec<Field>,
}

impl DecodedAttributes {
    pub(super) fn of(attributes: &BTreeMap<String, String>) -> Self {
        let mut decoded = Self::default();
        // An encoded list has all headers, and the simple ones are also attributes.
        let mut covered = BTreeSet::new();
        if let Some(properties) =
            attributes.get(AMQP_PROPERTIES).and_then(|encoded| amqp::decode(encoded))
        {
            decoded.add_amqp(&properties);
            covered.insert(AMQP_PROPERTIES.to_owned());
        }
        if let Some(headers) =
            attributes.get(KAFKA_HEADERS).and_then(|encoded| kafka_headers(encoded))
        {
            decoded.headers.extend(headers);
            covered.insert(KAFKA_HEADERS.to_owned());
        }
        for header in &decoded.headers {
            covered.insert(header.name.clone());
        }
        for (name, value) in attributes {
            if !covered.contains(&escaped(name.as_bytes())) {
                decoded.add_attribute(name, value);
            }
        }
        decoded.headers.retain(|header| !HIDDEN.contains(&header.name.as_str()));
        decoded
    }

    fn add_amqp(&mut self, properties: &Properties) {
        for (name, value) in amqp::text_properties(properties) {
            if let Some(value) = value {
                self.properties.push(Field::new(name, escaped(value.as_bytes())));
            }
        }
        let Some(headers) = &properties.headers else { return };
        self.deaths = headers.get("x-death").as_ref().and_then(amqp::deaths).unwrap_or_default();
        for (name, value) in headers.iter() {
            let field = Field { name: escaped(name.as_bytes()), value: amqp::text(&value) };
            let is_about_death = field.name == "x-death"
                || field.name.starts_with("x-first-death-")
                || field.name.starts_with("x-last-death-");
            if is_about_death && !self.deaths.is_empty() {
                self.death_headers.push(field);
            } else {
                self.headers.push(field);
            }
        }
    }

    fn add_attribute(&mut self, name: &str, value: &str) {
        if let Some(property) = name.strip_prefix("amqp.") {
            self.add_amqp_property(property, value);
        } else if let Some(property) = name.strip_prefix("sqs..") {
            self.properties.push(Field::new(property, escaped(value.as_bytes())));
        } else if let Some(field) = sqs_attribute(name, value) {
            self.headers.push(field);
        } else {
            self.headers.push(Field::new(name, escaped(value.as_bytes())));
        }
    }

    fn add_amqp_property(&mut self, name: &str, stored: &str) {
        let value = match (name, stored) {
            // These are the broker's own marks, and not the publisher's properties.
            ("delivery-mode", "") | ("cc-replaced", "true") => return,
            ("death-reason", _) if !self.deaths.is_empty() => return,
            ("delivery-mode", "1") => "transient".to_owned(),
            ("delivery-mode", "2") => "persistent".to_owned(),
            ("exchange", "") => "(default)".to_owned(),
            ("timestamp", _) => {
                stored.parse().map_or_else(|_| escaped(stored.as_bytes()), amqp::timestamp)
            }
            _ => escaped(stored.as_bytes()),
        };
        self.properties.push(Field::new(name, value));
    }

    /// Renders nothing for a message without attributes. `id` must be unique on the page.
    pub(super) fn render(&self, id: &str) -> Html {
        html! {
            @if !self.headers.is_empty() { div { (fields(&format!("{id}-headers"), &self.headers)) } }
            @if !self.properties.is_empty() {
                div.properties title="Properties of the protocol" { (fields(&format!("{id}-properties"), &self.properties)) }
            }
        }
    }
}

impl Field {
    fn new(name: &str, value: String) -> Self {
        Self { name: escaped(name.as_bytes()), value }
    }

    fn render(&self, id: &str) -> Html {
        let text = format!("{}={}", self.name, self.value);
        html! {
            @if format::is_long(&text) { (format::expandable(id, &text)) }
            @else { span.attribute { (text) } " " }
        }
    }
}

/// Renders a list that is collapsed if it is long. `id` must be unique on the page.
pub(super) fn fields(id: &str, fields: &[Field]) -> Html {
    let render = |skipped: usize, count: usize| {
        html! {
            @for (index, field) in fields.iter().enumerate().skip(skipped).take(count) { (field.render(&format!("{id}-{index}"))) }
        }
    };
    html! {
        (render(0, COLLAPSED_FIELDS))
        @if fields.len() > COLLAPSED_FIELDS {
            details id={ "more-" (id) } {
                summary.quiet { (fields.len() - COLLAPSED_FIELDS) " more" }
                (render(COLLAPSED_FIELDS, EXPANDED_FIELDS - COLLAPSED_FIELDS))
                @if fields.len() > EXPANDED_FIELDS { span.quiet { "and " (fields.len() - EXPANDED_FIELDS) " more" } }
            }
        }
    }
}

fn kafka_headers(attribute: &str) -> Option<Vec<Field>> {
    let pairs: Vec<(String, Option<String>)> = serde_json::from_str(attribute).ok()?;
    let mut headers = Vec::new();
    for (name, value) in pairs {
        let value = match value {
            Some(encoded) => escaped(&BASE64.decode(encoded).ok()?),
            None => "null".to_owned(),
        };
        headers.push(Field::new(&name, value));
    }
    Some(headers)
}

/// Decodes the attribute `sqs.NAME`, whose value is `TYPE:VALUE`. A binary value is in base64.
fn sqs_attribute(name: &str, stored: &str) -> Option<Field> {
    let name = name.strip_prefix("sqs.")?;
    let (data_type, value) = stored.split_once(':')?;
    let value = match data_type.split('.').next()? {
        "String" | "Number" => escaped(value.as_bytes()),
        "Binary" => escaped(&BASE64.decode(value).ok()?),
        _ => return None,
    };
    Some(Field::new(name, value))
}

#[cfg(test)]
mod tests {
    use ::amqp::Value;

    use super::*;

    fn decode(attributes: &[(&str, &str)]) -> DecodedAttributes {
        let mut map = BTreeMap::new();
        for (name, value) in attributes {
            map.insert((*name).to_owned(), (*value).to_owned());
        }
        DecodedAttributes::of(&map)
    }

    fn lines(fields: &[Field]) -> Vec<String> {
        fields.iter().map(|field| format!("{}={}", field.name, field.value)).collect()
    }

    fn encode(headers: FieldTable) -> Vec<u8> {
        let mut properties = Properties::default();
        properties.headers = Some(headers);
        properties.message_id = ::amqp::ShortString::new(vec![0xff]);
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        encoded
    }

    #[test]
    fn amqp_headers_appear_once_and_properties_lose_their_prefix() {
        let headers = FieldTable::new().with("retries", 3).with(TRACEPARENT, "00-1-2-01");
        let decoded = decode(&[
            (AMQP_PROPERTIES, &BASE64.encode(encode(headers))),
            ("retries", "3"),
            ("amqp.delivery-mode", "2"),
            ("amqp.exchange", ""),
            ("amqp.timestamp", "60"),
        ]);
        assert_eq!(lines(&decoded.headers), ["retries=3"]);
        let properties = [
            r"message-id=\xff",
            "delivery-mode=persistent",
            "exchange=(default)",
            "timestamp=1970-01-01T00:01:00Z",
        ];
        assert_eq!(lines(&decoded.properties), properties);
    }

    #[test]
    fn kafka_headers_and_sqs_attributes_are_decoded() {
        let headers = r#"[["a","MQ=="],["a","Mg=="],["raw","/wA="],["none",null]]"#;
        let kafka = decode(&[("a", "2"), (KAFKA_HEADERS, headers), (PRODUCER_TIMESTAMP, "5")]);
        assert_eq!(lines(&kafka.headers), ["a=1", "a=2", r"raw=\xff\x00", "none=null"]);
        let sqs = decode(&[
            ("sqs..MessageGroupId", "g"),
            ("sqs.image", "Binary.png:/w=="),
            ("sqs.url", "String:http://a"),
        ]);
        assert_eq!(lines(&sqs.headers), [r"image=\xff", "url=http://a"]);
        assert_eq!(lines(&sqs.properties), ["MessageGroupId=g"]);
    }

    #[test]
    fn malformed_attribute_appears_as_stored() {
        let valid = encode(FieldTable::new().with("a", "b"));
        let truncated: Vec<_> = (0..valid.len()).map(|len| BASE64.encode(&valid[..len])).collect();
        let mut cases = vec![
            (AMQP_PROPERTIES, "not base64"),
            (KAFKA_HEADERS, "{"),
            (KAFKA_HEADERS, r#"[["a","?"]]"#),
            ("sqs.a", "no type"),
            ("sqs.a", "Other:1"),
            ("sqs.a", "Binary:?"),
        ];
        cases.extend(truncated.iter().map(|value| (AMQP_PROPERTIES, value.as_str())));
        for (name, value) in cases {
            assert_eq!(lines(&decode(&[(name, value)]).headers), [format!("{name}={value}")]);
        }
    }

    #[test]
    fn x_death_of_another_shape_is_ordinary_header() {
        let header = Value::Array([Value::I32(1)].into_iter().collect());
        let encoded = BASE64.encode(encode(FieldTable::new().with("x-death", header)));
        let decoded = decode(&[(AMQP_PROPERTIES, &encoded)]);
        assert!(decoded.deaths.is_empty());
        assert_eq!(lines(&decoded.headers), ["x-death=[1]"]);
    }

    #[test]
    fn many_headers_are_cut_and_shown_as_text() {
        let headers = (0..5_000).map(|number| (format!("<b>{number}"), Value::from("\u{202e}")));
        let encoded = BASE64.encode(encode(headers.collect()));
        let cell = decode(&[(AMQP_PROPERTIES, &encoded)]).render("1").into_string();
        assert_eq!(cell.matches("&lt;b&gt;").count(), EXPANDED_FIELDS);
        assert!(cell.contains(r"&lt;b&gt;0=\u{202e}") && cell.contains("and 4800 more"), "{cell}");
    }
}
