//! The requests of transactional producers.
//!
//! A hash of the transactional ID selects a partition of a hidden topic. The leader of that partition
//! runs the ID's coordinator.

mod admin;

use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::{PartitionHandle, TopicHandle};
use broker_core::error::AdminError;
use broker_core::transactions::TransactionError;
use kafka::group::{MAX_NAME_BYTES, Marker};
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use kafka::protocol::apis::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
};
use kafka::protocol::apis::end_txn::{EndTxnRequest, EndTxnResponse};
use kafka::transaction::{Change, MAX_ID_BYTES, Participants, Producer, Reply, TopicRef};
use kafka::{Error, ErrorCode};

use crate::client::Client;
use crate::features::Feature;
use crate::routing::{self, CoordinatorRole, Endpoint};

/// The first version of `AddPartitionsToTxn`, `AddOffsetsToTxn` and `EndTxn` that has `PRODUCER_FENCED`.
const FIRST_VERSION_WITH_FENCED: i16 = 2;
/// The first version of `EndTxn` that also ends the producer's epoch.
const FIRST_VERSION_WITH_NEXT_EPOCH: i16 = 5;

/// Replaces `PRODUCER_FENCED` if the client's version is older than `first_with_fenced`.
pub(super) fn code_for_version(error: &Error, version: i16, first_with_fenced: i16) -> ErrorCode {
    match error.code {
        ErrorCode::ProducerFenced if version < first_with_fenced => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}

fn response_code(result: &Result<Reply, Error>, version: i16) -> ResponseCode {
    match result {
        Ok(_) => ResponseCode::NONE,
        Err(error) => code_for_version(error, version, FIRST_VERSION_WITH_FENCED).into(),
    }
}

/// After `COORDINATOR_NOT_AVAILABLE`, a client looks for the coordinator again and retries.
fn of_coordinator(error: impl Into<TransactionError>) -> Error {
    match error.into() {
        TransactionError::Rejected(code) => code.into(),
        TransactionError::Unavailable(error) => ErrorCode::CoordinatorNotAvailable.with(error),
    }
}

impl Client {
    /// Returns the broker to which the client must send the requests for a transactional ID.
    pub(super) async fn transaction_coordinator(&self, id: &str) -> Result<Endpoint, Error> {
        self.may_describe_transactional_id(id)?;
        let partition = self.transaction_partition(id).await?;
        let no_leader = || ErrorCode::CoordinatorNotAvailable.with("the coordinator has no leader");
        self.serving_broker(&partition).await.ok_or_else(no_leader)
    }

    async fn transaction_partition(&self, id: &str) -> Result<Arc<PartitionHandle>, Error> {
        if !(1..=MAX_ID_BYTES).contains(&id.len()) {
            let message = format_args!("a transactional ID must have 1 to {MAX_ID_BYTES} bytes");
            return Err(ErrorCode::InvalidRequest.with(message));
        }
        self.broker().transactions.find_or_create(id).await.map_err(|error| match error {
            AdminError::Outdated { broker, .. } => self.upgrade_required(&broker),
            error => ErrorCode::CoordinatorNotAvailable.with(error),
        })
    }

    /// Returns an error that the client does not retry. The Java client shows the message only for
    /// the first code, and librdkafka stops only at the second.
    fn upgrade_required(&self, broker: &str) -> Error {
        let code = if self.is_java {
            ErrorCode::UnsupportedVersion
        } else {
            ErrorCode::TransactionalIdAuthorizationFailed
        };
        code.with(format_args!(
            "broker `{broker}` runs an older release that does not support transactions; upgrade it"
        ))
    }

    /// Fails unless the client must reach the coordinator of `id` through this broker.
    async fn check_coordinates(&self, id: &str) -> Result<(), Error> {
        let partition = self.transaction_partition(id).await?;
        if self.serves(&partition).await { Ok(()) } else { Err(ErrorCode::NotCoordinator.into()) }
    }

    /// Sends a change to the coordinator of `id`. The caller has authorized it.
    pub(super) async fn change_transaction(
        &self,
        id: &str,
        change: Change,
    ) -> Result<Reply, Error> {
        let partition = self.transaction_partition(id).await?;
        let transactions = &self.broker().transactions;
        let changed = match self.coordinator_role(&partition).await? {
            CoordinatorRole::Leader => transactions.change_as_leader(&partition, id, change).await,
            CoordinatorRole::Forwarder => transactions.change(id, change).await,
        };
        changed.map_err(of_coordinator)
    }

    /// Adds the participants of a write to its transaction, on behalf of the producer (KIP-890). The
    /// caller has authorized it. `retriable` is the code after which the client retries that write.
    pub(super) async fn add_for_write(
        &self,
        id: &str,
        producer: Producer,
        participants: Participants,
        retriable: ErrorCode,
    ) -> Result<(), Error> {
        let change = Change::Add { producer, participants };
        let added = Box::pin(self.broker().transactions.change(id, change)).await;
        let Err(error) = added else { return Ok(()) };
        let code = match error {
            // After this code the producer aborts, which succeeds if its transaction has only timed out.
            TransactionError::Rejected(ErrorCode::ProducerFenced) => {
                ErrorCode::InvalidProducerEpoch
            }
            TransactionError::Rejected(ErrorCode::TransactionalIdNotFound) => {
                ErrorCode::InvalidProducerIdMapping
            }
            TransactionError::Rejected(
                ErrorCode::ConcurrentTransactions | ErrorCode::CoordinatorLoadInProgress,
            )
            | TransactionError::Unavailable(_) => retriable,
            TransactionError::Rejected(code) => code,
        };
        Err(code.with(format_args!("cannot add the write to its transaction: {error}")))
    }

    /// As in Kafka, one rejected partition keeps the others out of the transaction.
    pub(super) async fn add_partitions_to_txn(
        &self,
        request: AddPartitionsToTxnRequest,
        version: i16,
    ) -> AddPartitionsToTxnResponse {
        let id = &request.v3_and_below_transactional_id;
        let authorized = self.may_use_transactional_id(id);
        let mut participants = Participants::default();
        let mut results = Vec::new();
        let mut has_rejection = authorized.is_err();
        for requested in request.v3_and_below_topics {
            let topic = match &authorized {
                Ok(()) => self.writable_topic(&requested.name).await,
                Err(denied) => Err(denied.code),
            };
            let mut result = AddPartitionsToTxnTopicResult::default().name(requested.name);
            for index in requested.partitions {
                let mut item = AddPartitionsToTxnPartitionResult::default().partition_index(index);
                let added =
                    topic.clone().and_then(|topic| add_partition(&mut participants, &topic, index));
                if let Err(code) = added {
                    item.partition_error_code = code.into();
                    has_rejection = true;
                }
                result.results_by_partition.push(item);
            }
            results.push(result);
        }
        let shared_code = if has_rejection {
            ErrorCode::OperationNotAttempted.into()
        } else {
            let producer = Producer::new(
                request.v3_and_below_producer_id,
                request.v3_and_below_producer_epoch,
            );
            let added = self.change_transaction(id, Change::Add { producer, participants }).await;
            response_code(&added, version)
        };
        for item in results.iter_mut().flat_map(|topic| &mut topic.results_by_partition) {
            if item.partition_error_code == ResponseCode::NONE {
                item.partition_error_code = shared_code;
            }
        }
        AddPartitionsToTxnResponse::default().results_by_topic_v3_and_below(results)
    }

    async fn writable_topic(&self, name: &str) -> Result<Arc<TopicHandle>, ErrorCode> {
        self.may(Role::Write, name).map_err(|denied| denied.code)?;
        // Clients retry this code, also while this broker cannot read the catalog.
        self.topic(name).await.map_err(|_| ErrorCode::UnknownTopicOrPartition)
    }

    pub(super) async fn add_offsets_to_txn(
        &self,
        request: AddOffsetsToTxnRequest,
        version: i16,
    ) -> AddOffsetsToTxnResponse {
        let added = self.add_group(request).await;
        AddOffsetsToTxnResponse::default().error_code(response_code(&added, version))
    }

    async fn add_group(&self, request: AddOffsetsToTxnRequest) -> Result<Reply, Error> {
        self.may_use_transactional_id(&request.transactional_id)?;
        self.may_use_group(&request.group_id)?;
        let participants = group_participant(&request.group_id)?;
        let producer = Producer::new(request.producer_id, request.producer_epoch);
        let change = Change::Add { producer, participants };
        self.change_transaction(&request.transactional_id, change).await
    }

    pub(super) async fn end_txn(&self, request: EndTxnRequest, version: i16) -> EndTxnResponse {
        let ended = self.end_transaction(&request, version).await;
        let response = EndTxnResponse::default().error_code(response_code(&ended, version));
        match ended {
            Ok(Reply::Initialized(next)) => {
                response.producer_id(next.id).producer_epoch(next.epoch)
            }
            // Without a producer ID in the response, the client keeps its epoch.
            _ => response,
        }
    }

    async fn end_transaction(&self, request: &EndTxnRequest, version: i16) -> Result<Reply, Error> {
        self.may_use_transactional_id(&request.transactional_id)?;
        let producer = Producer::new(request.producer_id, request.producer_epoch);
        let marker = if request.committed { Marker::Commit } else { Marker::Abort };
        let expects_epoch =
            version >= FIRST_VERSION_WITH_NEXT_EPOCH && !self.keeps_older_transactions;
        let change = if expects_epoch && self.can_end_epochs().await? {
            Change::EndEpoch { producer, marker, unused_producer_id: self.unused_producer_id() }
        } else {
            Change::End { producer, marker }
        };
        self.change_transaction(&request.transactional_id, change).await
    }

    /// Returns false while the cluster has a broker that could not load the coordinator's record.
    async fn can_end_epochs(&self) -> Result<bool, Error> {
        if self.is_finalized(Feature::TRANSACTIONS).await {
            return Ok(true);
        }
        // The client may have learned of the feature from a broker whose catalog is ahead.
        let caught_up = self.broker().node.current_directory().await;
        caught_up.map_err(|error| ErrorCode::CoordinatorNotAvailable.with(error))?;
        let complete = self.broker().node.complete_directory();
        complete.map_err(|error| ErrorCode::CoordinatorLoadInProgress.with(error))?;
        Ok(self.is_finalized(Feature::TRANSACTIONS).await)
    }
}

pub(super) fn group_participant(group: &str) -> Result<Participants, Error> {
    if !(1..=MAX_NAME_BYTES).contains(&group.len()) {
        return Err(ErrorCode::InvalidGroupId.into());
    }
    let mut participants = Participants::default();
    participants.groups.insert(group.to_owned());
    Ok(participants)
}

fn add_partition(
    participants: &mut Participants,
    topic: &TopicHandle,
    index: i32,
) -> Result<(), ErrorCode> {
    routing::partition(topic, index).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
    let topic = TopicRef::new(topic.name.to_string(), topic.entry.created_ms);
    participants.topics.entry(topic).or_default().insert(index.cast_unsigned());
    Ok(())
}
