//! The types with which a client creates topics and changes their settings.

use crate::protocol::apis::resource_type;

/// A topic to create, or the new partition count of an existing one.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct NewTopic {
    pub name: String,
    /// `None` selects the default, as it does for `replicas`.
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    /// The client has chosen the brokers of the replicas.
    pub has_assignment: bool,
    pub settings: Vec<ConfigChange>,
}

/// An object that has settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Resource {
    /// [`Self::TOPIC`], [`Self::BROKER`] or another resource type.
    pub kind: i8,
    pub name: String,
}

impl Resource {
    pub const TOPIC: i8 = resource_type::TOPIC;
    pub const BROKER: i8 = resource_type::BROKER;
}

/// A change of the named setting.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ConfigChange {
    /// `None` selects the default.
    Set(String, Option<String>),
    /// Adds elements to a list.
    Append(String, String),
    /// Removes elements from a list.
    Subtract(String, String),
}

/// The value of a setting.
#[derive(Debug)]
pub struct ConfigEntry {
    name: &'static str,
    pub(super) value: String,
    pub(super) is_default: bool,
}

impl ConfigEntry {
    #[must_use]
    pub const fn new(name: &'static str, value: String, is_default: bool) -> Self {
        Self { name, value, is_default }
    }

    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}
