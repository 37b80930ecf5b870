//! Subscription filters: conditions on message attributes, all of which must hold.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::frame::Envelope;

/// Prefix of the names under which the attributes of a CloudEvent are stored.
const CLOUD_EVENT_PREFIX: &str = "ce-";

/// Conditions by attribute name. An empty filter matches every message.
///
/// A name matches an attribute regardless of ASCII case, because HTTP headers arrive in lower case
/// while JSON keeps the publisher's spelling. `NAME` also matches the CloudEvents attribute
/// `ce-NAME`. If a message has several such attributes, the closest spelling is used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter(pub BTreeMap<String, Condition>);

/// A condition on an attribute's value. An absent attribute matches no condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The value equals this string.
    Equals(String),
    /// The value starts with this string.
    Prefix(String),
}

impl Filter {
    /// Returns true if the filter has no conditions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if the envelope meets every condition.
    #[must_use]
    pub fn matches(&self, envelope: &Envelope) -> bool {
        self.0.iter().all(|(name, condition)| {
            lookup(envelope, name).is_some_and(|value| match condition {
                Condition::Equals(text) => value == text,
                Condition::Prefix(prefix) => value.starts_with(prefix.as_str()),
            })
        })
    }
}

/// The value that a condition on `name` is compared with.
fn lookup<'a>(envelope: &'a Envelope, name: &str) -> Option<&'a str> {
    let find = |prefix: &str| {
        envelope.attributes.iter().find_map(|(stored, value)| {
            strip_prefix(stored, prefix)?.eq_ignore_ascii_case(name).then_some(value.as_str())
        })
    };
    // An event's `datacontenttype` is stored as the content type of its message.
    let content_type = || {
        let name = strip_prefix(name, CLOUD_EVENT_PREFIX).unwrap_or(name);
        name.eq_ignore_ascii_case("datacontenttype").then_some(envelope.content_type.as_str())
    };
    envelope
        .attribute(name)
        .or_else(|| find(""))
        .or_else(|| find(CLOUD_EVENT_PREFIX))
        .or_else(content_type)
}

/// Removes `prefix` from `name`, ignoring ASCII case.
fn strip_prefix<'a>(name: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = name.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(name: &str, value: &str, attributes: &[(&str, &str)]) -> bool {
        let envelope = Envelope {
            content_type: "text/plain".to_owned(),
            attributes: attributes.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
            ..Envelope::default()
        };
        Filter(BTreeMap::from([(name.to_owned(), Condition::Equals(value.to_owned()))]))
            .matches(&envelope)
    }

    #[test]
    fn name_matches_in_any_case_and_as_cloudevents_attribute() {
        for stored in ["eventtype", "eventType", "EVENTTYPE", "ce-eventtype", "CE-eventType"] {
            assert!(matches("eventType", "a", &[("é€", "b"), (stored, "a")]), "{stored}");
            assert!(!matches("eventType", "A", &[(stored, "a")]), "{stored}");
        }
        assert!(matches("Ce-Type", "a", &[("ce-type", "a")]));
        assert!(!matches("ce-type", "a", &[("type", "a")]));
        assert!(matches("ce-datacontenttype", "text/plain", &[]));
    }

    #[test]
    fn name_with_several_candidates_uses_closest_spelling() {
        let attributes = [("ce-kind", "event"), ("kind", "lower"), ("Kind", "exact")];
        assert!(matches("Kind", "exact", &attributes));
        assert!(!matches("Kind", "lower", &attributes));
        assert!(matches("KIND", "lower", &attributes));
    }

    #[test]
    fn every_condition_must_hold() {
        let filter = Filter(BTreeMap::from([
            ("carrier".to_owned(), Condition::Equals("UA".to_owned())),
            ("to".to_owned(), Condition::Prefix("SF".to_owned())),
        ]));
        let with = |attributes: &[(&str, &str)]| Envelope {
            attributes: attributes.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
            ..Envelope::default()
        };
        assert!(filter.matches(&with(&[("to", "SFO"), ("carrier", "UA")])));
        assert!(!filter.matches(&with(&[("to", "JFK"), ("carrier", "UA")])));
        assert!(!filter.matches(&with(&[("carrier", "UA")])));
        assert!(Filter::default().matches(&with(&[])));
    }
}
