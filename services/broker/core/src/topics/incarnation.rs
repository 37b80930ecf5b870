//! Tells the cursors of a topic from those of a deleted topic of the same name.
//!
//! Most topics need nothing for that, because they start above all earlier offsets. A topic that a Kafka
//! client re-creates starts at 0 instead, so its cursors and event IDs start with its creation time and `@`.

use std::fmt;

use messaging::ids::Millis;

use crate::directory::TopicHandle;

/// The prefix of a cursor. The default is that of a topic which reuses no offsets, and is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation(Option<Millis>);

impl Incarnation {
    /// Returns the incarnation of a topic. A restore does not change it.
    pub fn of(topic: &TopicHandle) -> Self {
        Self(topic.settings.reuses_offsets().then_some(topic.entry.created_ms))
    }

    /// Splits a cursor into its prefix and the rest.
    pub fn split(cursor: &str) -> (Self, &str) {
        if let Some((prefix, rest)) = cursor.split_once('@')
            && let Ok(created_ms) = prefix.parse()
        {
            return (Self(Some(created_ms)), rest);
        }
        (Self::default(), cursor)
    }

    pub const fn is_empty(self) -> bool {
        self.0.is_none()
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(created_ms) => write!(formatter, "{created_ms}@"),
            None => Ok(()),
        }
    }
}
