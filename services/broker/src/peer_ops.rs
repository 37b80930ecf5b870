//! x

use std::sync::Arc;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use chassis::problem::{Problem, chain};
use consensus::GroupId;
use messaging::catalog::CATALOG;
use telemetry::trace::{Span, Value};

use crate::backup::{Sessions, SourceRequest};
use crate::catalog::{CatalogAdmin, CatalogWrite, configure};
use crate::cluster::{HandOver, RecoverReplica};
use crate::delivery::span_links;
use crate::directory::{PartitionHandle, QueueHandle, StreamsHandle};
use crate::error::{LogError, MessageError};
use crate::replicas::Whole;
use crate::route::peer_probe::Now;
use crate::route::{Handle as _, Kind, Op, Propose, Router, wire};
use crate::webhooks::{self, Endpoints};
use crate::{queues, request_reply, streams, subscriptions, topics, trace};

/// Executes the requests of other brokers. Its fields are the state that those requests reach.
pub(crate) struct PeerOps {
    pub(crate) router: Arc<Router>,
    pub(crate) catalog: Arc<CatalogAdmin>,
    pub(crate) backup_sessions: Arc<Sessions>,
    pub(crate) endpoints: Arc<Endpoints>,
}

impl PeerOps {
    /// Executes an encoded request and returns the encoded reply. An error means that nothing was applied.
    pub(crate) async fn dispatch(&self, body: &[u8]) -> Result<Vec<u8>, Problem> {
        let reject = |detail| Problem::new(Code::InvalidRequest, detail);
        let (header, op) = wire::decode_head(body).ok_or_else(|| {
            reject("cannot decode the peer request; the brokers may run different releases")
        })?;
        self.router.check_header(&header).map_err(reject)?;
        let group = header.group;
        let reply = match header.kind {
            Kind::ProposeToQueue => self.run::<Propose<QueueHandle>>(group, op).await,
            Kind::ProposeToPartition => self.run::<Propose<PartitionHandle>>(group, op).await,
            Kind::ConfigureQueue => self.run::<configure::ConfigureQueue>(group, op).await,
            Kind::ConfigurePartition => self.run::<configure::ConfigurePartition>(group, op).await,
            Kind::Receive => self.run::<queues::receive::Receive>(group, op).await,
            Kind::SettleJobs => self.run::<queues::settle::SettleJobs>(group, op).await,
            Kind::Peek => self.run::<queues::peek::Peek>(group, op).await,
            Kind::Redrive => self.run::<queues::redrive::Redrive>(group, op).await,
            Kind::QueueLook => self.run::<queues::stats::QueueLook>(group, op).await,
            Kind::Take => self.run::<subscriptions::pull::Take>(group, op).await,
            Kind::Ready => self.run::<subscriptions::pull::Ready>(group, op).await,
            Kind::SettleMessages => {
                self.run::<subscriptions::settle::SettleMessages>(group, op).await
            }
            Kind::Seek => self.run::<subscriptions::seek::Seek>(group, op).await,
            Kind::SubscriptionLook => {
                self.run::<subscriptions::stats::SubscriptionLook>(group, op).await
            }
            Kind::PartitionLook => self.run::<topics::stats::PartitionLook>(group, op).await,
            Kind::Page => self.run::<topics::read::Page>(group, op).await,
            Kind::Grown => self.run::<topics::read::Grown>(group, op).await,
            Kind::Locate => self.run::<topics::read::Locate>(group, op).await,
            Kind::WholeQueue => self.run::<Whole<QueueHandle>>(group, op).await,
            Kind::WholePartition => self.run::<Whole<PartitionHandle>>(group, op).await,
            Kind::Moves => self.run::<queues::redrive::task::Moves>(group, op).await,
            Kind::Answer => self.run::<request_reply::Answer>(group, op).await,
            Kind::Question => self.run::<request_reply::Question>(group, op).await,
            Kind::Feed => self.run::<topics::fanout::Feed>(group, op).await,
            Kind::ProposeToStreams => self.run::<Propose<StreamsHandle>>(group, op).await,
            Kind::StreamLook => self.run::<streams::Look>(group, op).await,
            Kind::StreamGrown => self.run::<streams::Grown>(group, op).await,
            Kind::StreamUsed => self.run::<streams::Used>(group, op).await,
            Kind::WholeStreams => self.run::<Whole<StreamsHandle>>(group, op).await,
            Kind::HandOverQueue => self.run::<HandOver<QueueHandle>>(group, op).await,
            Kind::HandOverPartition => self.run::<HandOver<PartitionHandle>>(group, op).await,
            Kind::HandOverStreams => self.run::<HandOver<StreamsHandle>>(group, op).await,
            Kind::PushLook => {
                self.run_with::<_, webhooks::PushLook>(group, op, self.endpoints.clone()).await
            }
            Kind::PauseQuery => {
                self.run_with::<_, webhooks::PauseQuery>(group, op, self.endpoints.clone()).await
            }
            Kind::OldestLook => self.run::<topics::stats::OldestLook>(group, op).await,
            Kind::WriteCatalog => self.write_catalog(op).await,
            Kind::Backup => self.backup(group, op).await,
            Kind::RecoverReplica => self.recover_replica(group, op).await,
        };
        reply.ok_or_else(|| {
            reject("cannot decode the peer operation; the brokers may run different releases")
        })
    }

    /// Returns the reply to a peer's liveness probe.
    pub(crate) fn time(&self) -> Now {
        let time = &self.router.node.time;
        Now { unix_ms: time.wall_ms(), cluster_ms: Some(time.now_ms()), is_new: time.is_new() }
    }

    async fn run<O: Op>(&self, group: GroupId, op: &[u8]) -> Option<Vec<u8>> {
        self.run_with::<(), O>(group, op, ()).await
    }

    /// Returns `None` if the operation cannot be decoded.
    async fn run_with<S, O: Op<S>>(&self, group: GroupId, op: &[u8], state: S) -> Option<Vec<u8>> {
        let op: O = wire::decode(op)?;
        let node = &self.router.node;
        let mut span = peer_span(O::KIND, group);
        let lookup = span
            .recorded()
            .and_then(|_| O::On::find(&node.directory(), group).and_then(|on| op.links(node, &on)));
        let execute = span.instrument(self.router.serve(group, op, state));
        let (links, outcome) = span_links::alongside(Vec::from_iter(lookup), execute).await;
        span_links::link(&mut span, links);
        trace::finish(span, &outcome);
        if let Err(MessageError::Log(error @ LogError::Unreadable { .. }, _)) = &outcome {
            // The reply cannot carry the file and offset.
            tracing::error!(group = group.0, error = chain(error), "peer request failed");
        }
        Some(wire::encode_answer(&outcome))
    }

    async fn write_catalog(&self, write: &[u8]) -> Option<Vec<u8>> {
        let write: CatalogWrite = wire::decode(write)?;
        let span = peer_span(Kind::WriteCatalog, CATALOG);
        let outcome = span.instrument(write.execute(&self.catalog)).await;
        trace::finish(span, &outcome);
        Some(wire::encode_answer(&outcome))
    }

    async fn backup(&self, group: GroupId, request: &[u8]) -> Option<Vec<u8>> {
        let request: SourceRequest = wire::decode(request)?;
        let span = peer_span(Kind::Backup, group);
        let reply = span.instrument(Box::pin(request.execute(&self.backup_sessions, group))).await;
        span.succeed();
        Some(wire::encode_answer(&Ok::<_, MessageError>(reply)))
    }

    async fn recover_replica(&self, group: GroupId, request: &[u8]) -> Option<Vec<u8>> {
        let request: RecoverReplica = wire::decode(request)?;
        let span = peer_span(Kind::RecoverReplica, group);
        let outcome = span.instrument(request.execute(&self.router.node, group)).await;
        trace::finish(span, &outcome);
        Some(wire::encode_answer(&outcome))
    }
}

/// The span of a peer call. The server span cannot show its error, which is in a 200 response.
fn peer_span(kind: Kind, group: GroupId) -> OperationSpan {
    OperationSpan::child(|| {
        let method = format!("quartet.broker.Peer/{kind:?}");
        Span::internal(method.clone())
            .attr("rpc.system.name", Value::constant("quartet"))
            .attr("rpc.method", method)
            .attr("quartet.group", group.0)
    })
}
