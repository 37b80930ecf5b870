//! The client of one connection, and the dispatch of its requests.

use std::net::SocketAddr;
use std::sync::Arc;

use broker_core::Broker;
use chassis::Caller;
use kafka::messages::{Request, Response};
use kafka::{Error, ErrorCode};

use super::Server;
use super::read_ahead::ReadAhead;

/// One connection's client.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) server: Arc<Server>,
    pub(crate) address: SocketAddr,
    pub(crate) caller: Caller,
    /// It has identified itself as Kafka's Java client.
    pub(crate) is_java: bool,
    pub(crate) read_ahead: ReadAhead,
}

impl Client {
    pub(crate) fn broker(&self) -> &Broker {
        &self.server.broker
    }

    /// Counts an error in the metrics.
    pub(crate) fn count(&self, error: &Error) {
        self.server.errors.with(&[&format!("{:?}", error.code)]).inc();
        let (peer, reason) = (self.address, error.message.as_deref());
        tracing::debug!(%peer, code = ?error.code, reason, "Kafka request failed");
    }

    /// Executes a request that needs no state of the connection. `None` closes the connection.
    pub(crate) async fn respond(&self, request: Request) -> Option<Response> {
        Some(match request {
            Request::Metadata { topics, may_create } => {
                Response::Metadata(self.metadata(topics, may_create).await?)
            }
            Request::FindCoordinator(Some(group)) => {
                Response::FindCoordinator(self.find_coordinator(&group).await)
            }
            Request::FindCoordinator(None) => {
                Response::FindCoordinator(Err(self.no_transactions()))
            }
            Request::InitProducerId { is_transactional: true } => {
                Response::InitProducerId(Err(self.no_transactions()))
            }
            Request::InitProducerId { .. } => Response::InitProducerId(Ok(self.new_producer_id())),
            Request::Fetch(fetch) => Response::Fetch(self.fetch(fetch).await),
            Request::ListOffsets(times) => Response::ListOffsets(self.list_offsets(times).await),
            Request::DeleteRecords(ends) => {
                Response::DeleteRecords(self.delete_records(ends).await)
            }
            Request::Membership(group, request) => {
                Response::Membership(self.membership(&group, request).await)
            }
            Request::OffsetCommit { group, member, offsets } => {
                Response::OffsetCommit(self.commit(&group, member, offsets).await)
            }
            Request::OffsetFetch { group, partitions } => self.offsets(&group, partitions).await,
            Request::DescribeGroups(names) => {
                Response::DescribeGroups(self.describe_groups(names).await)
            }
            Request::ConsumerGroupHeartbeat => Response::ConsumerGroupHeartbeat,
            Request::ListGroups => Response::ListGroups(self.list_groups().await),
            Request::DeleteGroups(names) => Response::Deleted(self.delete_groups(names).await),
            Request::CreateTopics { topics, is_dry_run } => {
                Response::Created(self.create_topics(topics, is_dry_run).await)
            }
            Request::DeleteTopics(names) => Response::Deleted(self.delete_topics(names).await),
            Request::CreatePartitions { topics, is_dry_run } => {
                Response::Created(self.create_partitions(topics, is_dry_run).await)
            }
            Request::DescribeConfigs(resources) => {
                Response::DescribeConfigs(self.describe_configs(resources).await)
            }
            Request::AlterConfigs { changes, replaces_all, is_dry_run } => {
                Response::AlterConfigs(self.alter_configs(changes, replaces_all, is_dry_run).await)
            }
            _ => return None,
        })
    }

    fn new_producer_id(&self) -> i64 {
        // A broker that has just started does not know its ID yet.
        let broker_id = self.own_id().unwrap_or_else(rand::random);
        self.server.producer_ids.issue(self.broker().node.now_ms(), broker_id)
    }

    /// Returns an error that the client does not retry. The Java client shows the message only for
    /// the first code, and librdkafka stops only at the second.
    fn no_transactions(&self) -> Error {
        let code = match self.is_java {
            true => ErrorCode::UnsupportedVersion,
            false => ErrorCode::TransactionalIdAuthorizationFailed,
        };
        code.with(
            "Quartet does not support transactions; remove transactional.id, and use idempotence",
        )
    }
}
