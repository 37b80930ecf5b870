//! The dispatch table of the peer RPC: maps each [`OpKind`] to the feature that executes it.

use std::pin::pin;
use std::sync::Arc;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use chassis::payload::Parts;
use chassis::problem::{Problem, chain};
use consensus::GroupId;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use messaging::catalog::CATALOG;
use telemetry::trace::{Span, Value, WithContext as _};

use crate::backup::continuous::{ReadLogs, SurveyLogs};
use crate::backup::{Sessions, SourceRequest};
use crate::catalog::pending_moves::{AwaitMoves, FlushDeadLetters};
use crate::catalog::{CatalogAdmin, CatalogWrite, GuardedWrite, configure};
use crate::cluster::copies::CopiesQuery;
use crate::cluster::{PrepareQuorumLoss, RecoverReplica, TransferLeadership};
use crate::consumer_groups::lag::CountFrom;
use crate::consumer_groups::{GroupCall, Shards};
use crate::delivery::span_links;
use crate::directory::{PartitionHandle, QueueHandle, StreamsHandle};
use crate::error::{LogError, MessageError};
use crate::exchanges::freshness::AwaitRevision;
use crate::idempotency::{PartitionKeyReuse, QueueKeyReuse};
use crate::live::Links;
use crate::moves::redrive;
use crate::queues::stats::QueueStatsQuery;
use crate::replicas::CompletenessQuery;
use crate::route::boxed_op::{BoxedOp, OpState, erase};
use crate::route::bulk_read::BulkRead;
use crate::route::confirm::ReplicaStatesQuery;
use crate::route::peer_probe::TimeResponse;
use crate::route::scatter::CombinedCall;
use crate::route::{GroupHandle, Op, OpKind, Propose, Router, wire};
use crate::storage_limits::StorageLimiter;
use crate::storage_limits::UsageQuery;
use crate::subscriptions::stats::SubscriptionStatsQuery;
use crate::topics::batches;
use crate::topics::producer_horizon::ProducerHorizonQuery;
use crate::topics::stats::PartitionStatsQuery;
use crate::trace::PendingSpan;
use crate::transactions::{self, TransactionCall};
use crate::webhooks::{self, Endpoints};
use crate::{consumers, queues, request_reply, sessions, streams, subscriptions, topics, trace};

/// Executes the requests of other brokers. Its fields are the state that those requests reach.
pub(crate) struct PeerOps {
    pub(crate) router: Arc<Router>,
    pub(crate) storage_limiter: Arc<StorageLimiter>,
    pub(crate) catalog: Arc<CatalogAdmin>,
    pub(crate) sessions: Arc<sessions::Sessions>,
    pub(crate) backup_sessions: Arc<Sessions>,
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) live_links: Arc<Links>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) transaction_shards: Arc<transactions::Shards>,
}

/// The execution of a peer's operation. It yields the encoded reply, or `None` if the operation cannot be
/// decoded.
type Execution<'a> = BoxFuture<'a, Option<Parts>>;

fn undecodable(part: &str) -> Problem {
    let detail = format!("cannot decode the peer {part}; the brokers may run different releases");
    Problem::new(Code::InvalidRequest, detail)
}

impl PeerOps {
    /// Executes an encoded request and returns the encoded reply. An error means that nothing was applied.
    pub(crate) async fn dispatch(&self, body: &[u8]) -> Result<Parts, Problem> {
        let reject = |detail| Problem::new(Code::InvalidRequest, detail);
        let (header, op) = wire::decode_header(body).ok_or_else(|| undecodable("request"))?;
        self.router.check_header(&header).map_err(reject)?;
        let reply = match header.kind {
            OpKind::Combined => self.combined(op).await,
            kind => self.execute(kind, header.group, op).await,
        };
        reply.ok_or_else(|| undecodable("operation"))
    }

    async fn combined(&self, call: &[u8]) -> Option<Parts> {
        let call: CombinedCall = wire::decode(call)?;
        let mut executions = Vec::with_capacity(call.ops.len());
        for (group, op) in &call.ops {
            // A span for each of up to 1,024 partitions would bury the trace.
            executions.push(self.execute(call.kind, *group, op).untraced().boxed());
        }
        let span = peer_span(OpKind::Combined, CATALOG);
        let outcomes = span.instrument(call.gather(executions)).await;
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(outcomes)))
    }

    #[expect(clippy::too_many_lines, reason = "one exhaustive match lists every operation")]
    fn execute<'a>(&'a self, kind: OpKind, group: GroupId, op: &'a [u8]) -> Execution<'a> {
        match kind {
            OpKind::ProposeToQueue => self.run::<Propose<QueueHandle>>(group, op),
            OpKind::ProposeToPartition => self.run::<Propose<PartitionHandle>>(group, op),
            OpKind::ConfigureQueue => self.run::<configure::ConfigureQueue>(group, op),
            OpKind::AwaitMoves => self.run::<AwaitMoves>(group, op),
            OpKind::FlushDeadLetters => self.run::<FlushDeadLetters>(group, op),
            OpKind::ConfigurePartition => self.run::<configure::ConfigurePartition>(group, op),
            OpKind::Receive => self.run::<queues::receive::Receive>(group, op),
            OpKind::SettleJobs => self.run::<queues::settle::SettleJobs>(group, op),
            OpKind::QueueLifetime => self.run::<queues::lifetime::LifetimeRequest>(group, op),
            OpKind::SessionQuery => async { self.session_query(op) }.boxed(),
            OpKind::UpdateLink => self.run::<consumers::ops::UpdateLink>(group, op),
            OpKind::PollLink => self.run::<consumers::ops::PollLink>(group, op),
            OpKind::StoreAcks => self.run::<consumers::ops::StoreAcks>(group, op),
            OpKind::ListConsumers => self.run::<consumers::ops::ListConsumers>(group, op),
            OpKind::Peek => self.run::<queues::peek::Peek>(group, op),
            OpKind::Redrive => {
                self.run_with::<_, redrive::Redrive>(group, op, self.storage_limiter.clone())
            }
            OpKind::QueueLook => self.run::<QueueStatsQuery>(group, op),
            OpKind::Take => self.run::<subscriptions::pull::PullPartition>(group, op),
            OpKind::Ready => self.run::<subscriptions::pull::WaitForMessages>(group, op),
            OpKind::SettleMessages => self.run::<subscriptions::settle::SettleMessages>(group, op),
            OpKind::Seek => self.run::<subscriptions::seek::Seek>(group, op),
            OpKind::SubscriptionLook => self.run::<SubscriptionStatsQuery>(group, op),
            OpKind::PartitionLook => self.run::<PartitionStatsQuery>(group, op),
            OpKind::Page => self.run::<topics::read::ReadPage>(group, op),
            OpKind::Grown => self.run::<topics::read::WaitForAppend>(group, op),
            OpKind::Locate => self.run::<topics::read::Locate>(group, op),
            OpKind::WholeQueue => self.run::<CompletenessQuery<QueueHandle>>(group, op),
            OpKind::WholePartition => self.run::<CompletenessQuery<PartitionHandle>>(group, op),
            OpKind::Moves => self.run::<redrive::task::RedriveTaskRequest>(group, op),
            OpKind::Answer => self.run::<request_reply::AwaitReply>(group, op),
            OpKind::Question => self.run::<request_reply::ReplyAddressQuery>(group, op),
            OpKind::QueueKeyReuse => self.run::<QueueKeyReuse>(group, op),
            OpKind::PartitionKeyReuse => self.run::<PartitionKeyReuse>(group, op),
            OpKind::KeyLookup => self.run::<topics::former_partitions::KeyLookup>(group, op),
            OpKind::DedupLookup => self.run::<topics::dedup_lookup::DedupLookup>(group, op),
            OpKind::DeadLetterSources => {
                self.run::<queues::dead_letter_sources::SourcesQuery>(group, op)
            }
            OpKind::Feed => self.run::<topics::fanout::Feed>(group, op),
            OpKind::ProposeToStreams => self.run::<Propose<StreamsHandle>>(group, op),
            OpKind::StreamLook => self.run::<streams::ReadStream>(group, op),
            OpKind::StreamGrown => self.run::<streams::WaitForChange>(group, op),
            OpKind::StreamUsed => self.run::<streams::TouchStream>(group, op),
            OpKind::PrepareStream => self.run::<streams::PrepareStream>(group, op),
            OpKind::WholeStreams => self.run::<CompletenessQuery<StreamsHandle>>(group, op),
            OpKind::HandOverQueue => self.run::<TransferLeadership<QueueHandle>>(group, op),
            OpKind::HandOverPartition => self.run::<TransferLeadership<PartitionHandle>>(group, op),
            OpKind::HandOverStreams => self.run::<TransferLeadership<StreamsHandle>>(group, op),
            OpKind::PrepareQuorumLoss => self.run::<PrepareQuorumLoss>(group, op),
            OpKind::PushLook => {
                self.run_with::<_, webhooks::FailureQuery>(group, op, self.endpoints.clone())
            }
            OpKind::PauseQuery => {
                self.run_with::<_, webhooks::PauseQuery>(group, op, self.endpoints.clone())
            }
            OpKind::OldestLook => self.run::<topics::stats::OldestMessageQuery>(group, op),
            OpKind::Purge => self.run::<topics::purge::PurgePartition>(group, op),
            OpKind::ReadBatches => self.run::<batches::ReadBatches>(group, op),
            OpKind::WaitOnLeader => self.run::<topics::fetch::WaitOnLeader>(group, op),
            OpKind::FetchBatches => self.run::<topics::fetch::FetchBatches>(group, op),
            OpKind::ListOffset => self.run::<topics::offsets::OffsetQuery>(group, op),
            OpKind::ReplicaStates => async { self.replica_states(op) }.boxed(),
            OpKind::FindOffset => self.run::<batches::FindOffset>(group, op),
            OpKind::DescribeProducers => {
                self.run::<topics::transactions::DescribeProducers>(group, op)
            }
            OpKind::FindLeader => self.run::<topics::leader::FindLeader>(group, op),
            OpKind::CountFrom => self.run::<CountFrom>(group, op),
            OpKind::GroupCall => self.run_with::<_, GroupCall>(group, op, self.shards.clone()),
            OpKind::TransactionCall => {
                self.run_with::<_, TransactionCall>(group, op, self.transaction_shards.clone())
            }
            OpKind::ProducerHorizon => self.run::<ProducerHorizonQuery>(group, op),
            OpKind::ProbeSubscription => {
                self.run::<subscriptions::probe::ProbeSubscription>(group, op)
            }
            // A combined call does not contain another one.
            OpKind::Combined => ready(None).boxed(),
            OpKind::BulkRead => self.bulk_read(op).boxed(),
            OpKind::Copies => self.copies(op).boxed(),
            OpKind::AwaitRevision => self.await_revision(op).boxed(),
            OpKind::WriteCatalog => self.write_catalog(op).boxed(),
            OpKind::WriteCatalogGuarded => self.write_catalog_guarded(op).boxed(),
            OpKind::StorageUsage => self.storage_usage(op).boxed(),
            OpKind::Backup => self.backup(group, op).boxed(),
            OpKind::ExchangeTime => {
                ready(Some(wire::encode_reply(&Ok::<_, MessageError>(())))).boxed()
            }
            OpKind::SurveyLogs => async { self.survey_logs(op) }.boxed(),
            OpKind::ReadLogs => self.read_logs(op).boxed(),
            OpKind::RecoverReplica => self.recover_replica(group, op).boxed(),
        }
    }

    /// Returns the reply to a peer's liveness probe.
    pub(crate) fn time(&self) -> TimeResponse {
        let time = &self.router.node.time;
        let wal = self.router.node.groups.wal().stats();
        TimeResponse {
            unix_ms: time.wall_ms(),
            cluster_ms: Some(time.physical_ms()),
            exhausted_memory: self.router.node.memory.exhausted(),
            is_new: time.is_new(),
            kafka_listeners: self.router.peers.own_kafka_listeners().cloned().unwrap_or_default(),
            reachable: self.router.reachable_brokers(),
            is_impaired: wal.disk_full
                || self.router.node.groups.is_behind_slow_link()
                || !self.router.peers.broken_links().is_empty()
                || wal.last_fsync > self.router.election_timeout
                || self.router.node.progress.is_stalled_by(chassis::progress::Cause::Disk),
        }
    }

    fn run<O: Op>(&self, group: GroupId, op: &[u8]) -> Execution<'_> {
        self.run_with::<(), O>(group, op, ())
    }

    fn run_with<S: OpState, O: Op<S>>(&self, group: GroupId, op: &[u8], state: S) -> Execution<'_> {
        self.serve(group, wire::decode::<O>(op).map(|op| erase(op, state))).boxed()
    }

    async fn serve<H: GroupHandle>(&self, group: GroupId, op: Option<BoxedOp<H>>) -> Option<Parts> {
        let op = op?;
        let encode = op.outcome_encoder();
        let node = &self.router.node;
        let mut span = peer_span(op.options().kind, group);
        let lookup = span
            .recorded()
            .and_then(|_| H::find(&node.directory(), group).and_then(|on| op.links(node, &on)));
        let mut span = PendingSpan::new(span, lookup.and_then(|read| span_links::hops(vec![read])));
        let outcome = span.run(pin!(self.router.serve(group, op))).await;
        span.finish_peer_call(&node.late_lookups, outcome.as_ref().err());
        if let Err(MessageError::Log(error @ LogError::Unreadable { .. }, _)) = &outcome {
            // The reply cannot carry the file and offset.
            tracing::error!(group = group.0, error = chain(error), "peer request failed");
        }
        Some(encode(outcome))
    }

    async fn write_catalog(&self, write: &[u8]) -> Option<Parts> {
        let write: CatalogWrite = wire::decode(write)?;
        let span = peer_span(OpKind::WriteCatalog, CATALOG);
        let outcome = span.instrument(write.execute(&self.catalog)).await;
        trace::finish_peer_call(span, &outcome);
        Some(wire::encode_reply(&outcome))
    }

    async fn write_catalog_guarded(&self, write: &[u8]) -> Option<Parts> {
        let write: GuardedWrite = wire::decode(write)?;
        let span = peer_span(OpKind::WriteCatalogGuarded, CATALOG);
        let outcome = span.instrument(write.execute(&self.catalog)).await;
        trace::finish_peer_call(span, &outcome);
        Some(wire::encode_reply(&outcome))
    }

    async fn await_revision(&self, request: &[u8]) -> Option<Parts> {
        let request: AwaitRevision = wire::decode(request)?;
        let span = peer_span(OpKind::AwaitRevision, CATALOG);
        let outcome = span.instrument(request.execute(&self.router.node)).await;
        trace::finish_peer_call(span, &outcome);
        Some(wire::encode_reply(&outcome))
    }

    async fn storage_usage(&self, query: &[u8]) -> Option<Parts> {
        let query: UsageQuery = wire::decode(query)?;
        let span = peer_span(OpKind::StorageUsage, CATALOG);
        let sizes = span.instrument(Box::pin(query.execute(&self.router.node))).await;
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(sizes)))
    }

    async fn backup(&self, group: GroupId, request: &[u8]) -> Option<Parts> {
        let request: SourceRequest = wire::decode(request)?;
        let span = peer_span(OpKind::Backup, group);
        let reply = span.instrument(Box::pin(request.execute(&self.backup_sessions, group))).await;
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(reply)))
    }

    fn session_query(&self, query: &[u8]) -> Option<Parts> {
        let query: sessions::SessionQuery = wire::decode(query)?;
        let span = peer_span(OpKind::SessionQuery, CATALOG);
        let is_open = query.execute(&self.sessions);
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(is_open)))
    }

    fn survey_logs(&self, request: &[u8]) -> Option<Parts> {
        let request: SurveyLogs = wire::decode(request)?;
        let span = peer_span(OpKind::SurveyLogs, CATALOG);
        let survey = request.execute(&self.backup_sessions);
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(survey)))
    }

    async fn read_logs(&self, request: &[u8]) -> Option<Parts> {
        let request: ReadLogs = wire::decode(request)?;
        let span = peer_span(OpKind::ReadLogs, CATALOG);
        let logs = span.instrument(Box::pin(request.execute(&self.router.node))).await;
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(logs)))
    }

    async fn copies(&self, query: &[u8]) -> Option<Parts> {
        let query: CopiesQuery = wire::decode(query)?;
        let span = peer_span(OpKind::Copies, CATALOG);
        let reply = span.instrument(query.execute(&self.router.node)).await;
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(reply)))
    }

    async fn bulk_read(&self, request: &[u8]) -> Option<Parts> {
        let request: BulkRead = wire::decode(request)?;
        let Self { router, endpoints, .. } = self;
        let reads = match request.kind {
            OpKind::QueueLook => request.execute::<_, QueueStatsQuery>(router, &())?,
            OpKind::PartitionLook => request.execute::<_, PartitionStatsQuery>(router, &())?,
            OpKind::SubscriptionLook => {
                request.execute::<_, SubscriptionStatsQuery>(router, &())?
            }
            OpKind::CountFrom => request.execute::<_, CountFrom>(router, &())?,
            OpKind::PauseQuery => request.execute::<_, webhooks::PauseQuery>(router, endpoints)?,
            OpKind::PushLook => request.execute::<_, webhooks::FailureQuery>(router, endpoints)?,
            _ => return None,
        };
        let span = peer_span(OpKind::BulkRead, CATALOG);
        let outcomes = span.instrument(reads).await;
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(outcomes)))
    }

    fn replica_states(&self, query: &[u8]) -> Option<Parts> {
        let query: ReplicaStatesQuery = wire::decode(query)?;
        let span = peer_span(OpKind::ReplicaStates, CATALOG);
        let states = query.execute(&self.router.node);
        span.succeed();
        Some(wire::encode_reply(&Ok::<_, MessageError>(states)))
    }

    async fn recover_replica(&self, group: GroupId, request: &[u8]) -> Option<Parts> {
        let request: RecoverReplica = wire::decode(request)?;
        let span = peer_span(OpKind::RecoverReplica, group);
        let outcome = span.instrument(request.execute(&self.router.node, group)).await;
        trace::finish_peer_call(span, &outcome);
        Some(wire::encode_reply(&outcome))
    }
}

/// The span of a peer call. The server span cannot show its error, which is in a 200 response.
fn peer_span(kind: OpKind, group: GroupId) -> OperationSpan {
    OperationSpan::child(|| {
        let method = format!("quartet.broker.Peer/{kind:?}");
        Span::internal(method.clone())
            .attr("rpc.system.name", Value::constant("quartet"))
            .attr("rpc.method", method)
            .attr("quartet.group", group.0)
    })
}
