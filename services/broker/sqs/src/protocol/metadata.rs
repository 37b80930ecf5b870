//! The SQS attributes and tags of a queue that the engine does not use.

use std::collections::BTreeMap;

use messaging::ids::Millis;
use serde::{Deserialize, Serialize};

use super::error::{Code, Fault};

/// Maximum number of tags per queue.
pub(crate) const MAX_TAGS: usize = 50;
/// Maximum length of a tag's key, in characters.
const MAX_TAG_KEY: usize = 128;
/// Maximum length of a tag's value, in characters.
const MAX_TAG_VALUE: usize = 256;

/// The SQS metadata of a queue, which the catalog stores as JSON in the queue's notes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QueueMetadata {
    /// Attributes in canonical form. Those with their default value are omitted.
    pub(super) attributes: BTreeMap<String, String>,
    pub(crate) tags: BTreeMap<String, String>,
    /// The time of the last attribute change.
    pub(crate) modified_ms: Option<Millis>,
    /// The time of the last purge, if purges are rate limited.
    pub(crate) purged_ms: Option<Millis>,
}

impl QueueMetadata {
    /// Parses the catalog's notes. They are empty for a queue that the SQS API has never changed.
    pub(crate) fn read(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Encodes the metadata for the catalog.
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).expect("encoding string maps as JSON cannot fail")
    }

    /// Adds or replaces tags.
    pub(crate) fn tag(&mut self, tags: BTreeMap<String, String>) -> Result<(), Fault> {
        let invalid = |message: &str| Err(Fault::new(Code::InvalidParameterValue, message));
        for (key, value) in &tags {
            let is_valid_key = (1..=MAX_TAG_KEY).contains(&key.chars().count());
            if !is_valid_key || value.chars().count() > MAX_TAG_VALUE {
                return invalid(
                    "A tag key must be 1 to 128 characters long, and a tag value at most 256.",
                );
            }
            if key.to_ascii_lowercase().starts_with("aws:") {
                return invalid("A tag key must not start with aws:.");
            }
        }
        self.tags.extend(tags);
        if self.tags.len() > MAX_TAGS {
            return invalid("Too many tags: a queue can have at most 50.");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_round_trips() {
        let mut metadata = QueueMetadata { modified_ms: Some(7), ..QueueMetadata::default() };
        metadata.tag(BTreeMap::from([("k".to_owned(), String::new())])).unwrap();
        assert_eq!(QueueMetadata::read(&metadata.text()), metadata);
        assert_eq!(QueueMetadata::read(""), QueueMetadata::default());
    }

    #[test]
    fn tag_limits_are_enforced() {
        let tags = |count: usize| {
            (0..count).map(|number| (format!("k{number}"), "v".to_owned())).collect()
        };
        let mut metadata = QueueMetadata::default();
        assert_eq!(metadata.tag(tags(50)), Ok(()));
        assert_eq!(metadata.tag(tags(50)), Ok(()), "existing tags are replaced");
        assert!(metadata.tag(tags(51)).is_err());
        for key in ["", "aws:x", "AWS:x", &"k".repeat(129)] {
            let tag = BTreeMap::from([(key.to_owned(), "v".to_owned())]);
            assert!(QueueMetadata::default().tag(tag).is_err(), "{key}");
        }
    }
}
