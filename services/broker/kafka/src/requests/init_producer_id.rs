//! `InitProducerId`, for idempotent producers.

use kafka::protocol::apis::NO_EPOCH;
use kafka::protocol::apis::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kafka::{Error, ErrorCode};

use crate::client::Client;

impl Client {
    pub(super) fn init_producer_id(
        &self,
        request: &InitProducerIdRequest,
    ) -> InitProducerIdResponse {
        if request.transactional_id.as_ref().is_some_and(|id| !id.is_empty()) {
            return InitProducerIdResponse::default()
                .error_code(self.no_transactions().code.into())
                .producer_epoch(NO_EPOCH);
        }
        // A broker that has just started does not know its ID yet.
        let broker_id = self.own_id().unwrap_or_else(rand::random);
        let producer_id = self.server.producer_ids.issue(self.broker().node.now_ms(), broker_id);
        InitProducerIdResponse::default().producer_id(producer_id).producer_epoch(0)
    }

    /// Returns an error that the client does not retry. The Java client shows the message only for
    /// the first code, and librdkafka stops only at the second.
    pub(super) fn no_transactions(&self) -> Error {
        let code = if self.is_java {
            ErrorCode::UnsupportedVersion
        } else {
            ErrorCode::TransactionalIdAuthorizationFailed
        };
        code.with(
            "Quartet does not support transactions; remove transactional.id, and use idempotence",
        )
    }
}
