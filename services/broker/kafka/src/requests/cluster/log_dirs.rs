//! `DescribeLogDirs` and `AlterReplicaLogDirs`. A broker has one data directory.

use std::path::Path;

use api::auth::Role;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use kafka::protocol::apis::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka::{Error, ErrorCode};

use super::Selection;
use crate::client::Client;
use crate::routing;

impl Client {
    pub(crate) async fn describe_log_dirs(
        &self,
        request: DescribeLogDirsRequest,
    ) -> DescribeLogDirsResponse {
        if let Err(error) = self.may_use_cluster(Role::Read) {
            return DescribeLogDirsResponse::default().error_code(error.code.into());
        }
        let data_dir = &self.server.data_dir;
        let mut result = DescribeLogDirsResult::default().log_dir(data_dir.display().to_string());
        if let Ok(disk) = broker_core::node::disk_space(data_dir) {
            result.total_bytes = disk.total.try_into().unwrap_or(i64::MAX);
            result.usable_bytes = disk.available.try_into().unwrap_or(i64::MAX);
        }
        let selection = Selection::new(request.topics.as_deref(), |topic| {
            (topic.topic.as_str(), topic.partitions.as_slice())
        });
        for topic in self.known_topics() {
            let mut described = DescribeLogDirsTopic::default().name(topic.name.to_string());
            for partition in selection.partitions_of(&topic) {
                if let Some(bytes) = partition.local_bytes().await {
                    let replica = DescribeLogDirsPartition::default()
                        .partition_index(partition.number.cast_signed())
                        .partition_size(bytes.cast_signed());
                    described.partitions.push(replica);
                }
            }
            if !described.partitions.is_empty() {
                result.topics.push(described);
            }
        }
        DescribeLogDirsResponse::default().results(vec![result])
    }

    /// Succeeds only for a replica that is in the requested directory already.
    pub(crate) async fn alter_replica_log_dirs(
        &self,
        request: AlterReplicaLogDirsRequest,
    ) -> AlterReplicaLogDirsResponse {
        let mut response = AlterReplicaLogDirsResponse::default();
        for directory in request.dirs {
            for topic in directory.topics {
                let mut result = AlterReplicaLogDirTopicResult::default();
                for index in topic.partitions {
                    let checked = self.check_replica_in(&directory.path, &topic.name, index).await;
                    let partition = AlterReplicaLogDirPartitionResult::default()
                        .partition_index(index)
                        .error_code(ResponseCode::of(&checked));
                    result.partitions.push(partition);
                }
                response.results.push(result.topic_name(topic.name));
            }
        }
        response
    }

    async fn check_replica_in(&self, path: &str, topic: &str, index: i32) -> Result<(), Error> {
        self.may_use_cluster(Role::Admin)?;
        if Path::new(path) != self.server.data_dir {
            return Err(ErrorCode::LogDirNotFound.into());
        }
        let topic = self.topic(topic).await?;
        let replicas = routing::partition(&topic, index)?.replica_nodes();
        let is_here = replicas.contains(&self.broker().node.id());
        if is_here { Ok(()) } else { Err(ErrorCode::ReplicaNotAvailable.into()) }
    }
}
