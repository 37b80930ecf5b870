//! `CreatePartitions`.

use api::auth::Role;
use erased::join_all;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, TopicDefinition};

use super::replicas::{assigned_nodes, invalid_assignment, replication_factor};
use super::{CONCURRENCY, Mode, distinct, duplicate_name, duplicates};
use crate::client::Client;

impl Client {
    pub(in crate::requests) async fn create_partitions(
        &self,
        request: CreatePartitionsRequest,
    ) -> CreatePartitionsResponse {
        let mode = Mode::from_validate_only(request.validate_only);
        let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
        let topics = distinct(&request.topics, |topic| &topic.name);
        let mut response = CreatePartitionsResponse::default();
        for chunk in topics.chunks(CONCURRENCY) {
            let mut changes = Vec::new();
            for topic in chunk {
                let is_repeated = repeated.contains(&topic.name);
                changes.push(async move {
                    let grown = if is_repeated {
                        Err(duplicate_name())
                    } else {
                        self.grow_topic(topic, mode).await
                    };
                    CreatePartitionsTopicResult::default()
                        .name(topic.name.clone())
                        .error_code(ResponseCode::of(&grown))
                        .error_message(Error::message_of(&grown))
                });
            }
            response.results.extend(join_all(changes).await);
        }
        response
    }

    async fn grow_topic(&self, requested: &CreatePartitionsTopic, mode: Mode) -> Result<(), Error> {
        self.may(Role::Admin, &requested.name)?;
        let edit = |catalog: &Catalog, topic: &mut TopicDefinition| grow(catalog, topic, requested);
        let grown = self.edit_topic(&requested.name, mode, &edit).await;
        if mode == Mode::Apply {
            self.audit("CreatePartitions", &requested.name, &grown);
        }
        grown
    }
}

fn grow(
    catalog: &Catalog,
    topic: &mut TopicDefinition,
    requested: &CreatePartitionsTopic,
) -> Result<(), Error> {
    let current = topic.partitions;
    let count = u32::try_from(requested.count).unwrap_or(0);
    if count <= current {
        let message = format_args!("Topic already has {current} partition(s).");
        return Err(ErrorCode::InvalidPartitions.with(message));
    }
    topic.partitions = count;
    // KafkaJS sends an empty list for no assignments.
    let assignments = requested.assignments.as_deref().unwrap_or_default();
    let added = (count - current) as usize;
    if !assignments.is_empty() && assignments.len() != added {
        return Err(invalid_assignment(format_args!(
            "the request must assign {added} partition(s)"
        )));
    }
    let entry = &catalog.topics()[&topic.name];
    // A topic has fewer replicas than its replication factor while the cluster is too small for it.
    let placed = catalog.groups()[&entry.partitions[0]].replicas.len();
    for assignment in assignments {
        let nodes = assigned_nodes(catalog, &assignment.broker_ids)?;
        if nodes.len() != placed && replication_factor(catalog, nodes.len()) != Ok(entry.replicas) {
            return Err(invalid_assignment(format_args!(
                "each partition needs {placed} replica(s)"
            )));
        }
        topic.assignments.push(nodes);
    }
    Ok(())
}
