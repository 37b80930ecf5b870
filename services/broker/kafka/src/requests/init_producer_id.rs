//! `InitProducerId`, for idempotent and transactional producers.

use kafka::protocol::apis::NO_EPOCH;
use kafka::protocol::apis::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kafka::transaction::{Change, Producer, Reply};
use kafka::{Error, ErrorCode};

use super::transactions::code_for_version;
use crate::client::Client;

const NO_PRODUCER_ID: i64 = -1;
/// The first version that has `PRODUCER_FENCED`.
const FIRST_VERSION_WITH_FENCED: i16 = 4;

impl Client {
    pub(super) async fn init_producer_id(
        &self,
        request: &InitProducerIdRequest,
        version: i16,
    ) -> InitProducerIdResponse {
        let response = InitProducerIdResponse::default();
        match self.init_producer(request).await {
            Ok(producer) => response.producer_id(producer.id).producer_epoch(producer.epoch),
            Err(error) => response
                .error_code(code_for_version(&error, version, FIRST_VERSION_WITH_FENCED).into())
                .producer_epoch(NO_EPOCH),
        }
    }

    pub(super) fn unused_producer_id(&self) -> i64 {
        // A broker that has just started does not know its ID yet.
        let broker_id = self.own_id().unwrap_or_else(rand::random);
        self.server.producer_ids.issue(self.broker().node.now_ms(), broker_id)
    }

    async fn init_producer(&self, request: &InitProducerIdRequest) -> Result<Producer, Error> {
        if let Some(id) = &request.transactional_id {
            self.may_use_transactional_id(id)?;
        }
        let current = match (request.producer_id, request.producer_epoch) {
            (NO_PRODUCER_ID, NO_EPOCH) => None,
            (NO_PRODUCER_ID, _) | (_, NO_EPOCH) => return Err(ErrorCode::InvalidRequest.into()),
            (id, epoch) => Some(Producer::new(id, epoch)),
        };
        let unused_producer_id = self.unused_producer_id();
        // As in Kafka, an idempotent producer always gets a new ID. It raises its epoch by itself.
        let Some(id) = &request.transactional_id else {
            return Ok(Producer::new(unused_producer_id, 0));
        };
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest.into());
        }
        let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
        if !(1..=self.server.settings.max_transaction_timeout_ms).contains(&timeout_ms) {
            return Err(ErrorCode::InvalidTransactionTimeout.into());
        }
        let change = Change::Init { timeout_ms, current, unused_producer_id };
        match self.change_transaction(id, change).await? {
            Reply::Initialized(producer) => Ok(producer),
            _ => Err(ErrorCode::UnknownServerError.into()),
        }
    }
}
