//! A Kafka client. It asks any broker for the leaders, and sends its requests to them.
//!
//! Like a real client, it keeps asking the same broker while that connection lasts, replaces its list of
//! brokers with each response, and ignores a leader with an outdated epoch.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use kafka::ErrorCode;
use kafka::protocol::apis::find_coordinator::FindCoordinatorRequest;
use kafka::protocol::apis::metadata::{MetadataRequest, MetadataRequestTopic};
use kafka::protocol::{ApiKey, Request, Response, ResponseCode};
use simulator::World;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::connection::Connection;
use crate::broker::clients::{Clients, REQUEST_TIMEOUT};
use crate::broker::nodes::KAFKA_PORT;

/// Shorter than a request's timeout, so that the client can learn of a new leader while a request waits
/// at the old one. A real client does that when another of its partitions reports an error.
const MAX_METADATA_AGE: Duration = Duration::from_secs(2);
const TRANSACTION_KEY_TYPE: i8 = 1;
const NO_EPOCH: i32 = -1;

/// The errors after which a client looks for the leader and sends the same request again.
const RETRIABLE: [ErrorCode; 7] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RequestTimedOut,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::NotCoordinator,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::ConcurrentTransactions,
];

/// The role of the broker to which a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    AnyBroker,
    Leader { topic: &'static str, partition: i32 },
    Coordinator { transactional_id: &'static str },
}

struct CachedAddress {
    address: SocketAddr,
    expires_at: Duration,
}

#[derive(Clone, Copy)]
struct KnownLeader {
    id: i32,
    epoch: i32,
}

pub(super) struct Client {
    world: World,
    brokers: RefCell<Vec<SocketAddr>>,
    metadata_broker: Cell<SocketAddr>,
    leaders: RefCell<BTreeMap<Target, KnownLeader>>,
    addresses: RefCell<BTreeMap<Target, CachedAddress>>,
    connections: RefCell<BTreeMap<SocketAddr, Rc<OnceCell<Connection>>>>,
}

impl Client {
    /// The client knows all brokers, and starts with `node`.
    pub(super) fn new(clients: &Clients, node: usize) -> Self {
        let brokers: Vec<_> =
            clients.machines.iter().map(|machine| machine.address(KAFKA_PORT)).collect();
        Self {
            world: clients.world.clone(),
            metadata_broker: Cell::new(brokers[node]),
            brokers: RefCell::new(brokers),
            leaders: RefCell::default(),
            addresses: RefCell::default(),
            connections: RefCell::default(),
        }
    }

    /// Makes one attempt. Returns `None` if the caller should retry, and the outcome is then unknown.
    pub(super) async fn call(&self, target: Target, request: &Request) -> Option<Response> {
        let address = self.resolve(target).await?;
        let response = self.call_broker(address, request).await;
        let code = response.as_ref().map(error_code);
        if code.is_some_and(|code| !RETRIABLE.iter().any(|retriable| code == *retriable)) {
            return response;
        }
        tracing::debug!(?target, %address, ?code, api = request.api().name(), "request failed");
        self.addresses.borrow_mut().remove(&target);
        None
    }

    async fn resolve(&self, target: Target) -> Option<SocketAddr> {
        if let Some(cached) = self.addresses.borrow().get(&target)
            && cached.expires_at > self.world.now()
        {
            return Some(cached.address);
        }
        let address = match target {
            Target::AnyBroker => return Some(self.metadata_broker.get()),
            Target::Leader { topic, partition } => self.find_leader(topic, partition).await?,
            Target::Coordinator { transactional_id } => {
                self.find_coordinator(transactional_id).await?
            }
        };
        let expires_at = self.world.now() + MAX_METADATA_AGE;
        self.addresses.borrow_mut().insert(target, CachedAddress { address, expires_at });
        Some(address)
    }

    async fn find_leader(&self, topic: &'static str, index: i32) -> Option<SocketAddr> {
        let target = Target::Leader { topic, partition: index };
        let topic = MetadataRequestTopic::default().name(Some(topic.to_owned()));
        let request = MetadataRequest::default().topics(Some(vec![topic]));
        let request = request.allow_auto_topic_creation(false).into();
        let Response::Metadata(metadata) =
            self.call_broker(self.metadata_broker.get(), &request).await?
        else {
            unreachable!("the request determines the type of the response");
        };
        let listed = metadata.brokers.iter().map(|broker| address(&broker.host, broker.port));
        self.brokers.replace(listed.collect());
        let partitions = &metadata.topics[0].partitions;
        let partition = partitions.iter().find(|partition| partition.partition_index == index)?;
        let reported = KnownLeader { id: partition.leader_id, epoch: partition.leader_epoch };
        let mut leaders = self.leaders.borrow_mut();
        let known = leaders.entry(target).or_insert(reported);
        if reported.epoch == NO_EPOCH || reported.epoch >= known.epoch {
            *known = reported;
        }
        let leader = metadata.brokers.iter().find(|broker| broker.node_id == known.id)?;
        Some(address(&leader.host, leader.port))
    }

    async fn find_coordinator(&self, transactional_id: &str) -> Option<SocketAddr> {
        let request = FindCoordinatorRequest::default().key(transactional_id.to_owned());
        let request = request.key_type(TRANSACTION_KEY_TYPE).into();
        let Response::FindCoordinator(found) =
            self.call_broker(self.metadata_broker.get(), &request).await?
        else {
            unreachable!("the request determines the type of the response");
        };
        (found.error_code == ResponseCode::NONE).then(|| address(&found.host, found.port))
    }

    /// Chooses the next listed broker for metadata, if the current one has failed.
    fn avoid(&self, failed: SocketAddr) {
        if self.metadata_broker.get() == failed {
            let brokers = self.brokers.borrow();
            let next =
                brokers.iter().position(|broker| *broker == failed).map_or(0, |index| index + 1);
            self.metadata_broker.set(brokers[next % brokers.len()]);
        }
    }

    /// Closes the connection after a failure or a timeout.
    async fn call_broker(&self, address: SocketAddr, request: &Request) -> Option<Response> {
        let slot = self.connections.borrow_mut().entry(address).or_default().clone();
        let exchange = async {
            let connection = slot.get_or_try_init(|| Connection::open(address)).await?;
            connection.call(request, version(request.api())).await
        };
        let outcome = timeout(REQUEST_TIMEOUT, exchange).await;
        match outcome.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed))) {
            Ok(response) => Some(response),
            Err(error) => {
                tracing::debug!(%address, %error, "closing a Kafka connection");
                self.connections.borrow_mut().retain(|_, open| !Rc::ptr_eq(open, &slot));
                self.avoid(address);
                None
            }
        }
    }
}

fn address(host: &str, port: i32) -> SocketAddr {
    SocketAddr::new(host.parse().unwrap(), port.try_into().unwrap())
}

/// Returns the versions that name topics, and that have version 2 of the transaction protocol.
fn version(api: ApiKey) -> i16 {
    match api {
        ApiKey::Produce | ApiKey::Fetch | ApiKey::Metadata => 12,
        ApiKey::InitProducerId | ApiKey::EndTxn => 5,
        ApiKey::FindCoordinator => 3,
        other => unreachable!("no workload sends {}", other.name()),
    }
}

/// Each request has at most one partition.
pub(super) fn error_code(response: &Response) -> ResponseCode {
    match response {
        Response::Produce(produced) => produced.responses[0].partition_responses[0].error_code,
        Response::Fetch(fetched) => fetched.responses[0].partitions[0].error_code,
        Response::InitProducerId(initialized) => initialized.error_code,
        Response::EndTxn(ended) => ended.error_code,
        other => unreachable!("no workload receives {other:?}"),
    }
}
