//! The requests with which an operator lists, describes and aborts transactions.

use api::auth::Role;
use kafka::group::Marker;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::describe_transactions::{
    self, DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData,
};
use kafka::protocol::apis::list_transactions::{
    self, ListTransactionsRequest, ListTransactionsResponse,
};
use kafka::protocol::apis::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use kafka::transaction::{Change, Description, Filter, State};
use kafka::{Error, ErrorCode, NamePattern};

use super::of_coordinator;
use crate::client::Client;

/// Kafka's states that no stored transaction has. A filter may still name them.
const TRANSIENT_STATES: [&str; 2] = ["PrepareEpochFence", "Dead"];
/// The start time of an ID without a transaction.
const NO_TIMESTAMP: i64 = -1;

impl Client {
    pub(in crate::requests) async fn describe_transactions(
        &self,
        request: DescribeTransactionsRequest,
    ) -> DescribeTransactionsResponse {
        let mut response = DescribeTransactionsResponse::default();
        for id in request.transactional_ids {
            let state = match self.describe_transaction(&id).await {
                Ok(description) => self.transaction_state(description),
                Err(error) => describe_transactions::TransactionState::default()
                    .error_code(error.code.into())
                    .transactional_id(id),
            };
            response.transaction_states.push(state);
        }
        response
    }

    async fn describe_transaction(&self, id: &str) -> Result<Description, Error> {
        self.may_describe_transactional_id(id)?;
        self.check_coordinates(id).await?;
        self.broker().transactions.describe(id).await.map_err(of_coordinator)
    }

    fn transaction_state(
        &self,
        description: Description,
    ) -> describe_transactions::TransactionState {
        let mut topics = Vec::new();
        for (topic, numbers) in description.participants.topics {
            if self.may_describe(&topic.name).is_ok() {
                let partitions = numbers.into_iter().map(u32::cast_signed).collect();
                topics.push(TopicData::default().topic(topic.name).partitions(partitions));
            }
        }
        let skew = self.broker().node.skew();
        let started_ms = description.started_ms.map(|started_ms| skew.to_wall(started_ms));
        describe_transactions::TransactionState::default()
            .transactional_id(description.id)
            .transaction_state(description.state.name().to_owned())
            .transaction_timeout_ms(description.timeout_ms.cast_signed())
            .transaction_start_time_ms(started_ms.map_or(NO_TIMESTAMP, u64::cast_signed))
            .producer_id(description.producer.id)
            .producer_epoch(description.producer.epoch)
            .topics(topics)
    }

    pub(in crate::requests) async fn list_transactions(
        &self,
        request: ListTransactionsRequest,
    ) -> ListTransactionsResponse {
        let listed = self.own_transactions(&request).await;
        let mut unknown_states = request.state_filters;
        unknown_states.retain(|name| {
            State::from_name(name).is_none() && !TRANSIENT_STATES.contains(&name.as_str())
        });
        ListTransactionsResponse::default()
            .error_code(ResponseCode::of(&listed))
            .unknown_state_filters(unknown_states)
            .transaction_states(listed.unwrap_or_default())
    }

    /// Clients merge the lists of all brokers, so each lists only the IDs that it serves.
    async fn own_transactions(
        &self,
        request: &ListTransactionsRequest,
    ) -> Result<Vec<list_transactions::TransactionState>, Error> {
        let pattern = request.transactional_id_pattern.as_deref().filter(|text| !text.is_empty());
        let pattern = pattern.map(NamePattern::compile).transpose();
        let pattern = pattern.map_err(|reason| ErrorCode::InvalidRegularExpression.with(reason))?;
        let transactions = &self.broker().transactions;
        let mut served = Vec::new();
        for partition in transactions.partitions().await.map_err(of_coordinator)? {
            let coordinator =
                self.serving_broker(&partition).await.ok_or(ErrorCode::CoordinatorNotAvailable)?;
            if Some(coordinator.id) == self.own_id() {
                served.push(partition);
            }
        }
        let filter = filter(request, self.broker().node.now_ms());
        let mut listed = Vec::new();
        for description in transactions.list(&served, &filter).await.map_err(of_coordinator)? {
            let is_selected =
                pattern.as_ref().is_none_or(|pattern| pattern.is_match(&description.id));
            if is_selected && self.may_describe_transactional_id(&description.id).is_ok() {
                let state = list_transactions::TransactionState::default()
                    .transactional_id(description.id)
                    .producer_id(description.producer.id)
                    .transaction_state(description.state.name().to_owned());
                listed.push(state);
            }
        }
        Ok(listed)
    }

    /// Kafka writes the marker only to the named partitions, which can abort half of a transaction.
    /// This handler lets the coordinator abort all of it.
    pub(in crate::requests) async fn write_txn_markers(
        &self,
        request: WriteTxnMarkersRequest,
    ) -> WriteTxnMarkersResponse {
        let mut response = WriteTxnMarkersResponse::default();
        for marker in request.markers {
            let aborted = self.abort_for_operator(&marker).await;
            self.audit("WriteTxnMarkers", &marker.producer_id.to_string(), &aborted);
            let mut result = WritableTxnMarkerResult::default().producer_id(marker.producer_id);
            for topic in marker.topics {
                let partitions = topic.partition_indexes.into_iter().map(|index| {
                    WritableTxnMarkerPartitionResult::default()
                        .partition_index(index)
                        .error_code(ResponseCode::of(&aborted))
                });
                let topic = WritableTxnMarkerTopicResult::default().name(topic.name);
                result.topics.push(topic.partitions(partitions.collect()));
            }
            response.markers.push(result);
        }
        response
    }

    async fn abort_for_operator(&self, marker: &WritableTxnMarker) -> Result<(), Error> {
        self.caller.may_all(Role::Admin).map_err(|_| ErrorCode::ClusterAuthorizationFailed)?;
        if marker.transaction_result {
            return Err(ErrorCode::InvalidRequest.with("only a producer can commit a transaction"));
        }
        for topic in &marker.topics {
            let handle = self.topic(&topic.name).await?;
            for index in &topic.partition_indexes {
                crate::routing::partition(&handle, *index)?;
            }
        }
        let transactions = &self.broker().transactions;
        let partitions = transactions.partitions().await.map_err(of_coordinator)?;
        let mut filter = Filter::open();
        filter.producer_ids = Some(vec![marker.producer_id]);
        let open = transactions.list(&partitions, &filter).await.map_err(of_coordinator)?;
        // A transaction that no coordinator has in these partitions is an orphan, and ends by itself.
        let Some(open) = open.into_iter().find(|open| names_partition_of(marker, open)) else {
            return Ok(());
        };
        let is_aborting = open.state == State::Prepare(Marker::Abort);
        if !is_aborting && marker.producer_epoch < open.producer.epoch {
            return Err(ErrorCode::InvalidProducerEpoch.into());
        }
        let terminate = Change::Terminate { number: open.number };
        transactions.change(&open.id, terminate).await.map(drop).map_err(of_coordinator)
    }
}

fn names_partition_of(marker: &WritableTxnMarker, transaction: &Description) -> bool {
    transaction.participants.topics.iter().any(|(topic, numbers)| {
        let named = marker.topics.iter().filter(|named| named.name == topic.name);
        let mut indexes = named.flat_map(|named| &named.partition_indexes);
        indexes.any(|index| numbers.contains(&index.cast_unsigned()))
    })
}

fn filter(request: &ListTransactionsRequest, now_ms: u64) -> Filter {
    let mut filter = Filter::default();
    if !request.state_filters.is_empty() {
        let mut states = Vec::new();
        for state in request.state_filters.iter().filter_map(|name| State::from_name(name)) {
            if !states.contains(&state) {
                states.push(state);
            }
        }
        filter.states = Some(states);
    }
    if !request.producer_id_filters.is_empty() {
        let mut producer_ids = request.producer_id_filters.clone();
        producer_ids.sort_unstable();
        filter.producer_ids = Some(producer_ids);
    }
    if let Ok(duration_ms) = u64::try_from(request.duration_filter) {
        filter.started_before_ms = Some(now_ms.saturating_sub(duration_ms));
    }
    filter
}
