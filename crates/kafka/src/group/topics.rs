//! The coordinator's view of the cluster's topics, from which it assigns partitions.

/// The ID of a topic. A topic that is created again gets another one.
pub type TopicId = [u8; 16];

/// A topic that consumers can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Topic<'a> {
    pub name: &'a str,
    pub id: TopicId,
    pub partition_count: u32,
}

impl<'a> Topic<'a> {
    #[must_use]
    pub const fn new(name: &'a str, id: TopicId, partition_count: u32) -> Self {
        Self { name, id, partition_count }
    }
}

/// A snapshot of the topics that clients can see.
pub trait Topics {
    /// Two snapshots with the same revision have the same topics.
    fn revision(&self) -> u64;

    fn by_name(&self, name: &str) -> Option<Topic<'_>>;

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>>;

    fn all(&self) -> Vec<Topic<'_>>;
}
