//! The SQS attributes and tags of a queue that the engine does not use.

use std::collections::BTreeMap;

use messaging::ids::Millis;
use serde::{Deserialize, Serialize};

use super::error::{Code, Fault};

/// Most tags of a queue.
pub(crate) const MAX_TAGS: usize = 50;
/// Longest key and value of a tag, in characters.
const MAX_TAG: (usize, usize) = (128, 256);

/// The catalog's notes on a queue, as this face writes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QueueMetadata {
    /// Attributes in their canonical form. Those at their default are not here.
    pub(super) attributes: BTreeMap<String, String>,
    /// Tags.
    pub(crate) tags: BTreeMap<String, String>,
    /// When an attribute was changed last.
    pub(crate) modified_ms: Option<Millis>,
    /// When the queue was purged last, if purges have to be some time apart.
    pub(crate) purged_ms: Option<Millis>,
}

impl QueueMetadata {
    /// Notes of the catalog. A queue that this face never touched has none.
    pub(crate) fn read(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    /// For the catalog.
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).expect("encoding string maps as JSON cannot fail")
    }

    /// Adds tags, or replaces them.
    pub(crate) fn tag(&mut self, tags: BTreeMap<String, String>) -> Result<(), Fault> {
        let invalid = |message: &str| Err(Fault::new(Code::InvalidParameterValue, message));
        for (key, value) in &tags {
            if !(1..=MAX_TAG.0).contains(&key.chars().count()) || MAX_TAG.1 < value.chars().count()
            {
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
    fn notes_come_back_as_they_were_written() {
        let mut notes = QueueMetadata { modified_ms: Some(7), ..QueueMetadata::default() };
        notes.tag(BTreeMap::from([("k".to_owned(), String::new())])).unwrap();
        assert_eq!(QueueMetadata::read(&notes.text()), notes);
        assert_eq!(QueueMetadata::read(""), QueueMetadata::default());
    }

    #[test]
    fn tags_have_bounds() {
        let tags = |count: usize| (0..count).map(|n| (format!("k{n}"), "v".to_owned())).collect();
        let mut notes = QueueMetadata::default();
        assert_eq!(notes.tag(tags(50)), Ok(()));
        assert_eq!(notes.tag(tags(50)), Ok(()), "the same ones again");
        assert!(notes.tag(tags(51)).is_err());
        for key in ["", "aws:x", "AWS:x", &"k".repeat(129)] {
            let tag = BTreeMap::from([(key.to_owned(), "v".to_owned())]);
            assert!(QueueMetadata::default().tag(tag).is_err(), "{key}");
        }
    }
}
