//! Finds the error in a response, for its span and the metrics.
//!
//! Kafka has no common error field. A response has a code for each topic, partition or group.

use kafka::protocol::apis::metadata::MetadataResponse;
use kafka::protocol::apis::resource_type;
use kafka::protocol::{Response, ResponseCode};
use kafka::{Error, ErrorCode};

/// The result of a request for one topic, partition or group, or of the whole request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ItemResult<'a> {
    code: ResponseCode,
    message: Option<&'a str>,
    pub(crate) topic: Option<&'a str>,
    pub(crate) partition: Option<i32>,
    /// `None` if the request names its only group.
    pub(crate) group: Option<&'a str>,
}

impl<'a> ItemResult<'a> {
    fn new(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }

    fn of_topic(code: ResponseCode, topic: &'a str) -> Self {
        Self { topic: Some(topic), ..Self::new(code) }
    }

    fn of_partition(code: ResponseCode, topic: &'a str, partition: i32) -> Self {
        Self { partition: Some(partition), ..Self::of_topic(code, topic) }
    }

    fn of_group(code: ResponseCode, group: &'a str) -> Self {
        Self { group: Some(group), ..Self::new(code) }
    }

    fn of_resource(code: ResponseCode, kind: i8, name: &'a str) -> Self {
        Self { topic: (kind == resource_type::TOPIC).then_some(name), ..Self::new(code) }
    }

    fn with_message(self, message: Option<&'a str>) -> Self {
        Self { message, ..self }
    }

    fn error_code(&self) -> Option<ErrorCode> {
        match ErrorCode::from_number(self.code.number())? {
            // These are steps of a rebalance.
            ErrorCode::MemberIdRequired
            | ErrorCode::RebalanceInProgress
            | ErrorCode::UnstableOffsetCommit => None,
            code => Some(code),
        }
    }

    /// Returns `None` if the item has not failed.
    pub(crate) fn error(&self) -> Option<Error> {
        let code = self.error_code()?;
        Some(self.message.map_or(code.into(), |message| code.with(message)))
    }
}

/// Returns the first item that has failed, or else the only item, or else a success with the topic that
/// all items share.
pub(crate) fn summarize(response: &Response) -> ItemResult<'_> {
    let mut summary = ItemResult::default();
    let mut is_first = true;
    for_each_item(response, &mut |item| {
        if summary.error_code().is_some() {
            return;
        }
        if is_first || item.error_code().is_some() {
            summary = item;
        } else {
            let topic = summary.topic.filter(|topic| item.topic == Some(*topic));
            summary = ItemResult { topic, ..ItemResult::default() };
        }
        is_first = false;
    });
    summary
}

type Visit<'a, 'v> = &'v mut dyn FnMut(ItemResult<'a>);

/// `Produce`, `Fetch` and the APIs of the login report their errors themselves.
fn for_each_item<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    match response {
        Response::Metadata(response) => metadata_items(response, visit),
        Response::InitProducerId(response) => visit(ItemResult::new(response.error_code)),
        Response::ListOffsets(response) => {
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        Response::DescribeProducers(response) => {
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        Response::DeleteRecords(response) => {
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        _ => {
            group_items(response, visit);
            transaction_items(response, visit);
            offset_items(response, visit);
            admin_items(response, visit);
            cluster_items(response, visit);
            replica_items(response, visit);
        }
    }
}

fn cluster_items<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    let mut add = |code, message: &'a Option<String>| {
        visit(ItemResult::new(code).with_message(message.as_deref()));
    };
    match response {
        Response::DescribeCluster(response) => add(response.error_code, &response.error_message),
        Response::DescribeQuorum(response) => add(response.error_code, &response.error_message),
        Response::DescribeAcls(response) => add(response.error_code, &response.error_message),
        Response::DescribeLogDirs(response) => add(response.error_code, &None),
        Response::ListConfigResources(response) => add(response.error_code, &None),
        Response::AlterUserScramCredentials(response) => {
            for item in &response.results {
                add(item.error_code, &item.error_message);
            }
        }
        Response::CreateAcls(response) => {
            for item in &response.results {
                add(item.error_code, &item.error_message);
            }
        }
        Response::DeleteAcls(response) => {
            for item in &response.filter_results {
                add(item.error_code, &item.error_message);
            }
        }
        Response::AlterClientQuotas(response) => {
            for item in &response.entries {
                add(item.error_code, &item.error_message);
            }
        }
        _ => (),
    }
}

fn replica_items<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    match response {
        Response::DescribeTopicPartitions(response) => {
            for item in &response.topics {
                visit(ItemResult::of_topic(
                    item.error_code,
                    item.name.as_deref().unwrap_or_default(),
                ));
            }
        }
        Response::OffsetForLeaderEpoch(response) => {
            for topic in &response.topics {
                for item in &topic.partitions {
                    visit(ItemResult::of_partition(item.error_code, &topic.topic, item.partition));
                }
            }
        }
        Response::AlterReplicaLogDirs(response) => {
            for topic in &response.results {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.topic_name, index));
                }
            }
        }
        Response::ElectLeaders(response) => {
            visit(ItemResult::new(response.error_code));
            for topic in &response.replica_election_results {
                for item in &topic.partition_result {
                    let result =
                        ItemResult::of_partition(item.error_code, &topic.topic, item.partition_id);
                    visit(result.with_message(item.error_message.as_deref()));
                }
            }
        }
        Response::AlterPartitionReassignments(response) => {
            visit(
                ItemResult::new(response.error_code)
                    .with_message(response.error_message.as_deref()),
            );
            for topic in &response.responses {
                for item in &topic.partitions {
                    let result = ItemResult::of_partition(
                        item.error_code,
                        &topic.name,
                        item.partition_index,
                    );
                    visit(result.with_message(item.error_message.as_deref()));
                }
            }
        }
        _ => (),
    }
}

fn metadata_items<'a>(response: &'a MetadataResponse, visit: Visit<'a, '_>) {
    for topic in &response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        visit(ItemResult::of_topic(topic.error_code, name));
        for item in &topic.partitions {
            visit(ItemResult::of_partition(item.error_code, name, item.partition_index));
        }
    }
}

fn group_items<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    match response {
        Response::FindCoordinator(response) => {
            let message = response.error_message.as_deref();
            visit(ItemResult::new(response.error_code).with_message(message));
            for item in &response.coordinators {
                visit(ItemResult::new(item.error_code).with_message(item.error_message.as_deref()));
            }
        }
        Response::ConsumerGroupHeartbeat(response) => {
            let message = response.error_message.as_deref();
            visit(ItemResult::new(response.error_code).with_message(message));
        }
        Response::JoinGroup(response) => visit(ItemResult::new(response.error_code)),
        Response::SyncGroup(response) => visit(ItemResult::new(response.error_code)),
        Response::Heartbeat(response) => visit(ItemResult::new(response.error_code)),
        Response::ListGroups(response) => visit(ItemResult::new(response.error_code)),
        Response::LeaveGroup(response) => {
            visit(ItemResult::new(response.error_code));
            for member in &response.members {
                visit(ItemResult::new(member.error_code));
            }
        }
        Response::ConsumerGroupDescribe(response) => {
            // An administrator's client tries this API first, also for a classic group.
            for item in
                response.groups.iter().filter(|item| item.error_code != ErrorCode::GroupIdNotFound)
            {
                visit(ItemResult::of_group(item.error_code, &item.group_id));
            }
        }
        Response::DescribeGroups(response) => {
            for item in &response.groups {
                visit(ItemResult::of_group(item.error_code, &item.group_id));
            }
        }
        Response::DeleteGroups(response) => {
            for item in &response.results {
                visit(ItemResult::of_group(item.error_code, &item.group_id));
            }
        }
        _ => (),
    }
}

fn offset_items<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    match response {
        Response::OffsetCommit(response) => {
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        Response::OffsetFetch(response) => {
            visit(ItemResult::new(response.error_code));
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
            for group in &response.groups {
                visit(ItemResult::of_group(group.error_code, &group.group_id));
                for topic in &group.topics {
                    for item in &topic.partitions {
                        let index = item.partition_index;
                        visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                    }
                }
            }
        }
        Response::TxnOffsetCommit(response) => {
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        Response::OffsetDelete(response) => {
            visit(ItemResult::new(response.error_code));
            for topic in &response.topics {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        _ => (),
    }
}

fn transaction_items<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    match response {
        Response::AddOffsetsToTxn(response) => visit(ItemResult::new(response.error_code)),
        Response::EndTxn(response) => visit(ItemResult::new(response.error_code)),
        Response::ListTransactions(response) => visit(ItemResult::new(response.error_code)),
        Response::AddPartitionsToTxn(response) => {
            for topic in &response.results_by_topic_v3_and_below {
                // The partition that has kept the others out has the informative error.
                let attempted = topic.results_by_partition.iter();
                for item in attempted
                    .filter(|item| item.partition_error_code != ErrorCode::OperationNotAttempted)
                {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.partition_error_code, &topic.name, index));
                }
            }
        }
        Response::WriteTxnMarkers(response) => {
            for topic in response.markers.iter().flat_map(|marker| &marker.topics) {
                for item in &topic.partitions {
                    let index = item.partition_index;
                    visit(ItemResult::of_partition(item.error_code, &topic.name, index));
                }
            }
        }
        Response::DescribeTransactions(response) => {
            for item in &response.transaction_states {
                visit(ItemResult::new(item.error_code));
            }
        }
        _ => (),
    }
}

fn admin_items<'a>(response: &'a Response, visit: Visit<'a, '_>) {
    match response {
        Response::CreateTopics(response) => {
            for item in &response.topics {
                let result = ItemResult::of_topic(item.error_code, &item.name);
                visit(result.with_message(item.error_message.as_deref()));
            }
        }
        Response::DeleteTopics(response) => {
            for item in &response.responses {
                let name = item.name.as_deref().unwrap_or_default();
                let result = ItemResult::of_topic(item.error_code, name);
                visit(result.with_message(item.error_message.as_deref()));
            }
        }
        Response::DescribeUserScramCredentials(response) => {
            let message = response.error_message.as_deref();
            visit(ItemResult::new(response.error_code).with_message(message));
        }
        Response::CreatePartitions(response) => {
            for item in &response.results {
                let result = ItemResult::of_topic(item.error_code, &item.name);
                visit(result.with_message(item.error_message.as_deref()));
            }
        }
        Response::DescribeConfigs(response) => {
            for item in &response.results {
                let name = &item.resource_name;
                let result = ItemResult::of_resource(item.error_code, item.resource_type, name);
                visit(result.with_message(item.error_message.as_deref()));
            }
        }
        Response::AlterConfigs(response) => {
            for item in &response.responses {
                let name = &item.resource_name;
                let result = ItemResult::of_resource(item.error_code, item.resource_type, name);
                visit(result.with_message(item.error_message.as_deref()));
            }
        }
        Response::IncrementalAlterConfigs(response) => {
            for item in &response.responses {
                let name = &item.resource_name;
                let result = ItemResult::of_resource(item.error_code, item.resource_type, name);
                visit(result.with_message(item.error_message.as_deref()));
            }
        }
        _ => (),
    }
}

#[cfg(test)]
mod tests {
    use kafka::protocol::apis::create_topics::{CreatableTopicResult, CreateTopicsResponse};

    use super::*;

    fn created(results: &[(&str, ResponseCode)]) -> Response {
        let topics = results.iter().map(|(name, code)| {
            CreatableTopicResult::default().name((*name).to_owned()).error_code(*code)
        });
        CreateTopicsResponse::default().topics(topics.collect()).into()
    }

    #[test]
    fn summary_is_first_failure_or_only_item() {
        let ok = ResponseCode::NONE;
        let exists = ErrorCode::TopicAlreadyExists.into();
        assert_eq!(summarize(&created(&[("a", ok)])).topic, Some("a"));
        assert_eq!(summarize(&created(&[("a", ok), ("a", ok)])).topic, Some("a"));
        assert_eq!(summarize(&created(&[("a", ok), ("b", ok)])).topic, None);

        let response = created(&[("a", ok), ("b", exists), ("c", exists), ("d", ok)]);
        let summary = summarize(&response);
        assert_eq!(summary.topic, Some("b"));
        assert_eq!(summary.error(), Some(ErrorCode::TopicAlreadyExists.into()));
    }
}
