//! `ElectLeaders`. Leaders also return to their preferred brokers without a request.

use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::{AnyGroup, NodeId, PartitionHandle, TopicHandle};
use futures_util::{StreamExt as _, stream};
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
    TopicPartitions, election_type,
};
use kafka::{Error, ErrorCode};

use crate::client::Client;
use crate::{errors, routing};

/// Maximum number of concurrent elections.
const CONCURRENCY: usize = 16;

impl Client {
    pub(crate) async fn elect_leaders(&self, request: ElectLeadersRequest) -> ElectLeadersResponse {
        let election = request.election_type;
        let allowed =
            self.may_use_cluster(Role::Admin).and_then(|()| match election {
                election_type::PREFERRED | election_type::UNCLEAN => Ok(()),
                _ => Err(ErrorCode::InvalidRequest
                    .with(format_args!("unknown election type {election}"))),
            });
        let mut response = ElectLeadersResponse::default().error_code(ResponseCode::of(&allowed));
        let is_for_all = request.topic_partitions.is_none();
        for requested in request.topic_partitions.unwrap_or_else(|| self.all_partitions()) {
            let topic = match &allowed {
                Ok(()) => self.topic(&requested.topic).await,
                Err(error) => Err(error.clone()),
            };
            let elections = requested.partitions.into_iter();
            let elections = elections.map(|index| self.election_result(&topic, index, election));
            let mut results: Vec<_> = stream::iter(elections).buffered(CONCURRENCY).collect().await;
            if is_for_all {
                results.retain(|result| result.error_code != ErrorCode::ElectionNotNeeded);
            }
            let result = ReplicaElectionResult::default().topic(requested.topic);
            response.replica_election_results.push(result.partition_result(results));
        }
        response
    }

    fn all_partitions(&self) -> Vec<TopicPartitions> {
        let topics = self.known_topics().into_iter().map(|topic| {
            let indexes = 0..topic.partition_count().cast_signed();
            TopicPartitions::default().topic(topic.name.to_string()).partitions(indexes.collect())
        });
        topics.collect()
    }

    async fn election_result(
        &self,
        topic: &Result<Arc<TopicHandle>, Error>,
        index: i32,
        election: i8,
    ) -> PartitionResult {
        let elected = match topic {
            Ok(topic) => self.elect_leader(topic, index, election).await,
            Err(error) => Err(error.clone()),
        };
        PartitionResult::default()
            .partition_id(index)
            .error_code(ResponseCode::of(&elected))
            .error_message(Error::message_of(&elected))
    }

    async fn elect_leader(
        &self,
        topic: &TopicHandle,
        index: i32,
        election: i8,
    ) -> Result<(), Error> {
        let partition = routing::partition(topic, index)?;
        let preferred = partition.placement().preferred;
        match (election, self.broker().topics.find_leader(partition).await) {
            (election_type::UNCLEAN, None) => Err(ErrorCode::EligibleLeadersNotAvailable.with(
                "only a majority of the replicas can elect a leader; if it is lost, see \
                 docs/reference/runbooks/majority-loss.md",
            )),
            (_, None) => {
                Err(ErrorCode::PreferredLeaderNotAvailable.with("the partition has no leader"))
            }
            (election_type::PREFERRED, Some(leader)) if leader != preferred => {
                let transferred = self.transfer_leadership(partition, preferred).await;
                self.audit("ElectLeaders", topic.name.as_str(), &transferred);
                transferred
            }
            _ => Err(ErrorCode::ElectionNotNeeded.into()),
        }
    }

    /// Makes `to` the leader, and the preferred leader.
    pub(super) async fn transfer_leadership(
        &self,
        partition: &Arc<PartitionHandle>,
        to: NodeId,
    ) -> Result<(), Error> {
        let group = AnyGroup::Partition(partition.clone());
        let transfer = Box::pin(self.broker().cluster.transfer(&group, to));
        match transfer.await.map_err(errors::of_admin)? {
            Ok(_) => Ok(()),
            Err(reason) => Err(ErrorCode::PreferredLeaderNotAvailable.with(reason)),
        }
    }
}
