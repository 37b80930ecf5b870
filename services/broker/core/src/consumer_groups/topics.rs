//! Shows the topics of the directory to the coordinator, which assigns their partitions.

use kafka::group::{Topic, TopicId, Topics};

use crate::directory::{Directory, TopicHandle, is_coordinator_topic};

fn view(topic: &TopicHandle) -> Topic<'_> {
    Topic::new(topic.name.as_str(), topic.kafka_id(), topic.partition_count())
}

impl Topics for Directory {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        let topic = self.topics.get(name).filter(|_| !is_coordinator_topic(name))?;
        Some(view(topic))
    }

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        self.by_name(self.topic_by_kafka_id(id)?.name.as_str())
    }

    fn all(&self) -> Vec<Topic<'_>> {
        self.user_topics().map(|topic| view(topic)).collect()
    }
}
