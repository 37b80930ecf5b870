//! `OffsetFetch`: reading the committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use kafka::group::{Offset, Partition, conversions};
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka::protocol::{ResponseCode, Uuid};
use kafka::{Error, ErrorCode};

use super::groups::unavailable;
use super::offset_commit::retriable;
use crate::client::Client;
use crate::leader_epoch::NO_EPOCH;
use crate::routing;

/// The first version with several groups (KIP-709).
const WITH_SEVERAL_GROUPS: i16 = 8;

/// The treatment of a partition in which a transaction has a pending offset.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnPendingOffset {
    ReturnCommitted,
    /// The client retries until the transaction has ended (KIP-447).
    Fail,
}

/// The offsets from which one group's part of a response is built.
struct GroupOffsets {
    committed: BTreeMap<Partition, Offset>,
    /// The partitions that must fail.
    unstable: BTreeSet<Partition>,
}

impl GroupOffsets {
    fn take(&mut self, partition: &Partition) -> Result<Option<Offset>, Error> {
        if self.unstable.contains(partition) {
            return Err(ErrorCode::UnstableOffsetCommit.into());
        }
        Ok(self.committed.remove(partition))
    }
}

fn partition_result(
    index: i32,
    result: Result<Option<Offset>, Error>,
) -> OffsetFetchResponsePartitions {
    let entry = OffsetFetchResponsePartitions::default()
        .partition_index(index)
        .error_code(ResponseCode::of(&result));
    match result {
        Ok(Some(offset)) => entry
            .committed_offset(offset.committed.offset)
            .committed_leader_epoch(offset.leader_epoch)
            .metadata(Some(offset.committed.metadata)),
        Ok(None) | Err(_) => entry.committed_offset(NO_OFFSET).metadata(Some(String::new())),
    }
}

/// Returns the request of a version with one group in the form of the later versions.
fn only_group(request: OffsetFetchRequest) -> OffsetFetchRequestGroup {
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| {
            OffsetFetchRequestTopics::default()
                .name(topic.name)
                .partition_indexes(topic.partition_indexes)
        });
        topics.collect()
    });
    OffsetFetchRequestGroup::default().group_id(request.group_id).topics(topics)
}

fn only_group_response(
    request: OffsetFetchRequestGroup,
    result: Result<Vec<OffsetFetchResponseTopics>, Error>,
) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default().error_code(ResponseCode::of(&result));
    // Version 1 has no error for the group, so each partition repeats it.
    let topics = result.unwrap_or_else(|error| {
        let failed = request.topics.into_iter().flatten().map(|topic| {
            let indexes = topic.partition_indexes.into_iter();
            let results = indexes.map(|index| partition_result(index, Err(error.code.into())));
            OffsetFetchResponseTopics::default().name(topic.name).partitions(results.collect())
        });
        failed.collect()
    });
    for topic in topics {
        let results = topic.partitions.into_iter().map(|result| {
            OffsetFetchResponsePartition::default()
                .partition_index(result.partition_index)
                .committed_offset(result.committed_offset)
                .committed_leader_epoch(result.committed_leader_epoch)
                .metadata(result.metadata)
                .error_code(result.error_code)
        });
        let topic = OffsetFetchResponseTopic::default().name(topic.name);
        response.topics.push(topic.partitions(results.collect()));
    }
    response
}

impl Client {
    pub(super) async fn offset_fetch(
        &self,
        request: OffsetFetchRequest,
        version: i16,
    ) -> OffsetFetchResponse {
        let on_pending = if request.require_stable {
            OnPendingOffset::Fail
        } else {
            OnPendingOffset::ReturnCommitted
        };
        if version < WITH_SEVERAL_GROUPS {
            let group = only_group(request);
            let result = self.fetch_group(&group, on_pending).await;
            return only_group_response(group, result);
        }
        let mut response = OffsetFetchResponse::default();
        let mut seen = BTreeSet::new();
        for group in request.groups {
            // A group that is named twice gets one result, which bounds the size of the response.
            if !seen.insert(group.group_id.clone()) {
                continue;
            }
            let result = self.fetch_group(&group, on_pending).await;
            let entry = OffsetFetchResponseGroup::default()
                .group_id(group.group_id)
                .error_code(ResponseCode::of(&result))
                .topics(result.unwrap_or_default());
            response.groups.push(entry);
        }
        response
    }

    async fn fetch_group(
        &self,
        request: &OffsetFetchRequestGroup,
        on_pending: OnPendingOffset,
    ) -> Result<Vec<OffsetFetchResponseTopics>, Error> {
        let group = &request.group_id;
        let partition = self.served_group(group).await?;
        let sender = conversions::fetching_member(request);
        let fetched = self.broker().consumer_groups.fetch_offsets(&partition, group, sender).await;
        let mut fetched = fetched.map_err(unavailable)??;
        let directory = self.broker().node.directory();
        for ((name, index), offset) in &mut fetched.committed {
            if offset.leader_epoch != NO_EPOCH
                && let Ok(name) = routing::topic_name(name)
                && let Ok(topic) = directory.topic(&name)
            {
                offset.leader_epoch = self.committed_epoch(&topic, *index, offset.leader_epoch);
            }
        }
        let offsets = GroupOffsets {
            committed: fetched.committed.into_iter().collect(),
            unstable: match on_pending {
                OnPendingOffset::Fail => fetched.unstable,
                OnPendingOffset::ReturnCommitted => BTreeSet::new(),
            },
        };
        match &request.topics {
            Some(topics) => self.requested_offsets(topics, offsets).await,
            None => self.all_offsets(offsets).await,
        }
    }

    async fn requested_offsets(
        &self,
        topics: &[OffsetFetchRequestTopics],
        mut offsets: GroupOffsets,
    ) -> Result<Vec<OffsetFetchResponseTopics>, Error> {
        let mut entries = Vec::new();
        // A partition that is named twice gets one result.
        let mut seen = BTreeMap::<_, BTreeSet<i32>>::new();
        for requested in topics {
            let name = self.name_of_fetched_topic(requested).await;
            if let Err(error) = &name
                && error.code == ErrorCode::CoordinatorNotAvailable
            {
                return Err(error.clone());
            }
            let seen = seen.entry((&requested.name, requested.topic_id)).or_default();
            let mut results = Vec::new();
            for &index in requested.partition_indexes.iter().filter(|index| seen.insert(**index)) {
                let offset = match &name {
                    Ok(name) => offsets.take(&(name.clone(), index)),
                    Err(error) => Err(error.code.into()),
                };
                results.push(partition_result(index, offset));
            }
            let entry = OffsetFetchResponseTopics::default()
                .name(requested.name.clone())
                .topic_id(requested.topic_id)
                .partitions(results);
            entries.push(entry);
        }
        Ok(entries)
    }

    /// A topic that is named by its name need not exist. It then has no offsets.
    async fn name_of_fetched_topic(
        &self,
        requested: &OffsetFetchRequestTopics,
    ) -> Result<String, Error> {
        let name = if requested.topic_id == Uuid::ZERO {
            requested.name.clone()
        } else {
            self.topic_by_id(requested.topic_id).await.map_err(retriable)?.name.to_string()
        };
        self.may_describe(&name)?;
        Ok(name)
    }

    /// Omits the topics that the client must not see.
    async fn all_offsets(
        &self,
        mut offsets: GroupOffsets,
    ) -> Result<Vec<OffsetFetchResponseTopics>, Error> {
        let mut by_topic = BTreeMap::<String, Vec<_>>::new();
        let partitions: Vec<_> = offsets.committed.keys().cloned().collect();
        for partition in partitions {
            let offset = offsets.take(&partition);
            let (topic, index) = partition;
            by_topic.entry(topic).or_default().push(partition_result(index, offset));
        }
        let mut entries = Vec::new();
        for (name, results) in by_topic {
            if !self.caller.knows(&name) {
                continue;
            }
            let topic = match self.topic(&name).await.map_err(retriable) {
                Ok(topic) => topic,
                Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => continue,
                Err(error) => return Err(error),
            };
            let id = routing::topic_id(&topic);
            entries.push(
                OffsetFetchResponseTopics::default().name(name).topic_id(id).partitions(results),
            );
        }
        Ok(entries)
    }
}
