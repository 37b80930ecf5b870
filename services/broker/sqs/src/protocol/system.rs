//! The system attributes of a received message.

use std::collections::{BTreeMap, BTreeSet};

use messaging::ids::Millis;

use super::error::Fault;
use super::settings::{is_queue_attribute, unknown_attribute};

/// All system attributes, in the order of [`System::show`].
const NAMES: [&str; 9] = [
    "SenderId",
    "SentTimestamp",
    "ApproximateReceiveCount",
    "ApproximateFirstReceiveTimestamp",
    "SequenceNumber",
    "MessageDeduplicationId",
    "MessageGroupId",
    "AWSTraceHeader",
    "DeadLetterQueueSourceArn",
];

/// The system attributes that a consumer requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SystemNames(BTreeSet<&'static str>);

impl SystemNames {
    /// Parses `MessageSystemAttributeNames` and the older `AttributeNames`. The SDKs declare the
    /// latter as a list of queue attributes, so those names are valid and select nothing.
    pub(crate) fn new<'a>(requested: impl IntoIterator<Item = &'a String>) -> Result<Self, Fault> {
        let mut names = BTreeSet::new();
        for name in requested {
            if matches!(name.as_str(), "All" | "*" | ".*") {
                names.extend(NAMES);
            } else if let Some(name) = NAMES.into_iter().find(|other| other == name) {
                names.insert(name);
            } else if !is_queue_attribute(name) {
                return Err(unknown_attribute(name));
            }
        }
        Ok(Self(names))
    }
}

/// The system attribute values of one delivery.
#[derive(Clone, Debug, Default)]
pub(crate) struct System {
    pub(crate) sender: String,
    pub(crate) sent_ms: Millis,
    pub(crate) received: u32,
    pub(crate) first_ms: Millis,
    /// Set only in a FIFO queue.
    pub(crate) sequence: Option<String>,
    pub(crate) dedup_id: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) trace: Option<String>,
    pub(crate) dead_letter_source: Option<String>,
}

impl System {
    /// The stored name of `AWSTraceHeader`. No user attribute can have the prefix `sqs..`.
    pub(crate) const TRACE: &str = "sqs..AWSTraceHeader";
    /// The stored name of a FIFO message's deduplication id.
    pub(crate) const DEDUP_ID: &str = "sqs..MessageDeduplicationId";
    /// The stored name of the message group in a standard queue, where it does not affect ordering.
    pub(crate) const GROUP: &str = "sqs..MessageGroupId";

    /// Returns the requested attributes that have a value.
    pub(crate) fn show(self, names: &SystemNames) -> BTreeMap<&'static str, String> {
        let all = [
            Some(self.sender),
            Some(self.sent_ms.to_string()),
            Some(self.received.to_string()),
            Some(self.first_ms.to_string()),
            self.sequence,
            self.dedup_id,
            self.group,
            self.trace,
            self.dead_letter_source,
        ];
        let selected = NAMES.into_iter().zip(all).filter(|(name, _)| names.0.contains(name));
        selected.filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Code;

    #[test]
    fn only_requested_attributes_with_values_are_returned() {
        let system = System { received: 3, sent_ms: 5, ..System::default() };
        let select = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            SystemNames::new(&names).map(|names| system.clone().show(&names))
        };
        assert_eq!(select(&[]), Ok(BTreeMap::new()));
        let count = BTreeMap::from([("ApproximateReceiveCount", "3".to_owned())]);
        assert_eq!(select(&["ApproximateReceiveCount", "AWSTraceHeader"]), Ok(count));
        assert_eq!(select(&["All"]).unwrap().len(), 4);
        assert_eq!(select(&[".*"]), select(&["All"]));
        assert_eq!(select(&["SqsManagedSseEnabled", "VisibilityTimeout"]), Ok(BTreeMap::new()));
        assert_eq!(select(&["Colour"]).unwrap_err().code, Code::InvalidAttributeName);
    }
}
