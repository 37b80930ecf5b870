//! The administration calls that concern the cluster: its brokers, replicas and access rules.

mod access;
mod brokers;
mod elections;
mod log_dirs;
mod reassignments;

use std::collections::BTreeSet;
use std::sync::Arc;

use broker_core::directory::{PartitionHandle, TopicHandle};

use crate::client::Client;
pub(super) use access::{
    alter_client_quotas, alter_scram_credentials, create_acls, delete_acls, describe_acls,
    describe_client_quotas,
};

/// The partitions that a request names, by topic and index. `None` selects all.
struct Selection<'a>(Option<BTreeSet<(&'a str, i32)>>);

impl<'a> Selection<'a> {
    /// `fields` returns the name and the partitions of a requested topic.
    fn new<T>(topics: Option<&'a [T]>, fields: impl Fn(&'a T) -> (&'a str, &'a [i32])) -> Self {
        let Some(topics) = topics else { return Self(None) };
        let mut selected = BTreeSet::new();
        for (name, indexes) in topics.iter().map(fields) {
            for index in indexes {
                selected.insert((name, *index));
            }
        }
        Self(Some(selected))
    }

    fn partitions_of<'t>(&self, topic: &'t TopicHandle) -> Vec<&'t Arc<PartitionHandle>> {
        let is_selected = |partition: &&Arc<PartitionHandle>| {
            let key = (topic.name.as_str(), partition.number.cast_signed());
            self.0.as_ref().is_none_or(|selected| selected.contains(&key))
        };
        topic.partitions.iter().filter(is_selected).collect()
    }
}

impl Client {
    /// Returns the topics for which the client's token has a role.
    pub(super) fn known_topics(&self) -> Vec<Arc<TopicHandle>> {
        let directory = self.broker().node.directory();
        let known = directory.user_topics().filter(|topic| self.caller.knows(topic.name.as_str()));
        known.cloned().collect()
    }
}
