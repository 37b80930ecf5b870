//! The handlers of the APIs. Each takes the request of the protocol, and returns its response.

mod api_versions;
mod cluster;
mod configs;
mod delete_records;
mod describe_producers;
mod fetch;
mod find_coordinator;
mod group_admin;
mod groups;
mod init_producer_id;
mod leader_epochs;
mod list_offsets;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod produce;
mod scram_credentials;
mod topic_partitions;
mod topics;
mod transactions;

use std::pin::pin;

use chassis::wire::CloseReason;
use kafka::protocol::{Request, RequestHeader, Response};

use crate::client::Client;
use crate::results;
use crate::trace::Tracer;
pub(crate) use produce::Producer;

impl Client {
    /// Executes a request that needs no state of the connection. An error closes the connection.
    pub(crate) async fn execute(
        &self,
        mut request: Request,
        tracer: Tracer<'_>,
    ) -> Result<Response, CloseReason> {
        // A fetch reports each of its partitions by itself.
        if let Request::Fetch(request) = request {
            return Ok(self.fetch(request, tracer).await.into());
        }
        if let Request::OffsetCommit(request) = &mut request {
            self.add_topic_names(request);
        }
        let mut span = match &request {
            Request::OffsetCommit(commit) => tracer.commit_span(commit),
            request => tracer.request_span(request),
        };
        let response = span.run(pin!(self.respond(request, tracer.header))).await?;
        let result = results::summarize(&response);
        if let Some(error) = result.error() {
            self.report(&error);
        }
        span.finish(&self.broker().node, &result);
        Ok(response)
    }

    async fn respond(
        &self,
        request: Request,
        header: &RequestHeader,
    ) -> Result<Response, CloseReason> {
        let version = header.request_api_version;
        Ok(match request {
            Request::Metadata(request) => self.metadata(request, version).await?.into(),
            Request::DescribeProducers(request) => self.describe_producers(request).await.into(),
            Request::ListOffsets(request) => self.list_offsets(request, version).await.into(),

            Request::FindCoordinator(request) => {
                self.find_coordinator(request, version).await?.into()
            }
            Request::JoinGroup(request) => self.join_group(request, header).await.into(),
            Request::SyncGroup(request) => self.sync_group(request, version).await.into(),
            Request::Heartbeat(request) => self.heartbeat(request).await.into(),
            Request::LeaveGroup(request) => self.leave_group(request, version).await.into(),
            Request::ConsumerGroupHeartbeat(request) => {
                self.consumer_group_heartbeat(request, header).await.into()
            }
            Request::OffsetCommit(request) => self.offset_commit(request, version).await.into(),
            Request::TxnOffsetCommit(request) => {
                self.txn_offset_commit(request, version).await.into()
            }
            Request::OffsetDelete(request) => self.offset_delete(request).await.into(),
            Request::OffsetFetch(request) => self.offset_fetch(request, version).await.into(),
            Request::DescribeGroups(request) => self.describe_groups(request, version).await.into(),
            Request::ConsumerGroupDescribe(request) => {
                self.consumer_group_describe(request).await.into()
            }
            Request::ListGroups(request) => self.list_groups(&request).await.into(),
            Request::DeleteGroups(request) => self.delete_groups(request).await.into(),

            Request::InitProducerId(request) => {
                self.init_producer_id(&request, version).await.into()
            }
            Request::AddPartitionsToTxn(request) => {
                self.add_partitions_to_txn(request, version).await.into()
            }
            Request::AddOffsetsToTxn(request) => {
                self.add_offsets_to_txn(request, version).await.into()
            }
            Request::EndTxn(request) => self.end_txn(request, version).await.into(),
            request => return Box::pin(self.respond_to_administrator(request, version)).await,
        })
    }

    async fn respond_to_administrator(
        &self,
        request: Request,
        version: i16,
    ) -> Result<Response, CloseReason> {
        Ok(match request {
            Request::WriteTxnMarkers(request) => self.write_txn_markers(request).await.into(),
            Request::DescribeTransactions(request) => {
                self.describe_transactions(request).await.into()
            }
            Request::ListTransactions(request) => self.list_transactions(request).await.into(),

            Request::CreateTopics(request) => self.create_topics(request).await.into(),
            Request::DeleteTopics(request) => self.delete_topics(request).await.into(),
            Request::CreatePartitions(request) => self.create_partitions(request).await.into(),
            Request::DeleteRecords(request) => self.delete_records(request).await.into(),
            Request::DescribeUserScramCredentials(request) => {
                self.describe_scram_credentials(request).into()
            }
            Request::DescribeConfigs(request) => self.describe_configs(request).await.into(),
            Request::AlterConfigs(request) => self.alter_configs(request).await.into(),
            Request::IncrementalAlterConfigs(request) => {
                self.incremental_alter_configs(request).await?.into()
            }

            Request::DescribeTopicPartitions(request) => {
                self.describe_topic_partitions(request).await.into()
            }
            Request::OffsetForLeaderEpoch(request) => {
                self.offset_for_leader_epoch(request).await.into()
            }
            Request::DescribeCluster(request) => self.describe_cluster(&request).await?.into(),
            Request::DescribeQuorum(request) => self.describe_quorum(request).await.into(),
            Request::ListConfigResources(request) => {
                self.list_config_resources(&request, version).into()
            }
            Request::DescribeLogDirs(request) => self.describe_log_dirs(request).await.into(),
            Request::AlterReplicaLogDirs(request) => {
                self.alter_replica_log_dirs(request).await.into()
            }
            Request::ElectLeaders(request) => self.elect_leaders(request).await.into(),
            Request::ListPartitionReassignments(request) => {
                self.list_partition_reassignments(&request).into()
            }
            Request::AlterPartitionReassignments(request) => {
                self.alter_partition_reassignments(request).await.into()
            }
            Request::DescribeAcls(_) => cluster::describe_acls().into(),
            Request::AlterUserScramCredentials(request) => {
                cluster::alter_scram_credentials(request).into()
            }
            Request::CreateAcls(request) => cluster::create_acls(&request).into(),
            Request::DeleteAcls(request) => cluster::delete_acls(&request).into(),
            Request::DescribeClientQuotas(_) => cluster::describe_client_quotas().into(),
            Request::AlterClientQuotas(request) => cluster::alter_client_quotas(request).into(),
            // The callers handle the remaining served APIs.
            _ => return Err(CloseReason::Malformed),
        })
    }
}
