//! `FindCoordinator`: the broker that coordinates a consumer group or a transactional ID.
//!
//! librdkafka's `send_offsets_to_transaction` looks for a group's coordinator three times within 0.3 s.
//! It then waits, without a timeout, until one of its connections opens or closes (`rdkafka_coord.c`). The
//! broker therefore stretches the attempts over an election, and closes the connection if the last fails.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker_core::directory::PartitionHandle;
use chassis::wire::CloseReason;
use kafka::protocol::apis::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse, GROUP_KEY_TYPE,
};
use kafka::protocol::apis::{NO_NODE, NO_PORT};
use kafka::{Error, ErrorCode};
use tokio::time::{Instant, sleep};

use super::groups::unavailable;
use crate::client::Client;
use crate::routing::Endpoint;

/// The first version with several keys (KIP-699).
const WITH_SEVERAL_KEYS: i16 = 4;
/// The key is a transactional ID.
const TRANSACTION_KEY_TYPE: i8 = 1;
const LIBRDKAFKA_ATTEMPTS: u32 = 3;
/// The time for which one attempt waits for a leader. It delays the later responses of its connection.
const LEADER_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The coordinators that one request has found. A search can take a call to each broker.
type FoundCoordinators = Vec<(Arc<PartitionHandle>, Coordinator)>;

fn entry(result: Result<Endpoint, Error>) -> Coordinator {
    match result {
        Ok(endpoint) => Coordinator::default()
            .node_id(endpoint.id)
            .host(endpoint.address.host)
            .port(endpoint.address.port.into()),
        Err(error) => Coordinator::default()
            .error_code(error.code.into())
            .error_message(error.message)
            .node_id(NO_NODE)
            .port(NO_PORT),
    }
}

fn lacks_coordinator(response: &FindCoordinatorResponse) -> bool {
    let codes = response.coordinators.iter().map(|coordinator| coordinator.error_code);
    codes.chain([response.error_code]).any(|code| code == ErrorCode::CoordinatorNotAvailable)
}

impl Client {
    pub(super) async fn find_coordinator(
        &self,
        request: FindCoordinatorRequest,
        version: i16,
    ) -> Result<FindCoordinatorResponse, CloseReason> {
        let may_hang = self.is_librdkafka() && request.key_type == GROUP_KEY_TYPE;
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let response = self.look_up_coordinators(&request, version).await;
            if !may_hang || !lacks_coordinator(&response) {
                return Ok(response);
            }
            if Instant::now() >= deadline || self.is_broker_stalled() {
                let attempts = self.failed_lookups.fetch_add(1, Relaxed) + 1;
                let is_last = attempts >= LIBRDKAFKA_ATTEMPTS;
                return if is_last { Err(CloseReason::Finished) } else { Ok(response) };
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn look_up_coordinators(
        &self,
        request: &FindCoordinatorRequest,
        version: i16,
    ) -> FindCoordinatorResponse {
        let mut response = FindCoordinatorResponse::default();
        let mut found = FoundCoordinators::new();
        if version < WITH_SEVERAL_KEYS {
            let only = self.coordinator(request.key_type, &request.key, &mut found).await;
            return response
                .error_code(only.error_code)
                .error_message(only.error_message)
                .node_id(only.node_id)
                .host(only.host)
                .port(only.port);
        }
        for key in &request.coordinator_keys {
            let coordinator = self.coordinator(request.key_type, key, &mut found).await;
            response.coordinators.push(coordinator.key(key.clone()));
        }
        response
    }

    async fn coordinator(
        &self,
        key_type: i8,
        key: &str,
        found: &mut FoundCoordinators,
    ) -> Coordinator {
        match key_type {
            GROUP_KEY_TYPE => self.group_coordinator(key, found).await,
            TRANSACTION_KEY_TYPE => entry(self.transaction_coordinator(key).await),
            _ => entry(Err(ErrorCode::InvalidRequest
                .with("the broker coordinates only consumer groups and transactions"))),
        }
    }

    async fn group_coordinator(&self, group: &str, found: &mut FoundCoordinators) -> Coordinator {
        let partition = match self.group_partition(group).await {
            Ok(partition) => partition,
            Err(error) => return entry(Err(error)),
        };
        if let Some((_, known)) = found.iter().find(|(other, _)| Arc::ptr_eq(other, &partition)) {
            return known.clone();
        }
        let endpoint = self.serving_broker(&partition).await;
        let coordinator = entry(endpoint.ok_or_else(|| unavailable("the group has no leader")));
        found.push((partition, coordinator.clone()));
        coordinator
    }
}
